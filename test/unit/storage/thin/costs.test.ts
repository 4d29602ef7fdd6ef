import { expect, test } from "bun:test";
import { listings } from "../../../sim/programs/lvm.ts";
import { quiesceRequests } from "../../../sim/programs/quiesce.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { createLv } from "../../../sim/thin-pools.ts";
import { add, expectCurrent, owner, sync, THIN } from "./syncing.ts";

/** What one run of the job of guest 100 asks of both nodes, beside this many other disks on each. */
function costOf(others: number, prepare: (sim: Simulator) => Promise<unknown>) {
  return simulate(THIN, async (sim) => {
    await add(sim, { disks: ["local-lvm"] });
    for (const node of sim.nodes)
      for (let at = 0; at < others; at++) createLv(node, `pve/vm-${1000 + at}-disk-0`);
    await prepare(sim);
    const rows: number[] = [];
    for (const node of sim.nodes) listings.set(node, rows);
    sim.log.splice(0);
    await sim.run("pve1", sync());
    expectCurrent(sim);
    const programs = sim.logged(/(?:lvm|volumes|quiesce)\.pl/).length;
    return { listings: rows.length, rows: rows.reduce((sum, one) => sum + one, 0), programs };
  });
}

test.each<[string, (sim: Simulator) => Promise<unknown>, object]>([
  ["a small increment", async (sim) => sim.write("100"), { listings: 10, programs: 10 }],
  [
    "the sync of a guest that is off",
    (sim) => owner(sim, "qm stop 100").then(() => sim.run("pve1", sync())),
    { listings: 2, programs: 3 },
  ],
])("%s reads no more beside ten times the guests", async (_, prepare, expected) => {
  const few = await costOf(10, prepare);
  expect(few).toMatchObject(expected);
  expect(await costOf(100, prepare)).toEqual(few);
});

test.each([
  ["efidisk0: local-lvm:vm-100-disk-8\ntpmstate0: local-lvm:vm-100-disk-9\n", { disks: 1, attached: 1 }],
  ["unused0: local-lvm:vm-100-disk-8\nide2: none,media=cdrom\n", { disks: 1, attached: 1 }],
  ["scsi1: local-lvm:vm-100-disk-8,replicate=0\nagent: 1\n", { disks: 1, attached: 2, agent: true }],
  ["agent: 1,freeze-fs-on-backup=0\n", { agent: false }],
  ["agent: enabled=1,freeze-fs=off\n", { agent: false }],
  ["agent: guest-fsfreeze=No,enabled=1\n", { agent: false }],
  ["agent: 1\n\n[PENDING]\nagent: 1,freeze-fs-on-backup=0\n", { agent: false }],
  ["agent: 0,freeze-fs=1\n", { agent: false }],
  ["agent: 1,fstrim_cloned_disks=0,freeze-fs-on-backup=1\n", { agent: true }],
  ["virtio0: local-lvm:vm-100-disk-8\n", { disks: 2, attached: 2, agent: false }],
])("a VM with %j beside its system disk counts as having %j for a pause", (config, expected) =>
  simulate(THIN, async (sim) => {
    for (const number of [8, 9]) createLv(sim.node("pve1"), `pve/vm-100-disk-${number}`);
    await add(sim, { disks: ["local-lvm"], config });
    expect(sim.node("pve1").remember(quiesceRequests).at(-1)).toMatchObject(expected);
  }),
);
