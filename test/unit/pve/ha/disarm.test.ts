import { expect, test } from "bun:test";
import { closedGate, openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { withHaDisarmed } from "../../../../src/pve/ha/disarm.ts";
import { HA_MEMORY } from "../../../../src/pve/ha/memory.ts";
import { parseHaStatus } from "../../../../src/pve/ha/status.ts";
import { freeHa } from "../../../../src/pve/ha/stuck.ts";
import { type Failure, fakeHost } from "../../fake-host.ts";
import { confOf } from "../../health/cluster-of.ts";

const RESOURCES = { "/etc/pve/ha/resources.cfg": "vm: 100\n" };
const NOTE = "/etc/pve/tailmox-ha-disarmed";

test("HA is disarmed for a change, and armed again after it", async () => {
  const { host, told } = member(RESOURCES);
  await withHaDisarmed(host, quiet, async () => void told.push("the change"));
  expect(told).toEqual(["disarm-ha freeze", "the change", "arm-ha"]);
  expect(await host.text(NOTE)).toBeUndefined();
});

test("HA is armed again if the change fails, and the change's error is reported", async () => {
  const { host, told } = member(RESOURCES);
  const change = withHaDisarmed(host, quiet, async () => {
    throw new Error("no quorum");
  });
  await expect(change).rejects.toThrow("no quorum");
  await change.catch(() => undefined);
  expect(told).toEqual(["disarm-ha freeze", "arm-ha"]);
});

test("HA gets no command if it is unused or cannot be disarmed", async () => {
  const unused = member({});
  await withHaDisarmed(unused.host, quiet, async () => void unused.told.push("the change"));
  expect(unused.told).toEqual(["the change"]);
  const older = member(RESOURCES, "quorum OK\n");
  await withHaDisarmed(older.host, quiet, async () => void older.told.push("the change"));
  expect(older.told).toEqual(["the change"]);
});

test("a node with Proxmox VE 8 is not waited for, because it cannot disarm", async () => {
  const { transport, changes } = fakeHost(RESOURCES, {
    "ha-manager status": `${ARMED}lrm pve2 (active, Tue Dec 22 01:32:57 2026)\n`,
    "pvesh get /nodes/pve2/version": '{"version":"8.4.21"}',
  });
  const said: string[] = [];
  const host = openHost(transport, openGate(noJournal), noJournal);
  await withHaDisarmed(host, said.push.bind(said), async () => undefined);
  expect([changes, said]).toEqual([[], ["HA stays armed: a node's Proxmox VE version cannot disarm it"]]);
});

test("what an earlier run left disarmed is armed by the next one", async () => {
  const { host, told } = member(
    { ...RESOURCES, [NOTE]: "" },
    "quorum OK\nfencing disarmed, resource mode: freeze\n",
  );
  await withHaDisarmed(host, quiet, async () => void told.push("the change"));
  expect(told).toEqual(["the change", "arm-ha"]);
});

test("a dry run arms and disarms nothing", async () => {
  const { transport } = fakeHost(RESOURCES, { "ha-manager status": "quorum OK\nfencing armed\n" });
  const host = openHost(transport, closedGate, noJournal);
  await expect(withHaDisarmed(host, quiet, async () => undefined)).rejects.toThrow("dry run");
});

test("a status that times out does not count as unused HA, and corosync is not changed", async () => {
  const { host, told } = member(RESOURCES, { exitCode: null, stderr: "", timedOut: true });
  const change = withHaDisarmed(host, quiet, async () => void told.push("the change"));
  await expect(change).rejects.toMatchObject({ code: "E_COMMAND_TIMEOUT" });
  await change.catch(() => undefined);
  expect(told).toEqual([]);
});

test("HA that cannot be disarmed now keeps corosync from being changed, and is armed again", async () => {
  const { host, told } = member(RESOURCES, ARMED, { exitCode: 13, stderr: "cfs-lock 'domain-ha' error" });
  const change = withHaDisarmed(host, quiet, async () => void told.push("the change"));
  await expect(change).rejects.toMatchObject({ code: "E_HA_ARMED", likely: "cfs-lock 'domain-ha' error" });
  await change.catch(() => undefined);
  expect(told).toEqual(["disarm-ha freeze", "arm-ha"]);
  expect(await host.text(NOTE)).toBeUndefined();
});

test("HA is also disarmed before it has a master, and after its last resource is gone", async () => {
  const first = member(
    RESOURCES,
    "quorum OK\nfencing standby (CRM watchdog standby)\nservice vm:100 (pve1, queued)\n",
  );
  await withHaDisarmed(first.host, quiet, async () => void first.told.push("the change"));
  const last = member({ "/etc/pve/ha/manager_status": "{}", "/etc/pve/ha/resources.cfg": "" });
  await withHaDisarmed(last.host, quiet, async () => void last.told.push("the change"));
  for (const { told } of [first, last]) expect(told).toEqual(["disarm-ha freeze", "the change", "arm-ha"]);
});

test("a service that HA expects on a removed node is reset, and stays managed", async () => {
  const resources = "vm: 250\n\tstate started\n\nvm: 310\n\tstate stopped\n\tcomment web\n\n";
  const { transport } = fakeHost(
    {
      [HA_MEMORY]: '{"service_status":{"vm:310":{"state":"fence","node":"pve9"}}}',
      "/etc/pve/.vmlist": '{"version":4,"ids":{"310":{"node":"pve1","type":"qemu"}}}',
      "/etc/pve/corosync.conf": confOf(1),
      "/etc/pve/ha/resources.cfg": resources,
    },
    {},
    (line, held) => {
      // The master forgets what it is told to ignore.
      const now = held.get("/etc/pve/ha/resources.cfg") ?? "";
      if (line.startsWith("write ") && now.includes("vm: 310\n\tstate ignored")) held.set(HA_MEMORY, "{}");
      return undefined;
    },
  );
  await freeHa(transport, quiet);
  expect(await transport.text(HA_MEMORY)).toBe("{}");
  expect(await transport.text("/etc/pve/ha/resources.cfg")).toBe(resources);
});

test("the status is parsed into the master, the watchdogs and the services", () => {
  expect(parseHaStatus(MASTER_DIED)).toEqual({
    quorate: true,
    master: undefined,
    fencing: "standby",
    nodes: [
      { node: "pve1", state: "active", isGuarded: true },
      { node: "pve2", state: "idle", isGuarded: false },
      { node: "pve3", state: "unable to read lrm status", isGuarded: false },
    ],
    services: [
      { sid: "vm:310", node: "pve3", state: "fence" },
      { sid: "vm:250", node: "pve1", state: "queued" },
    ],
  });
  // Proxmox VE 8 does not speak of watchdogs.
  const older =
    "quorum OK\nmaster pve2 (active, Tue Dec 22 01:32:58 2026)\nlrm pve2 (active, Tue Dec 22 01:32:57 2026)\n";
  expect(parseHaStatus(older)).toMatchObject({
    master: "pve2",
    fencing: undefined,
    nodes: [{ isGuarded: true }],
  });
  expect(parseHaStatus("quorum No quorum on node 'pve2'!\n")?.quorate).toBe(false);
  expect(parseHaStatus("")).toBeUndefined();
});

const MASTER_DIED = `quorum OK
master pve3 (old timestamp - dead?, Tue Dec 22 01:58:01 2026)
fencing standby (CRM watchdog standby)
lrm pve1 (active, watchdog active, Tue Dec 22 02:03:03 2026)
lrm pve2 (idle, watchdog standby, Tue Dec 22 02:03:03 2026)
lrm pve3 (unable to read lrm status)
service vm:310 (pve3, fence)
service vm:250 (pve1, queued)
`;

const quiet = () => undefined;
const ARMED =
  "quorum OK\nfencing armed (CRM watchdog active)\nmaster pve1 (active, Tue Dec 22 01:32:58 2026)\n";

function member(
  files: Readonly<Record<string, string>>,
  status: string | Failure = ARMED,
  refusal?: Failure,
) {
  const told: string[] = [];
  const { transport } = fakeHost(files, { "ha-manager status": status }, (line, _, answers) => {
    const [, command] = /^ha-manager crm-command (.*)/.exec(line) ?? [];
    if (command !== undefined) {
      told.push(command);
      if (refusal && command !== "arm-ha") return refusal;
      answers["ha-manager status"] =
        command === "arm-ha" ? "quorum OK\nfencing armed\n" : "quorum OK\nfencing disarmed\n";
    }
    return undefined;
  });
  return { host: openHost(transport, openGate(noJournal), noJournal), told };
}
