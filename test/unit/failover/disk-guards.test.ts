/* Each case has one reason alone against a change, so that no other guard can stand in for a missing one. */

import { describe, expect, test } from "bun:test";
import {
  type AdjustmentRecord,
  editAdjustments,
  readAdjustments,
} from "../../../src/state/records/adjustments.ts";
import type { Failover } from "../../../src/state/records/failovers.ts";
import { driver } from "../../../src/storage/disks.ts";
import { savedName } from "../../../src/storage/names.ts";
import { withoutLeftDisks } from "../../../src/storage/unreplicated.ts";
import { readSetAside, setAside } from "../../../src/storage/zfs/in-place.ts";
import { forgetSavedDisks, locateLeftDisks, protectLeftDisks } from "../../../src/versions/left-disks.ts";
import { POOL, takeSnapshot, volumeOn } from "../../sim/programs/zfs.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { LEFT_DISK } from "../migrate/failed-over.ts";
import { errorOf } from "./on-simulator.ts";

const LAYOUT = { isProtected: false };
const FAILOVER: Failover = {
  ...{
    guest: "100",
    fromNode: "pve1",
    serviceNode: "pve2",
    takenMs: 1e12,
    copiedMs: 0,
    pools: [POOL],
    jobs: [],
  },
  ...{ cause: "failover", stage: "saved", savedDisks: [] },
};

function addVolume(sim: Simulator, node: string, name: string, ...snapshots: readonly string[]) {
  sim.node(node).volumes.set(name, { data: [name], snapshots: [] });
  return snapshots.map((one) => takeSnapshot(sim.node(node), `${name}@${one}`));
}

describe("saving in place", () => {
  const DISK = `${POOL}/vm-100-disk-0`;
  const SAVED = savedName(FAILOVER, DISK);
  const copyTo = (sim: Simulator, node: string, name: string) =>
    sim.node(node).volumes.set(name, structuredClone(volumeOn(sim.node("pve1"), DISK)));
  const setDiskAside = (sim: Simulator) =>
    sim.run("pve1", async (cluster) => {
      const volume = (await cluster.here.zfs.selected([DISK])).get(DISK);
      if (volume) await setAside(cluster.here, await cluster.node("pve2"), volume, SAVED);
    });

  test.each<[string, (sim: Simulator) => unknown]>([
    ["as a rule", () => undefined],
    ["unless it has more than the volume", (sim) => takeSnapshot(sim.node("pve2"), `${SAVED}@two`)],
    ["unless it has no snapshot to compare", (sim) => addVolume(sim, "pve2", SAVED)],
  ])("frees the part that was sent %s", (when, change) =>
    simulate(LAYOUT, async (sim) => {
      addVolume(sim, "pve1", DISK, "one");
      copyTo(sim, "pve2", SAVED);
      change(sim);
      await setDiskAside(sim);
      expect(sim.node("pve2").volumes.has(SAVED)).toBe(when !== "as a rule");
    }),
  );

  test("fails if a full pool has not renamed the volume", () =>
    simulate(LAYOUT, async (sim) => {
      addVolume(sim, "pve1", DISK, "one");
      sim.interceptors.push((line) =>
        line.includes("zfs rename") ? { exitCode: 1, stderr: "out of space" } : undefined,
      );
      expect(await errorOf(setDiskAside(sim))).toBeInstanceOf(Error);
    }));

  test("leaves a replica alone that was sent anew", () =>
    simulate(LAYOUT, async (sim) => {
      addVolume(sim, "pve1", DISK, "one");
      copyTo(sim, "pve1", SAVED);
      const live = await sim.run("pve1", ({ here }) => here.zfs.datasets([DISK]));
      const unfinished = () => sim.run("pve1", ({ here }) => readSetAside(here, FAILOVER, live));
      expect(await unfinished()).toEqual([]);
      sim.node("pve1").volumes.delete(DISK);
      expect(await unfinished()).toHaveLength(1);
    }));
});

