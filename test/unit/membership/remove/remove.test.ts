import { expect, test } from "bun:test";
import { openCluster } from "../../../../src/cluster/cluster.ts";
import { closedGate, type Gate, openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { linesBelow, type ShownPlan } from "../../../../src/host/plan.ts";
import { type RemoveOptions, removeFromCluster } from "../../../../src/membership/remove/remove.ts";
import type { ControlPlane, Device } from "../../../../src/tailnet/api/server.ts";
import { type Answers, fakeHost } from "../../fake-host.ts";
import { silentProgress } from "../up/options.ts";

const MINE = { yes: true, dryRun: true, acceptRisks: [], plane: undefined } as const;

test("a name that no member has, this host's own, and a host that answers are refused", async () => {
  await expect(remove({ ...MINE, node: "pve9" }).result).rejects.toMatchObject({ code: "E_NO_SUCH_NODE" });
  await expect(remove({ ...MINE, node: "PVE1" }).result).rejects.toMatchObject({ code: "E_OWN_NODE" });
  const alive = remove(
    { ...MINE, node: "pve2", acceptRisks: ["alone"] },
    { "ssh-keyscan": "100.64.0.2 ssh-ed25519 AAAA\n" },
  );
  await expect(alive.result).rejects.toMatchObject({
    code: "E_NODE_ALIVE",
    message: "pve2 is still running: its SSH server responds",
  });
  expect(alive.changes).toEqual([]);
});

test("the last of two decides alone only where somebody accepts that", async () => {
  await expect(remove({ ...MINE, node: "pve2" }).result).rejects.toMatchObject({ code: "E_RISK" });
  const accepted = remove({ ...MINE, node: "pve2", acceptRisks: ["alone"] });
  expect(await accepted.result).toMatchObject({
    outcome: "dry run",
    votes: { before: { expected: 2, present: 1, quorum: 2 }, after: { expected: 1, present: 1, quorum: 1 } },
    guests: [{ id: "200", home: undefined, missing: ["local-zfs:vm-200-disk-0"] }],
  });
  expect(accepted.changes).toEqual([]);
});

test("the plan says that removal is permanent, and names the commands for a node that may return", async () => {
  const plan: string[] = [];
  await remove({ ...MINE, node: "pve2", acceptRisks: ["alone"] }, {}, plan).result;
  expect(plan.join("\n")).toMatch(/^Removing pve2 is permanent\..*tailmox failover pve2.*tailmox recover/m);
});

test("with an API token its device in the tailnet is a part of the plan, by its address", async () => {
  const plan: string[] = [];
  const devices = [device("new", "100.64.0.7", true), device("old", "100.64.0.2", false)];
  const plane = { devices: async () => devices } as unknown as ControlPlane;
  const { result } = remove({ ...MINE, node: "pve2", acceptRisks: ["alone"], plane }, {}, plan);
  expect(await result).toMatchObject({ device: "old" });
  expect(plan).toContain("delete its device old (100.64.0.2) from the tailnet");
});

test("a device of the same name at another address stays: it may be that host, reinstalled", async () => {
  const plan: string[] = [];
  const plane = { devices: async () => [device("new", "100.64.0.7", false)] } as unknown as ControlPlane;
  const { result } = remove({ ...MINE, node: "pve2", acceptRisks: ["alone"], plane }, {}, plan);
  expect(await result).toMatchObject({ device: null });
  expect(plan.join()).not.toContain("from the tailnet");
});

function device(name: string, address: string, online: boolean): Device {
  const rest = { tags: [], version: "", lastSeen: undefined, created: "", keyExpires: undefined };
  return {
    id: name,
    name,
    hostname: "pve2",
    addresses: [address],
    online,
    authorized: true,
    external: false,
    ...rest,
  };
}

/** pve1 with 1 of 2 votes; pve2 does not answer. */
function remove(options: RemoveOptions, answers: Answers = {}, plan: string[] = []) {
  const node = (id: number) => `node {\n name: pve${id}\n nodeid: ${id}\n ring0_addr: 100.64.0.${id}\n }\n`;
  const { transport, changes } = fakeHost(
    {
      "/etc/os-release": 'VERSION_ID="13"\nVERSION_CODENAME=trixie\n',
      "/etc/pve/.members":
        '{"nodename": "pve1", "version": 3, "cluster": {"name": "tailmox", "version": 1, "nodes": 2, "quorate": 0}}',
      "/etc/pve/corosync.conf": `totem {\n cluster_name: tailmox\n}\nnodelist {\n${[1, 2].map(node).join("")}}\n`,
      "/etc/pve/nodes/pve1/pve-ssl.pem": "",
      "/etc/pve/nodes/pve2/qemu-server/200.conf": "name: web\nscsi0: local-zfs:vm-200-disk-0,size=8G\n",
    },
    {
      pveversion: "pve-manager/9.1.2/9d436f37a0ac4172 (running kernel: 6.17.2-1-pve)\n",
      "uname -n": "pve1\n",
      "corosync-quorumtool -siH":
        "Quorate:          No\nExpected votes:   2\nTotal votes:      1\n0x00000001          1 100.64.0.1 (local)\n",
      ping: "",
      "ssh-keyscan": "",
      "perl -e": "",
      ...answers,
    },
  );
  const gate: Gate = options.dryRun ? closedGate : openGate(noJournal);
  const progress = {
    ...silentProgress,
    plan: (shown: ShownPlan) =>
      void plan.push(...shown.steps.map(({ title }) => title), ...linesBelow(shown)),
  };
  const ui = { progress, journal: noJournal, ask: undefined, gate };
  return {
    result: removeFromCluster(openCluster(openHost(transport, gate, noJournal)), options, ui),
    changes,
  };
}
