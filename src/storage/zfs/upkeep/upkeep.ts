/**
 * Keeps room in a node's ZFS pools and in those of its replicas. The timer plans with the same code with which its unit acts.
 * On LVM-thin, tailmox-thin.service does all this.
 */

import { dirname } from "node:path/posix";
import type { Cluster } from "../../../cluster/cluster.ts";
import { assertNotMoved, readEntries } from "../../../cluster/sites/moved.ts";
import { obstacleOf } from "../../../errors.ts";
import { readSetups } from "../../../pve/guests/guest.ts";
import { jobsOf } from "../../../pve/replication/jobs.ts";
import { REPLICATION_S } from "../../../pve/replication/replication.ts";
import { shortageOf } from "../../../space/decide.ts";
import { withoutThin } from "../../../storage-tools/volume-names.ts";
import { writtenSince } from "../../../storage-tools/zfs/compare.ts";
import { readSelected } from "../../../storage-tools/zfs/datasets.ts";
import { isOfJob } from "../../../storage-tools/zfs/names.ts";
import { ownVolumes, replicatedVolumes } from "../../names.ts";
import type { HeldPoint } from "../holdings.ts";
import { updateKept } from "../kept.ts";
import { readPoolsOf } from "../list.ts";
import { makeRoom, planRoom, type RoomRequest } from "../zfs-space.ts";
import { giveUpBases, planBases } from "./bases.ts";
import { isOutOfStep, setWaiting } from "./postpone.ts";
import { type Claimant, judgeRuns, type Run } from "./runs.ts";
import { findUnusual, type GuestWithPoints, noteChanges, type ZfsGuest } from "./unusual.ts";

interface UpkeepPlan {
  readonly hasWork: boolean;
  /** The next run of each job of the node's guests. */
  readonly runs: readonly Run[];
}

/** It only reads. Points are measured only in a pool that is short, and other nodes are asked only if there is much to send. */
export async function planUpkeep(
  cluster: Cluster,
  node: string,
  known: readonly GuestWithPoints[],
  takesPoints: boolean,
): Promise<UpkeepPlan> {
  const guests = await withDatasets(cluster, known);
  let canFree = false;
  const plan: Claimant = async (request) => {
    const short = await planRoom(cluster, request);
    canFree ||= short.some(({ decision }) => decision.verdict === "free");
    return short;
  };
  const spare = (point: HeldPoint) => isHeldByBase(point, guests);
  for (const request of await upkeepOf(cluster, node, guests, takesPoints))
    if (!canFree) await plan({ ...request, spare });
  const runs = await judgeRuns(cluster, guests, plan);
  const isUnusual = (await findUnusual(cluster, guests)).length > 0;
  return {
    hasWork:
      canFree ||
      isUnusual ||
      (await planBases(cluster, guests)).length > 0 ||
      runs.some(needsChange) ||
      (await unreportedMoves(cluster, runs)).length > 0 ||
      disputesOf(runs).length > 0,
    runs,
  };
}

/** An unusual change is noted first, so that its point is kept before anything gives way. */
export async function keepUp(
  cluster: Cluster,
  node: string,
  readGuests: () => Promise<readonly GuestWithPoints[]>,
  takesPoints: boolean,
): Promise<void> {
  const read = async () => withDatasets(cluster, await readGuests());
  const guests = await read();
  await noteChanges(cluster, guests);
  const upkeep = await upkeepOf(cluster, node, guests, takesPoints);
  for (const request of upkeep) {
    const left = request.purpose === "emergency" ? await leaveToReplicas(cluster, request, guests) : [];
    const spare = ({ kind, guest, setup }: HeldPoint) =>
      kind !== "point" && setup.home === node && !left.includes(guest);
    await makeRoom(cluster, { ...request, spare });
  }
  if (upkeep.some(({ purpose }) => purpose === "emergency")) await giveUpBases(cluster, await read());
  const make: Claimant = (request) => makeRoom(cluster, request);
  const runs = await judgeRuns(cluster, upkeep.length > 0 ? await read() : guests, make);
  for (const [guest, isDisputed] of disputesOf(runs))
    await updateKept(cluster, guest, (kept) => kept && { ...kept, isDisputed });
  for (const { job, waitsFor } of runs.filter(needsChange)) {
    if (!(await setWaiting(cluster, job, waitsFor !== undefined))) continue;
    console.log(`Replication job ${job.id} ${waitsFor ? `is postponed (${waitsFor})` : "continues"}.`);
  }
  for (const target of await unreportedMoves(cluster, runs))
    await obstacleOf(async () => assertNotMoved(cluster.here, await cluster.node(target)));
}

