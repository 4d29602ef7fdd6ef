/* The simulator's model of space, on which every test of a filling pool rests. */

import { describe, expect, test } from "bun:test";
import {
  addLivedInGuest,
  alertsOf,
  discard,
  failedWrites,
  fillOfPool,
  grow,
  livedInPair,
  overwrite,
  passDays,
  peakFill,
  sentBytes,
} from "../../sim/churn.ts";
import { destroySnapshot, POOL, snapshotOn, takeSnapshot, volumeOn } from "../../sim/programs/zfs.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { bytesOnlyInLvs, createLv, lvOn, removeLv, snapshotLv, thinPoolOn } from "../../sim/thin-pools.ts";

const GIB = 2 ** 30;
const [LV, ZVOL] = ["pve/vm-100-disk-0", `${POOL}/vm-100-disk-0`];

/** Both pools have 200 GiB, and guest 100 has 100 blocks of 1 GiB. */
const withGuest = (storage: "thin" | "zfs", body: (sim: Simulator) => Promise<void>) =>
  simulate({ nodes: 2, storage, isProtected: false }, async (sim) => {
    for (const node of sim.nodes)
      if (storage === "thin") thinPoolOn(node).dataBytes = 200 * GIB;
      else node.zfsPools.set("rpool", { totalBytes: 200 * GIB, otherBytes: 0 });
    await addLivedInGuest(sim, "100", 100 * GIB);
    await body(sim);
  });

const usedGib = (sim: Simulator) => Math.round(200 * fillOfPool(sim, "pve1"));
const run = (sim: Simulator, ...argv: string[]) => sim.exec(sim.node("pve1"), sim.node("pve1").system, argv);
const inGib = (output: string) =>
  output
    .trim()
    .split(/\s/)
    .map((bytes) => Number(bytes) / GIB);

describe.each(["thin", "zfs"] as const)("on %s", (storage) => {
  /** Returns what deletes the snapshot. */
  const snapshot = (sim: Simulator, name: string) => {
    const node = sim.node("pve1");
    if (storage === "thin") snapshotLv(node, LV, `pve/${name}`);
    else takeSnapshot(node, `${ZVOL}@${name}`);
    return () =>
      storage === "thin"
        ? removeLv(node, `pve/${name}`)
        : destroySnapshot(node, volumeOn(node, ZVOL), snapshotOn(node, `${ZVOL}@${name}`));
  };

  test("what a guest overwrites or discards is freed with the last snapshot that has it", () =>
    withGuest(storage, async (sim) => {
      overwrite(sim, "100", 0.5);
      const deletions = [snapshot(sim, "a"), snapshot(sim, "b")];
      expect(usedGib(sim)).toBe(100);
      for (const _ of [1, 2]) overwrite(sim, "100", 0.2, { within: 0.2 });
      expect(usedGib(sim)).toBe(120);
      expect(deletions.map((remove) => [remove(), usedGib(sim)][1])).toEqual([120, 100]);
      const remove = snapshot(sim, "c");
      discard(sim, "100", 0.3);
      expect(usedGib(sim)).toBe(100);
      remove();
      expect([usedGib(sim), peakFill(sim, "pve1")]).toEqual([70, 0.6]);
    }));

  test("a full pool fails the writes that do not fit", () =>
    withGuest(storage, async (sim) => {
      expect(grow(sim, "100", 50 * GIB)).toBe(true);
      const remove = snapshot(sim, "a");
      expect(overwrite(sim, "100", 0.4)).toBe(false);
      remove();
      expect([usedGib(sim), peakFill(sim, "pve1"), failedWrites(sim, "pve1")]).toEqual([150, 1, 10]);
    }));

  test("with the defaults of setup, each day's changes are sent, and stay in both pools", () =>
    livedInPair({ storage, guests: [70e9], syncMinutes: 720 }, async (sim) => {
      await passDays(sim, 3, () => overwrite(sim, "100", 0.02));
      // On LVM-thin, a point is sent as its difference from the next sync.
      expect(sentBytes(sim, "pve1") / 70e9).toBeWithin(1.11, 1.21);
      for (const node of ["pve1", "pve2"]) expect(fillOfPool(sim, node)).toBeWithin(0.54, 0.6);
      expect(alertsOf(sim)).toEqual([]);
      await sim.crash("pve2");
      await passDays(sim, 1);
      expect(alertsOf(sim)[0]).toContain("pve2");
    }));
});

test("a copy on LVM-thin shares nothing, although it does not differ", () =>
  withGuest("thin", async (sim) => {
    const node = sim.node("pve1");
    discard(sim, "100", 0.6);
    snapshotLv(node, LV, "pve/snap");
    createLv(node, "pve/copy", { data: lvOn(node, LV).data, size: lvOn(node, LV).size });
    const ask = (verb: string) =>
      Promise.all(["pve/snap", "pve/copy"].map((one) => run(sim, "volumes.pl", verb, LV, one)));
    expect(usedGib(sim)).toBe(80);
    expect(await ask("written")).toEqual(["no\n", "yes\n"]);
    overwrite(sim, "100", 0.25);
    expect((await ask("unshared")).flatMap(inGib)).toEqual([10, 40]);
    expect((await ask("differ")).flatMap(inGib)).toEqual([10, 10]);
    expect([["pve/snap"], ["pve/snap", LV]].map((some) => bytesOnlyInLvs(node, some) / GIB)).toEqual([
      10, 50,
    ]);
  }));

test("ZFS reports what each snapshot holds, and a receive that is too large fills the pool and fails", () =>
  withGuest("zfs", async (sim) => {
    for (const [name, share] of [
      ["a", 0.1],
      ["b", 0.3],
    ] as const) {
      takeSnapshot(sim.node("pve1"), `${ZVOL}@${name}`);
      overwrite(sim, "100", share, { within: share });
    }
    const list = async (...args: string[]) => inGib(await run(sim, "zfs", "list", "-Hp", ...args, ZVOL));
    expect(await list("-o", "used,referenced,written,usedbysnapshots,available,written@a")).toEqual([
      140, 100, 30, 40, 60, 30,
    ]);
    expect(await list("-t", "snapshot", "-o", "used,written")).toEqual([10, 100, 10, 10]);
    expect(await run(sim, "zfs", "send", "-nP", "-i", `${ZVOL}@a`, `${ZVOL}@b`)).toEndWith(`\t${10 * GIB}\n`);
    sim.node("pve2").zfsPools.set("rpool", { totalBytes: 105 * GIB, otherBytes: 0 });
    await run(sim, "pvesr", "create-local-job", "100-0", "pve2");
    expect(await sim.runJob("100-0").catch(() => "failed")).toBe("failed");
    expect([fillOfPool(sim, "pve2"), peakFill(sim, "pve2")]).toEqual([0, 1]);
  }));
