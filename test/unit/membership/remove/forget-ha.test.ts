import { expect, test } from "bun:test";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { forgetHa, letHaFinish, takenWithoutDisks } from "../../../../src/membership/remove/forget-ha.ts";
import { fakeHost } from "../../fake-host.ts";

const PARTING = { node: "pve3", gone: new Set<string>(), homes: new Map(), outOfHa: new Set(["310"]) };
const RESOURCES = "/etc/pve/ha/resources.cfg";
const quiet = () => undefined;

test("a dead leader's guest is taken out of HA only when another leads, who forgets it, too", async () => {
  const ha = cluster({ leader: "pve3", takesOver: false });
  const doing: string[] = [];
  const step = forgetHa(PARTING, ["HA resource vm:310"], "pve3");
  expect(await step.do(ha.host, (words) => doing.push(words))).toBe("1 changed");
  expect(doing[0]).toBe("waiting for an HA master");
  expect(await ha.host.text(RESOURCES)).not.toContain("310");
  expect(ha.remembered()).toEqual([]);
}, 300_000);

test("HA finishes with a dead host first: its guests are HA's to start", async () => {
  const ha = cluster({ leader: "pve3", takesOver: true });
  await letHaFinish(ha.host, "pve3", quiet);
  expect(ha.remembered()).toEqual(["vm:310 on pve1"]);
}, 300_000);

test("a member that leaves may lead HA itself until then", async () => {
  const ha = cluster({ leader: "pve3", takesOver: false, isAlive: true });
  expect(await forgetHa(PARTING, ["HA resource vm:310"]).do(ha.host, quiet)).toBe("1 changed");
  expect(ha.remembered()).toEqual([]);
}, 300_000);

test("a guest that HA took over without its disk is named", async () => {
  const { transport } = fakeHost(
    {
      [RESOURCES]: "vm: 310\n\nvm: 311\n\nvm: 312\n\tstate disabled\n\n",
      "/etc/pve/storage.cfg": "zfspool: tank\n\tpool tank\n\tnodes pve2,pve3\n\n",
      "/etc/pve/nodes/pve1/qemu-server/310.conf": "scsi0: nas:310/a.raw\n",
      "/etc/pve/nodes/pve1/qemu-server/311.conf": "scsi0: local:311/a.raw,size=1G\n",
      "/etc/pve/nodes/pve1/qemu-server/312.conf": "scsi0: tank:vm-312-disk-0,size=1G\n",
    },
    {
      "ha-manager status":
        "quorum OK\nservice vm:310 (pve1, starting)\nservice vm:311 (pve1, error)\nservice vm:312 (pve1, request_stop)\n",
      "pvesh get /nodes/pve1/storage/nas": '[{"volid":"nas:310/a.raw"}]',
      "pvesh get /nodes/pve1/storage/local": "[]",
    },
  );
  expect(await takenWithoutDisks(transport, new Map([["pve1", transport]]))).toEqual([
    "vm:311 is on pve1, which does not have its disk local:311/a.raw",
    "vm:312 is on pve1, which does not have its disk tank:vm-312-disk-0",
  ]);
});

/**
 * HA as `PVE/HA/Manager.pm` and `CRM.pm` do it, a round each time that it is asked: a new leader comes only while there
 * are resources, and only a leader looks at them.
 */
function cluster(of: { leader: string; takesOver: boolean; isAlive?: boolean }) {
  let { leader, isAlive = false } = of;
  let rounds = 0;
  const remembered = new Map([["vm:310", "pve3"]]);
  const { transport } = fakeHost(
    { [RESOURCES]: "vm: 310\n\tstate started\n\n", "/etc/pve/ha/manager_status": "{}" },
    {},
  );
  const status = async () => {
    const text = (await transport.text(RESOURCES)) ?? "";
    rounds += 1;
    if (!isAlive && rounds > 2 && text.trim() !== "") [leader, isAlive] = ["pve1", true];
    for (const [sid, node] of isAlive ? remembered : []) {
      if (!text.includes(sid.replace(":", ": "))) remembered.delete(sid);
      else if (of.takesOver && node === "pve3") remembered.set(sid, "pve1");
    }
    const services = [...remembered].map(([sid, node]) => `service ${sid} (${node}, started)`);
    return [
      "quorum OK",
      `master ${leader} (${isAlive ? "active" : "old timestamp - dead?"}, x)`,
      ...services,
    ].join("\n");
  };
  const run: typeof transport.run = async (argv, options) =>
    argv.join(" ") === "ha-manager status"
      ? { argv, exitCode: 0, stdout: await status(), stderr: "", timedOut: false, durationMs: 1 }
      : transport.run(argv, options);
  return {
    host: openHost({ ...transport, run }, openGate(noJournal), noJournal),
    remembered: () => [...remembered].map(([sid, node]) => `${sid} on ${node}`),
  };
}
