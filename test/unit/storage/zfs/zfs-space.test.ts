import { expect, test } from "bun:test";
import { RESTORE_POINTS } from "../../../../src/state/settings/keys.ts";
import { makeRoom, planRoom, type RoomRequest } from "../../../../src/storage/zfs/zfs-space.ts";
import { overwrite } from "../../../sim/churn.ts";
import { blocksOfData } from "../../../sim/guest-writes.ts";
import { freeBytesOn } from "../../../sim/pool-space.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { byHand, DISK, days, onDisk, set } from "../../restore/scheduled/on-simulator.ts";

/** VM 100 has 50 GB in pools of 100 GB, and five points, between which it has rewritten the same 5 GB. */
function withPoints(
  body: (sim: Simulator) => Promise<void>,
  onDay?: (sim: Simulator, day: number) => unknown,
) {
  return simulate({}, async (sim) => {
    for (const node of sim.nodes) node.zfsPools.set("rpool", { totalBytes: 100e9, otherBytes: 0 });
    await sim.addGuest("100", { replicas: ["pve2"] });
    for (const disk of sim.node("pve1").running.get("100") ?? []) disk.data = blocksOfData(sim, 50e9);
    await set(sim, RESTORE_POINTS, "keep-daily=7");
    for (let day = 0; day < 5; day++) {
      await days(sim, 1);
      await onDay?.(sim, day);
      overwrite(sim, "100", 0.1, { within: 0.1 });
      await byHand(sim, "pve1", "pvesr", "run", "--id", "100-0");
    }
    await body(sim);
  });
}

const request = (node: string, bytes: number): RoomRequest => ({
  node,
  purpose: "sync",
  needs: [{ dataset: DISK, bytes }],
});
const plan = (sim: Simulator, node: string, bytes: number) =>
  sim.run("pve1", (cluster) => planRoom(cluster, request(node, bytes)));
const make = (sim: Simulator, node: string, bytes: number) =>
  sim.run("pve1", (cluster) => makeRoom(cluster, request(node, bytes)));

test("the oldest points go on both nodes, and only as many as the claim needs", () =>
  withPoints(async (sim) => {
    const points = onDisk(sim);
    expect(await plan(sim, "pve2", 14e9)).toEqual([]);
    expect(await make(sim, "pve2", 22e9)).toEqual([]);
    expect([onDisk(sim), onDisk(sim, "pve2")]).toEqual([points.slice(2), points.slice(2)]);
    await byHand(sim, "pve1", "pvesr", "run", "--id", "100-0");
  }));

test("nothing is deleted for a claim that would not fit even then", () =>
  withPoints(async (sim) => {
    expect(await make(sim, "pve2", 41e9)).toMatchObject([{ decision: { verdict: "wait" } }]);
    expect(onDisk(sim, "pve2")).toHaveLength(5);
  }));

test("what another snapshot shares with a point does not count as freed", () =>
  withPoints(
    async (sim) => {
      const [short] = await plan(sim, "pve1", 27e9);
      const points = short?.decision.verdict === "free" ? short.decision.first : [];
      expect(points.map(({ bytes }) => Math.round(bytes / 1e9))).toEqual([5, 0, 5, 5]);
      const before = freeBytesOn(sim.node("pve1"));
      await make(sim, "pve1", 27e9);
      expect(freeBytesOn(sim.node("pve1")) - before).toBe(points.reduce((sum, { bytes }) => sum + bytes, 0));
    },
    (sim, day) => day === 1 && byHand(sim, "pve1", "zfs", "snapshot", `${DISK}@sanoid`),
  ));

test("a point with a clone on the replica stays, and so do all of a replica whose job is disabled", () =>
  withPoints(async (sim) => {
    const [oldest = "", ...later] = onDisk(sim);
    const snapshot = `${DISK}@${oldest.replace("auto-", "__replicate_tailmox-point-")}`;
    await byHand(sim, "pve2", "zfs", "clone", snapshot, "rpool/data/mine");
    await make(sim, "pve2", 17e9);
    expect(onDisk(sim)).toEqual([oldest, ...later.slice(1)]);
    await byHand(sim, "pve1", "pvesr", "disable", "100-0");
    expect(await make(sim, "pve2", 22e9)).toHaveLength(1);
  }));