describe("a left disk", () => {
  const OF_JOB = "__replicate_100-0_5__";
  const leftOn = (node: string, was = "local-zfs:vm-100-disk-1"): AdjustmentRecord => ({
    ...{ guest: "100", tool: "qm", node, atMs: 1, original: { memory: "512", scsi1: was } },
    adjustments: [{ key: "scsi1", was, why: "it is not replicated" }],
  });
  const record = (sim: Simulator, ...records: AdjustmentRecord[]) =>
    sim.run("pve2", ({ here }) => editAdjustments(here, "record", () => records));
  const recordedOn = async (sim: Simulator) =>
    (await sim.run("pve2", ({ here }) => readAdjustments(here))).flatMap(({ node, adjustments }) =>
      adjustments.map(() => node),
    );

  test("loses only the snapshots of jobs that have no hold, and keeps the names of its pins", () =>
    simulate(LAYOUT, async (sim) => {
      await sim.addGuest("100", { on: "pve2" });
      await record(sim, leftOn("pve1"));
      const untouched = [OF_JOB, "tailmox-lost-5", "autosnap_00:00"];
      addVolume(sim, "pve1", LEFT_DISK, ...untouched, "__replicate_100-1_6__", "one")[0]?.holds.add(
        "tailmox",
      );
      await sim.run("pve1", async (cluster) => protectLeftDisks(await cluster.config(), "100", cluster.here));
      const { snapshots } = volumeOn(sim.node("pve1"), LEFT_DISK);
      expect(snapshots.filter(({ isDeferred }) => !isDeferred).map(({ name }) => name)).toEqual([
        ...untouched,
        expect.stringMatching(/^tailmox-left-\d+:one$/),
      ]);
    }));

  test.each([OF_JOB, "one"])("is saved only if a job would delete it: %s", (snapshot) =>
    simulate(LAYOUT, async (sim) => {
      await sim.addGuest("100", { on: "pve2" });
      await record(sim, leftOn("pve1"));
      addVolume(sim, "pve1", LEFT_DISK, snapshot);
      const toSave = await sim.run("pve1", async (cluster) =>
        withoutLeftDisks(await cluster.config(), "100", "pve1", await driver.read(cluster.here, [LEFT_DISK])),
      );
      expect(toSave.has(LEFT_DISK)).toBe(snapshot === OF_JOB);
    }),
  );

  test.each<[string, (sim: Simulator) => unknown, string[]]>([
    ["only on its own node", (sim) => record(sim, leftOn("pve1"), leftOn("pve3")), ["pve3"]],
    ["unless its guest exists", (sim) => sim.addGuest("100", { on: "pve2" }), ["pve1"]],
    ["unless it still has its name", (sim) => addVolume(sim, "pve1", LEFT_DISK), ["pve1"]],
    ["unless it is not on ZFS", (sim) => record(sim, leftOn("pve1", "local-lvm:vm-100-disk-1")), ["pve1"]],
  ])("is forgotten %s", (_, change, nodes) =>
    simulate(LAYOUT, async (sim) => {
      await record(sim, leftOn("pve1"));
      await change(sim);
      await sim.run("pve1", async (cluster) =>
        forgetSavedDisks(cluster, await cluster.config(), "100", cluster.here),
      );
      expect(await recordedOn(sim)).toEqual(nodes);
    }),
  );

  test.each<[string, boolean, (sim: Simulator) => unknown]>([
    ["as a rule", false, () => undefined],
    ["unless the guest has yet to start", true, () => undefined],
    ["unless the later node has it", false, (sim) => addVolume(sim, "pve1", LEFT_DISK)],
    ["unless the later node cannot be asked", false, (sim) => sim.crash("pve1")],
  ])("moves to the record of an earlier node %s", (when, mustStart, change) =>
    simulate(LAYOUT, async (sim) => {
      await record(sim, { ...leftOn("pve3"), adjustments: [] }, leftOn("pve1"));
      addVolume(sim, "pve3", LEFT_DISK);
      await change(sim);
      await sim.run("pve2", async (cluster) =>
        locateLeftDisks(cluster, await cluster.config(), {
          ...FAILOVER,
          start: mustStart ? { state: "pending" } : undefined,
        }),
      );
      expect(await recordedOn(sim)).toEqual([when === "as a rule" ? "pve3" : "pve1"]);
    }),
  );
});
