/* What a full pool must never give up, although it looks like something that it may. */

import { expect, test } from "bun:test";
import { growingIn, pointsIn } from "../../../../src/storage/thin/holdings.ts";
import { DAMAGED_TAG, HOLD_TAG } from "../../../../src/storage/thin/layout.ts";
import { reproducibleIn, supersededOn } from "../../../../src/storage/thin/service/give-up.ts";
import { listThin } from "../../../../src/storage-tools/lvm/list.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { createLv, lvOn, snapshotLv, thinPoolOn } from "../../../sim/thin-pools.ts";
import { add, drop, it, namesOn, open, owner, pointsOn, THIN, tag, takePoint, transfers } from "./syncing.ts";

type Case = [what: string, count: number, prepare: (sim: Simulator) => unknown];
const JOB = "100-thin0";
const lvsOf = (sim: Simulator, node: string) => sim.run(node, async ({ here }) => (await listThin(here)).lvs);

function cases(title: string, all: Case[], ask: (sim: Simulator) => Promise<readonly unknown[]>): void {
  test.each(all)(`${title}, %s: %i`, (_, count, prepare) =>
    simulate(THIN, async (sim) => {
      await add(sim, { running: false });
      await prepare(sim);
      expect(await ask(sim)).toHaveLength(count);
    }),
  );
}

cases(
  "the replicas that may be given up",
  [
    ["while the source has the same", 1, () => undefined],
    [
      "while the source's pool has failed",
      0,
      (sim) => Object.assign(thinPoolOn(sim.node("pve1")), { fault: "failed" }),
    ],
    ["while the source has lost its disks", 0, (sim) => drop(sim, "pve1", /^vm-/)],
    ["while the source has given up its snapshot", 0, (sim) => drop(sim, "pve1", /^tmx/)],
    ["while the source is off", 0, (sim) => sim.crash("pve1").then(() => sim.wait(30_000))],
    ["under a hold", 0, (sim) => tag(sim, "pve2", /disk-1/, HOLD_TAG)],
    [
      "beside a disk that was made from one",
      0,
      (sim) => snapshotLv(sim.node("pve2"), namesOn(sim, "pve2")[0] ?? "", "pve/vm-100-disk-0"),
    ],
  ],
  (sim) => sim.run("pve2", async (cluster) => reproducibleIn(cluster, (await listThin(cluster.here)).lvs)),
);

it("a node's own guests have no replica there", async (sim) => {
  await add(sim);
  for (const path of namesOn(sim, "pve1"))
    Object.assign(lvOn(sim.node("pve1"), path).lv, { origin: undefined });
  const lvs = await lvsOf(sim, "pve1");
  expect(await sim.run("pve1", (cluster) => reproducibleIn(cluster, lvs))).toEqual([]);
});

cases(
  "the versions that a guest has superseded",
  [
    ["as usual", 1, () => undefined],
    ["under a hold", 0, (sim) => tag(sim, "pve1", /^tmx/, HOLD_TAG)],
    ["after it has lost a disk", 0, (sim) => drop(sim, "pve1", /^vm-100-disk-1/)],
    [
      "after its disks were taken away",
      0,
      (sim) => owner(sim, "qm set 100 --delete scsi0; qm set 100 --delete scsi1"),
    ],
    [
      "after it has got empty disks",
      0,
      (sim) => {
        drop(sim, "pve1", /^vm-/);
        for (const disk of [0, 1]) createLv(sim.node("pve1"), `pve/vm-100-disk-${disk}`);
      },
    ],
  ],
  (sim) => sim.run("pve1", supersededOn),
);

it("a node's replica of another node's guest is not superseded by disks that are left there", async (sim) => {
  await add(sim, { running: false });
  for (const [disk, path] of namesOn(sim, "pve2").entries())
    snapshotLv(sim.node("pve2"), path, `pve/vm-100-disk-${disk}`);
  expect(await sim.run("pve2", supersededOn)).toEqual([]);
});

const withPoints = (then: (sim: Simulator) => unknown) => async (sim: Simulator) => {
  for (const time of ["0100", "0200"]) await takePoint(sim, time);
  then(sim);
};

cases(
  "of two points, those that may go",
  [
    ["beside only a sync", 2, withPoints((sim) => drop(sim, "pve1", /^vm-/))],
    ["beside only the disks", 2, withPoints((sim) => drop(sim, "pve1", /_sync-/))],
    [
      "beside only a test's disk and another guest's",
      1,
      withPoints((sim) => {
        drop(sim, "pve1", /^vm-|_sync-/);
        for (const name of ["vm-100-rehearsal-0", "vm-200-disk-0"]) createLv(sim.node("pve1"), `pve/${name}`);
      }),
    ],
    ["with one under a hold", 1, withPoints((sim) => tag(sim, "pve1", /0100$/, HOLD_TAG))],
    ["with one being read", 1, withPoints((sim) => open(sim, "pve1", /disk-1.*0100$/))],
  ],
  async (sim) => pointsIn(await lvsOf(sim, "pve1")),
);

it("a replica does not count as growing beside disks that are merely left there", async (sim) => {
  await add(sim);
  for (const disk of [0, 1]) createLv(sim.node("pve2"), `pve/vm-100-disk-${disk}`);
  const lvs = await lvsOf(sim, "pve2");
  expect([growingIn("pve2", lvs).length, growingIn("pve2", lvs, ["100"]).length]).toEqual([0, 1]);
});

test.each([
  ["differs from its source", DAMAGED_TAG],
  ["is of an earlier guest", "tmx.history=0123"],
])("a point that %s is not sent", (_, text) =>
  simulate(THIN, async (sim) => {
    await add(sim, { running: false });
    await takePoint(sim, "0100");
    await sim.runJob(JOB);
    await takePoint(sim, "0200");
    tag(sim, "pve1", /0200$/, text);
    transfers(sim);
    await sim.runJob(JOB);
    expect([pointsOn(sim, "pve2"), transfers(sim)]).toEqual([["0100"], []]);
  }),
);