/** The targets that this node has found at another location, and for which there is no alert yet. */
async function unreportedMoves({ here }: Cluster, runs: readonly Run[]): Promise<string[]> {
  const moved = runs.flatMap(({ job, waitsFor }) => (waitsFor === "moved" ? job.target : []));
  const entries = moved.length > 0 ? await readEntries(here) : [];
  return entries.flatMap(({ node, seen }) => (moved.includes(node) && !seen ? node : []));
}

function needsChange({ state, waitsFor }: Run): boolean {
  return isOutOfStep(state, waitsFor !== undefined);
}

/** Those of the guests that have a point or a job on ZFS. */
export async function withDatasets(cluster: Cluster, all: readonly GuestWithPoints[]): Promise<ZfsGuest[]> {
  const config = await cluster.config();
  const volumesOf = (guest: GuestWithPoints) => [...new Set(withoutThin(ownVolumes(config, guest)))];
  const guests = all.filter(
    (guest) =>
      withoutThin(guest.pools).length === guest.pools.length &&
      volumesOf(guest).length > 0 &&
      guest.points.length + jobsOf(config, guest.id).length > 0,
  );
  const found = await readSelected(cluster.here, guests.flatMap(volumesOf));
  return guests.map((guest) => ({
    ...guest,
    datasets: volumesOf(guest).flatMap((name) => found.get(name) ?? []),
  }));
}

/** The claims of this node's own pools that do not fit as they are. If no more points are taken, the old ones stay while guests have room. */
async function upkeepOf(
  cluster: Cluster,
  node: string,
  guests: readonly ZfsGuest[],
  takesPoints: boolean,
): Promise<RoomRequest[]> {
  const config = await cluster.config();
  const arriving = jobsOf(config).filter((job) => job.kind === "zfs" && job.target === node && job.source);
  const replicas = (await readSetups(config, new Set(arriving.map(({ guest }) => guest)))).flatMap(
    replicatedVolumes,
  );
  const own = guests.flatMap(({ datasets }) => datasets.map(({ name }) => name));
  const volumes = [...own, ...withoutThin(replicas)];
  const pools = await readPoolsOf(cluster.here, volumes.map(dirname));
  const hasGuests = [...config.homes.values()].includes(node);
  const purposes = [
    ...(takesPoints ? ["history" as const] : []),
    "guests" as const,
    ...(hasGuests ? ["emergency" as const] : []),
  ];
  return purposes.flatMap((purpose) => {
    const short = volumes.filter((name) => {
      const pool = pools.get(dirname(name));
      return pool && shortageOf(pool, { purpose });
    });
    return short.length > 0 ? { node, purpose, needs: short.map((dataset) => ({ dataset, bytes: 0 })) } : [];
  });
}

/** The next run would delete on the replica what goes here, so the jobs wait before a kept point goes. Returns the guests. */
async function leaveToReplicas(
  cluster: Cluster,
  request: RoomRequest,
  all: readonly ZfsGuest[],
): Promise<string[]> {
  const guests: string[] = [];
  const spare = (point: HeldPoint) => isHeldByBase(point, all);
  const short = await planRoom(cluster, { ...request, spare });
  for (const point of short.flatMap(({ decision }) => (decision.verdict === "free" ? decision.first : []))) {
    if (point.kind === "point" || point.setup.home !== request.node) continue;
    const waiting = [];
    for (const job of await cluster.replication.jobs(point.guest))
      waiting.push(await setWaiting(cluster, job, true, REPLICATION_S));
    if (waiting.includes(false)) continue;
    await updateKept(cluster, point.guest, (kept) => kept && { ...kept, isGivenUp: true });
    guests.push(point.guest);
  }
  return guests;
}

/** Giving up a kept point gains little until the change has been sent, because the job's snapshot has the old data too. */
function isHeldByBase({ kind, guest, bytes }: HeldPoint, guests: readonly ZfsGuest[]): boolean {
  const { datasets = [] } = guests.find(({ id }) => id === guest) ?? {};
  const unsent = datasets.map((volume) => {
    const base = volume.snapshots.find(isOfJob);
    return base ? writtenSince(volume, base) : 0;
  });
  return kind !== "point" && bytes < unsent.reduce((sum, one) => sum + one, 0);
}

/** The guests whose record does not say yet whether a job waits for their kept point. */
function disputesOf(runs: readonly Run[]): [string, boolean][] {
  return [...Map.groupBy(runs, ({ job }) => job.guest)].flatMap(([guest, own]): [string, boolean][] => {
    const kept = own[0]?.kept;
    const isDisputed = own.some(
      ({ waitsFor }) => waitsFor === "unusual" || (waitsFor === "unseen" && kept?.isDisputed),
    );
    return kept && isDisputed !== (kept.isDisputed ?? false) ? [[guest, isDisputed]] : [];
  });
}
