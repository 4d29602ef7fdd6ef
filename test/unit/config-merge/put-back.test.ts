import { expect, test } from "bun:test";
import { hasConflict, readConflicts, savedFiles } from "../../../src/config-merge/conflicts.ts";
import { planMerge } from "../../../src/config-merge/plan.ts";
import { putBack } from "../../../src/config-merge/put-back.ts";
import { killAtEachChange, type Simulator, simulate, type Work } from "../../sim/simulator.ts";
import { before } from "../failover/on-simulator.ts";

type Files = Readonly<Record<string, string>>;
const LAYOUT = { isProtected: false };
const vm = (node: string, id = 100) => `nodes/${node}/qemu-server/${id}.conf`;

function write(sim: Simulator, files: Files): void {
  for (const [path, text] of Object.entries(files)) sim.node("pve1").write(`/etc/pve/${path}`, text);
}

const read = (sim: Simulator, path: string) => sim.node("pve1").read(`/etc/pve/${path}`);
const conflictsOf = (sim: Simulator) => sim.run("pve1", ({ here }) => readConflicts(here));

/** Puts back a period of pve2 and pve3. */
function period(base: Files, lost: Files, id = "one"): Work<{ merged: string[]; conflicts: string[] }> {
  const changes = {
    id,
    nodes: ["pve2", "pve3"],
    base: new Map(Object.entries(base)),
    lost: new Map(Object.entries(lost)),
  };
  return async (cluster) => putBack(cluster.here, await planMerge(cluster, changes, "present node"));
}

test("after a kill at any change, two nodes finish at once, and save both versions of a conflict once", async () => {
  const base = {
    "user.cfg": "user:bob@pve:1:0::::::\n",
    [vm("pve2")]: "cores: 1\n",
    [vm("pve2", 101)]: "cores: 1\n",
  };
  const lost = { "user.cfg": "", [vm("pve3")]: "cores: 1\n", [vm("pve2", 102)]: "cores: 2\n" };
  const users = `${base["user.cfg"]}token:bob@pve!ci:0:0::\n`;
  await killAtEachChange(LAYOUT, async (sim, interrupted) => {
    write(sim, { ...base, "user.cfg": users, "priv/token.cfg": "bob@pve!ci secret\n" });
    await interrupted("pve2", period(base, lost));
    await Promise.all([sim.run("pve2", period(base, lost)), sim.run("pve3", period(base, lost, "two"))]);
    expect([read(sim, "user.cfg"), read(sim, "priv/token.cfg")]).toEqual(["", ""]);
    expect([...sim.node("pve1").db.guests].map(([id, { node }]) => `${id} ${node}`).sort()).toEqual([
      "100 pve3",
      "102 pve2",
    ]);
    expect((await conflictsOf(sim)).map((one) => sim.node("pve1").read(savedFiles(one).kept))).toEqual([
      users,
    ]);
  });
});

const JOB = { "replication.cfg": "local: 100-0\n\ttarget pve3\n" };

