/* Each piece of evidence that decides alone whether a replica is an earlier state of its guest, or has to be saved. */

import { expect, test } from "bun:test";
import type { Cluster } from "../../../../src/cluster/cluster.ts";
import { editFailovers } from "../../../../src/state/records/failover-file.ts";
import { FAILOVERS_FILE } from "../../../../src/state/records/failover-format.ts";
import { saveConfig } from "../../../../src/state/records/saved-configs.ts";
import { RESTORE_POINTS } from "../../../../src/state/settings/keys.ts";
import { presentHistory, RESTORED_TAG } from "../../../../src/storage/thin/history.ts";
import { judgeSync, presentChanges } from "../../../../src/storage/thin/keep.ts";
import { findIrreplaceable, saveDiffering, saveReplica } from "../../../../src/storage/thin/last-replica.ts";
import { DAMAGED_TAG } from "../../../../src/storage/thin/layout.ts";
import { readPair } from "../../../../src/storage/thin/pair.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { createLv, renameLv, snapshotLv } from "../../../sim/thin-pools.ts";
import { errorOf, expectOrder, records } from "../../failover/on-simulator.ts";
import { set } from "../../restore/scheduled/on-simulator.ts";
import { add, drop, it, listTask, namesOn, THIN, tag, takePoint } from "./syncing.ts";

type Case = [what: string, expected: boolean, change: (sim: Simulator) => unknown];
const DISK = "pve/vm-100-disk-0";
const pairOf = (cluster: Cluster) => readPair(cluster, { guest: "100", target: "pve2" });
const addOne = (sim: Simulator) => add(sim, { running: false, disks: ["local-lvm"] });

function renew(sim: Simulator, keptAs = "pve/other"): void {
  renameLv(sim.node("pve1"), DISK, keptAs);
  createLv(sim.node("pve1"), DISK);
}

test.each<Case>([
  ["still has its disk after a failed restore", true, (sim) => listTask(sim, "pve1", "qmrestore")],
  ["has a new disk for no known reason", false, renew],
  [
    "has a new disk, and the old one as saved data",
    true,
    (sim) => renew(sim, "pve/kept-100-20260101-000000-vm-100-disk-0"),
  ],
  [
    "has a disk that was made from a snapshot",
    true,
    (sim) => {
      renameLv(sim.node("pve1"), DISK, "pve/snap_vm-100-disk-0_a");
      snapshotLv(sim.node("pve1"), "pve/snap_vm-100-disk-0_a", DISK);
    },
  ],
  [
    "has a restored disk, but Proxmox has restored a backup since",
    false,
    (sim) => {
      renew(sim);
      tag(sim, "pve1", /^vm-/, RESTORED_TAG);
      listTask(sim, "pve1", "qmrestore");
    },
  ],
])("that a guest which %s continues its version is %p", (_, expected, change) =>
  simulate(THIN, async (sim) => {
    await addOne(sim);
    change(sim);
    const history = await sim.run("pve1", async (cluster) => {
      const { guest, source } = await pairOf(cluster);
      return presentHistory(source.node, guest, source.versions);
    });
    expect(history !== undefined).toBe(expected);
  }),
);

const failedOver = (copiedMs: number) => (sim: Simulator) =>
  sim.run("pve1", ({ here }) =>
    editFailovers(here, "note a failover", () => [
      {
        ...{ guest: "100", fromNode: "pve3", serviceNode: "pve1", takenMs: sim.clock.now(), copiedMs },
        ...{ pools: [], savedDisks: [], jobs: [], cause: "failover", stage: "away" },
      },
    ]),
  );

test.each<Case>([
  ["nothing says how it has come here", true, () => undefined],
  ["that node has been removed", true, (sim) => tag(sim, "pve2", /^tmx/, "tmx.takenOn=gone")],
  ["tailmox has restored it here", false, (sim) => tag(sim, "pve1", /^vm-/, RESTORED_TAG)],
  ["it has failed over from that very version", false, (sim) => failedOver(sim.clock.now())(sim)],
  ["it has failed over from an older one", true, failedOver(1)],
])("that the replica which a third node has sent must be saved if %s is %p", (_, expected, change) =>
  simulate(THIN, async (sim) => {
    await addOne(sim);
    drop(sim, "pve1", /^tmx/);
    tag(sim, "pve2", /^tmx/, "tmx.takenOn=pve3");
    await change(sim);
    const found = await sim.run("pve1", async (cluster) => findIrreplaceable(await pairOf(cluster)));
    expect(found !== undefined).toBe(expected);
  }),
);