test.each<[string, Files, Files, Files, string[]]>([
  ["corosync.conf", {}, { "corosync.conf": "other" }, {}, ["corosync.conf"]],
  [
    "what services write",
    {},
    { "authkey.pub": "x", "priv/authkey.key": "x", "ha/manager_status": "x" },
    {},
    [],
  ],
  ["a guest of a removed node", {}, { [vm("pve9")]: "cores: 1\n", ...JOB }, {}, [vm("pve9")]],
  ["a file of a removed node", {}, { "nodes/pve9/config": "x" }, {}, ["nodes/pve9/config"]],
  [
    "the migration of an edited guest",
    { [vm("pve2")]: "a: 1" },
    { [vm("pve3")]: "a: 1" },
    { [vm("pve2")]: "a: 2" },
    [vm("pve3")],
  ],
  ["the job of a deleted guest", { [vm("pve2")]: "a: 1" }, { [vm("pve2")]: "a: 1", ...JOB }, {}, []],
  [
    "the deletion of another side's guest",
    { [vm("pve1")]: "a: 1", ...JOB },
    {},
    { [vm("pve1")]: "a: 1", ...JOB },
    [vm("pve1")],
  ],
  ["the deletion of an edited guest", { [vm("pve2")]: "a: 1" }, {}, { [vm("pve2")]: "a: 2" }, [vm("pve2")]],
  [
    "the deletion of another side's certificate",
    { "nodes/pve1/pve-ssl.pem": "x" },
    {},
    { "nodes/pve1/pve-ssl.pem": "x" },
    ["nodes/pve1/pve-ssl.pem"],
  ],
  [
    "the key of another storage with the same ID",
    {},
    { "storage.cfg": "pbs: b\n\tserver x\n", "priv/storage/b.enc": "key" },
    { "storage.cfg": "pbs: b\n\tserver y\n" },
    ["priv/storage/b.enc", "storage.cfg"],
  ],
])("%s is not put back", (_, base, lost, current, conflicts) =>
  simulate(LAYOUT, async (sim) => {
    write(sim, current);
    expect(await sim.run("pve2", period(base, lost))).toEqual({ merged: [], conflicts });
  }),
);

test("corosync.conf stays, even if only the discarded side has changed it", () =>
  simulate(LAYOUT, async (sim) => {
    const text = read(sim, "corosync.conf") ?? "";
    await sim.run("pve2", period({ "corosync.conf": text }, { "corosync.conf": `${text}\n` }));
    expect(read(sim, "corosync.conf")).toBe(text);
  }));

test("a later period updates a guest that waits for a VMID, and gives nothing to the other guest", () =>
  simulate(LAYOUT, async (sim) => {
    write(sim, { [vm("pve1")]: "cores: 8\n" });
    const first = { [vm("pve2")]: "cores: 1\n" };
    await sim.run("pve2", period({}, first));
    await sim.run("pve2", period(first, { [vm("pve2")]: "cores: 2\n", ...JOB }, "two"));
    expect((await conflictsOf(sim)).map((one) => sim.node("pve1").read(savedFiles(one).discarded))).toEqual([
      "cores: 2\n",
    ]);
    expect([read(sim, vm("pve1")), read(sim, "replication.cfg") ?? ""]).toEqual(["cores: 8\n", ""]);
    expect(await sim.run("pve1", ({ here }) => hasConflict(here, "100"))).toBe(true);
  }));

test("a new guest that has been put back and migrated is not taken for a second one", () =>
  simulate(LAYOUT, async (sim) => {
    write(sim, { [vm("pve1")]: "smbios1: uuid=a\n" });
    await sim.run("pve2", period({}, { [vm("pve2")]: "smbios1: uuid=a\n" }));
    expect(await sim.run("pve1", ({ here }) => hasConflict(here, "100"))).toBe(false);
  }));

test.each(["bob", "bob@example.org"])(
  "the deleted user %s loses a password that the other side has set",
  (name) =>
    simulate(LAYOUT, async (sim) => {
      const base = { "user.cfg": `user:${name}@pve:1:0::::::\n` };
      write(sim, { ...base, "priv/shadow.cfg": `ann:$5$a$b:\n${name}:$5$c$d:\n` });
      await sim.run("pve2", period(base, { "user.cfg": "" }));
      expect(read(sim, "priv/shadow.cfg")).toBe("ann:$5$a$b:\n");
    }),
);

test("an edit that the owner makes during the merge is kept", () =>
  simulate(LAYOUT, async (sim) => {
    const base = { "datacenter.cfg": "keyboard: de\n" };
    write(sim, base);
    before(sim, /change-pve/, () => write(sim, { "datacenter.cfg": "keyboard: fr\n" }));
    await sim.run("pve2", period(base, { "datacenter.cfg": "keyboard: de\nconsole: vv\n" }));
    expect(read(sim, "datacenter.cfg")).toBe("keyboard: fr\nconsole: vv\n");
  }));