it("it need not be saved if the guest's disk was made from it", async (sim) => {
  await addOne(sim);
  for (const node of ["pve1", "pve2"]) tag(sim, node, /^tmx/, "tmx.takenOn=pve3");
  expect(await sim.run("pve1", async (cluster) => findIrreplaceable(await pairOf(cluster)))).toBeUndefined();
});

it("a differing version on which the guest runs is not saved", async (sim) => {
  await addOne(sim);
  tag(sim, "pve1", /^tmx/, DAMAGED_TAG);
  await sim.run("pve1", async (cluster) => saveDiffering(await pairOf(cluster)));
  expect([namesOn(sim, "pve1", /^kept/), records(sim)]).toEqual([[], []]);
});

const save = async (cluster: Cluster) => {
  const pair = await pairOf(cluster);
  if (pair.target.replica) await saveReplica(pair, { replica: pair.target.replica });
};

it("a saved replica that the owner has deleted is not saved again", async (sim) => {
  await addOne(sim);
  await sim.run("pve1", save);
  drop(sim, "pve2", /^kept/);
  await sim.run("pve1", save);
  expect(namesOn(sim, "pve2", /^kept/)).toEqual([]);
});

it("a replica is marked as saved only once its record survives a power failure", async (sim) => {
  await addOne(sim);
  sim.interceptors.push((line) => {
    if (!/ --addtag tmx\.saved /.test(line)) return undefined;
    for (const node of sim.nodes) node.crash();
    return { exitCode: 255 };
  });
  await sim.runUntilKilled("pve1", Number.POSITIVE_INFINITY, (cluster) => errorOf(save(cluster)));
  for (const { name } of sim.nodes) await sim.boot(name);
  expect(records(sim)).toHaveLength(1);
  expectOrder(
    sim,
    new RegExp(FAILOVERS_FILE),
    /sync --file-system \/var\/lib\/pve-cluster$/,
    / --addtag tmx\.saved /,
  );
});

test.each([
  ["is still kept", true, 60_000, true, { daily: [7], kept: expect.anything() }],
  ["has been deleted", false, 60_000, false, { daily: [] }],
  ["has expired", true, -60_000, false, { daily: [7], kept: undefined }],
  ["has expired while a sync waits for it", true, -60_000, true, { daily: [] }],
])(
  "the record of a guest's changes if the point from before an unusual one %s",
  (_, exists, leftMs, isWaiting, expected) =>
    simulate(THIN, async (sim) => {
      await addOne(sim);
      const kept = { point: "auto-20260105-0100", untilMs: sim.clock.now() + leftMs };
      const changes = await sim.run("pve1", async (cluster) => {
        if (exists) await saveConfig(cluster.here, { guest: "100", point: kept.point }, "memory: 512\n");
        return presentChanges(
          await pairOf(cluster),
          { sampledMs: 0, recent: [], daily: [7], kept },
          isWaiting,
        );
      });
      expect(changes).toMatchObject(expected);
    }),
);

test.each(["off", "keep-daily=2"])(
  "an unusual change with the restore points %s decides whether the replica is kept",
  (points) =>
    simulate(THIN, async (sim) => {
      await addOne(sim);
      await set(sim, RESTORE_POINTS, points);
      await sim.run("pve1", async (cluster) => {
        const pair = await pairOf(cluster);
        const [version] = pair.source.versions;
        if (version) await judgeSync(pair, version, 500e9, { sampledMs: 0, recent: [], daily: [0] }, false);
      });
      expect(namesOn(sim, "pve2", /_auto-/)).toHaveLength(points === "off" ? 0 : 1);
    }),
);

test.each([
  ["stays", false, () => undefined],
  ["is deleted meanwhile", true, (sim: Simulator) => drop(sim, "pve1", /_auto-/)],
])("that a large sum of changes keeps a point if an equal restore point %s is %p", (_, expected, change) =>
  simulate(THIN, async (sim) => {
    await addOne(sim);
    await set(sim, RESTORE_POINTS, "keep-daily=2");
    await sim.runJob("100-thin0");
    await takePoint(sim, "1200");
    const judgement = await sim.run("pve1", async (cluster) => {
      const pair = await pairOf(cluster);
      const version = pair.source.versions.find(({ kind }) => kind === "sync");
      const recent = [{ atMs: version?.timeMs ?? 0, bytes: 0 }];
      change(sim);
      return version && judgeSync(pair, version, 500e9, { sampledMs: 0, recent, daily: [0] }, false);
    });
    expect(judgement?.before.kept !== undefined).toBe(expected);
  }),
);
