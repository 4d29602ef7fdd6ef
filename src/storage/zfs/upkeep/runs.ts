/**
 * Proxmox sends a run that does not fit every 30 minutes, and ZFS throws it away each time. So the guest's node measures
 * the coming runs, makes room for them, and postpones those that have to wait.
 */

import { dirname } from "node:path/posix";
import type { Cluster } from "../../../cluster/cluster.ts";
import { findMove, isMoveAnnounced, readEntry } from "../../../cluster/sites/moved.ts";
import type { SpaceNeed } from "../../../cluster/storages/space.ts";
import { lacksQuorum } from "../../../pve/membership.ts";
import { jobsOf, type ReplicationJob } from "../../../pve/replication/jobs.ts";
import {
  isPostponed,
  type JobState,
  mayLackBase,
  parseReplicationState,
  REPLICATION_STATE,
} from "../../../pve/replication/state.ts";
import { onlineNode } from "../../../quorum/splits/online.ts";
import { isLarge } from "../../../space/churn.ts";
import { type Purpose, shortageOf } from "../../../space/decide.ts";
import type { KeptPoint } from "../../../state/records/unusual-changes.ts";
import type { PoolSpace } from "../../../storage-tools/pool.ts";
import { commonSnapshot, unsentBytes, writtenSince } from "../../../storage-tools/zfs/compare.ts";
import { type Dataset, type Datasets, readSelected } from "../../../storage-tools/zfs/datasets.ts";
import { jobPrefix, jobSnapshot, pointName } from "../../../storage-tools/zfs/names.ts";
import type { ShortPool } from "../../driver.ts";
import { readNodes } from "../../driver.ts";
import { replicatedVolumes } from "../../names.ts";
import type { HeldPoint } from "../holdings.ts";
import { inForce, readKept } from "../kept.ts";
import { readPoolsOf } from "../list.ts";
import type { RoomRequest } from "../zfs-space.ts";
import { atMostSince, DAY_MS, isMeasuredAgain, type ZfsGuest } from "./unusual.ts";

export interface Run {
  readonly job: ReplicationJob;
  readonly guest: ZfsGuest;
  readonly state: JobState | undefined;
  readonly kept: KeptPoint | undefined;
  readonly volumes: readonly Dataset[];
  readonly needs: readonly SpaceNeed[];
  /**
   * - "unseen": its target is away, and has to be located, or measured before it gets this much.
   * - "moved": its target has returned at another location (src/cluster/sites/moved.ts).
   * - "queued": it fits once the runs before it have freed what they replace.
   * - "room": it does not fit.
   * - "unusual": it fits only if the point from before an unusual change goes.
   * - "last copy": it would delete that point, which only the replica still has.
   * - "no base": its snapshot has given way (bases.ts), and the replica has yet to be set aside.
   */
  readonly waitsFor?: "unseen" | "moved" | "queued" | "room" | "unusual" | "last copy" | "no base";
  readonly pool?: PoolSpace;
}

/** Plans or makes room. */
export type Claimant = (request: RoomRequest) => Promise<ShortPool[]>;

/** No other node is asked for less than this, so that idle guests cost nothing. */
const NEGLIGIBLE_BYTES = 20e6;

const bytesOf = (needs: readonly SpaceNeed[]) => needs.reduce((sum, { bytes }) => sum + bytes, 0);
const needsOf = (runs: readonly Run[]) => runs.flatMap(({ needs }) => needs);
const hasPoint = (volumes: Iterable<Dataset>, point: string | undefined) =>
  [...volumes].some(({ snapshots }) => snapshots.some((one) => point && pointName(one) === point));

/** Says of the next run of each enabled job whether it has to wait. */
export async function judgeRuns(
  cluster: Cluster,
  guests: readonly ZfsGuest[],
  claim: Claimant,
): Promise<Run[]> {
  const config = await cluster.config();
  const jobs = jobsOf(config).filter(
    (job) => job.kind === "zfs" && job.isEnabled && !job.isBeingRemoved && !job.awaitsReversal,
  );
  if (!jobs.some((job) => guests.some(({ id }) => id === job.guest))) return [];
  const states = parseReplicationState((await cluster.here.text(REPLICATION_STATE)) ?? "");
  const known = await readKept(cluster);
  const runs = jobs.flatMap((job): Run[] => {
    const guest = guests.find(({ id }) => id === job.guest);
    if (!guest) return [];
    const state = states.find((one) => one.guest === job.guest && one.target === job.target);
    const volumes = guest.datasets.filter(({ name }) => replicatedVolumes(guest).includes(name));
    if (isUnderWay(job, state, volumes)) return [];
    const needs = volumes.map((volume) => {
      const base = volume.snapshots.findLast(({ name }) => name.startsWith(jobPrefix(job.id)));
      return { dataset: volume.name, bytes: writtenSince(volume, base) };
    });
    return [{ job, guest, state, kept: inForce(known.get(guest.id)), volumes, needs }];
  });
  const judged: Run[] = [];
  for (const [target, own] of Map.groupBy(runs, ({ job }) => job.target))
    judged.push(...(await judgeTarget(cluster, target, own, claim)));
  return judged;
}

/** The target has a part of such a run already, which would count twice. */
function isUnderWay(job: ReplicationJob, state: JobState | undefined, volumes: readonly Dataset[]): boolean {
  const { last_try: tried = 0, last_sync: synced = 0 } = state ?? {};
  const taken = jobSnapshot(job.id, tried);
  return tried > synced && volumes.some(({ snapshots }) => snapshots.some(({ name }) => name === taken));
}

function hasLostBase({ job, state, volumes }: Run): boolean {
  if (!state || !mayLackBase(state)) return false;
  const base = jobSnapshot(job.id, state.last_sync);
  return volumes.some(({ snapshots }) => snapshots.every(({ name }) => name !== base));
}

function lacksKept({ kept, volumes }: Run): boolean {
  return kept?.isGivenUp === true && !hasPoint(volumes, kept.point);
}

async function judgeTarget(cluster: Cluster, target: string, runs: readonly Run[], claim: Claimant) {
  const [names, bytes] = [needsOf(runs).map(({ dataset }) => dataset), bytesOf(needsOf(runs))];
  const isWaiting = runs.some((run) => isPostponed(run.state) || lacksKept(run));
  const location = await readEntry(cluster.here, target);
  const isWatched = location !== undefined && !(await isMoveAnnounced(cluster.here, location));
  if (isWatched && (isWaiting || bytes > 0 || location.seen || !(await cluster.isOnline(target)))) {
    const node = await onlineNode(cluster, target);
    // Nobody knows where it returns, and Proxmox would send to it before the timer has looked.
    if (!node) return (await judgeUnseen(cluster, runs)).map((run): Run => ({ waitsFor: "unseen", ...run }));
    if (await findMove(cluster.here, node)) return runs.map((run): Run => ({ ...run, waitsFor: "moved" }));
  }
  if (!isWaiting && bytes < NEGLIGIBLE_BYTES) return runs;
  const { found } = await readNodes(cluster, await cluster.config(), [target], async (host) => {
    const read = () => readPoolsOf(host, names.map(dirname));
    const pools = [...(await read()).values()];
    const isAmple = !isWaiting && !pools.some((pool) => shortageOf(pool, { purpose: "unusual sync", bytes }));
    return { read, pools, replicas: isAmple ? undefined : await readSelected(host, names) };
  });
  const there = found.get(target);
  if (!there) return judgeUnseen(cluster, runs);
  if (!there.replicas) return runs;
  const { replicas, pools, read } = there;
  const measured = runs.map((run) => ({ ...run, needs: run.volumes.map((one) => needOf(one, replicas)) }));
  const judged = await judgeRoom(measured, { node: target, replicas, pools }, claim);
  return inTurn(judged, [...(await read()).values()]);
}

/** Proxmox would retry within a minute of the target's return. A job may fail once, so that this is reported. */
async function judgeUnseen({ here }: Cluster, runs: readonly Run[]): Promise<Run[]> {
  const needs = needsOf(runs);
  const pools = await readPoolsOf(
    here,
    needs.map(({ dataset }) => dirname(dataset)),
  );
  const isMuch = [...pools.values()].some((pool) => isLarge({ bytes: bytesOf(needs) }, pool));
  // Proxmox tries no job without quorum.
  const isUntried = await lacksQuorum(here);
  return runs.map((run) => {
    if (hasLostBase(run)) return { ...run, waitsFor: "no base" };
    if (lacksKept(run) && !isForced(run)) return { ...run, waitsFor: "last copy" };
    const waits = isPostponed(run.state) || (isMuch && (isUntried || run.state?.fail_count));
    return waits ? { ...run, waitsFor: "unseen" } : run;
  });
}

/** A run first rolls the replica back to the base. One without a base fails before it sends anything. */
function needOf(volume: Dataset, replicas: Datasets): SpaceNeed {
  const replica = replicas.get(volume.name);
  const hasBase = !replica || commonSnapshot(volume, replica) !== undefined;
  const bytes = hasBase ? Math.max(0, unsentBytes(volume, replica) - unsentBytes(replica, volume)) : 0;
  return { dataset: volume.name, bytes };
}

/** The owner, a command or the last look has asked for this run. */
function isForced({ state }: Run): boolean {
  return state?.last_try !== undefined && state.last_try <= 1;
}

interface Target {
  readonly node: string;
  readonly replicas: Datasets;
  readonly pools: readonly PoolSpace[];
}

async function judgeRoom(runs: readonly Run[], target: Target, claim: Claimant): Promise<Run[]> {
  const judged: Run[] = [];
  const isDisputed = ({ kind, guest }: HeldPoint) =>
    kind !== "point" && judged.some((run) => run.waitsFor === "unusual" && run.job.guest === guest);
  const lackOf = async (purpose: Purpose, some: readonly Run[], spare = isDisputed) => {
    const incoming = some.map(({ job }) => job.guest);
    const guest = some.length === 1 ? incoming[0] : undefined;
    const short = await claim({ node: target.node, purpose, needs: needsOf(some), guest, incoming, spare });
    return short.find(({ decision }) => decision.verdict === "wait")?.pool;
  };
  const ordinary: Run[] = [];
  for (const run of runs) {
    const replicas = run.volumes.flatMap(({ name }) => target.replicas.get(name) ?? []);
    const isUnrelated = (replica: Dataset) => !run.volumes.some((one) => commonSnapshot(one, replica));
    if (hasLostBase(run) && replicas.some(isUnrelated)) judged.push({ ...run, waitsFor: "no base" });
    else if (lacksKept(run) && hasPoint(replicas, run.kept?.point))
      judged.push(isForced(run) ? run : { ...run, waitsFor: "last copy" });
    else if (isUnusual(run, target)) {
      const pool = await lackOf("unusual sync", [run]);
      judged.push(pool && !isForced(run) ? { ...run, waitsFor: "unusual", pool } : run);
    } else ordinary.push(run);
  }
  // The runs follow each other, so their sum is no reason to delete a kept point.
  if (!(await lackOf("sync", ordinary, ({ kind }) => kind !== "point"))) return [...judged, ...ordinary];
  for (const run of ordinary) {
    // While a job waits, its base grows in the guest's own pool. So it waits only for what would stop a command, too.
    const lastResort = addsNothing(run, target) ? "rescue" : "command";
    const pool = (await lackOf("sync", [run])) && (await lackOf(lastResort, [run]));
    judged.push(pool && !isForced(run) ? { ...run, waitsFor: "room", pool } : run);
  }
  return judged;
}

function isUnusual({ kept, guest, state }: Run, { pools }: Target): boolean {
  if (!kept) return false;
  const isSent = 1000 * (state?.last_sync ?? 0) > kept.noticedMs + DAY_MS;
  if (isSent && isMeasuredAgain(guest, kept)) return false;
  return pools.some((pool) => isLarge({ bytes: atMostSince(guest, kept.point) }, pool));
}

/** A guest that has not grown keeps its replica, even if another has filled the target. */
function addsNothing({ volumes, needs }: Run, { replicas, pools }: Target): boolean {
  const sizeOf = (one: Dataset | undefined) => (one?.used ?? 0) - (one?.reserved ?? 0);
  const hasGrown = volumes.some(
    (one) => sizeOf(one) - one.written > sizeOf(replicas.get(one.name)) + NEGLIGIBLE_BYTES,
  );
  return !hasGrown && !pools.some((pool) => isLarge({ bytes: bytesOf(needs) }, pool));
}

/** Each of these runs fits by itself. Those that have waited go first, so that none waits for ever. */
function inTurn(runs: readonly Run[], pools: readonly PoolSpace[]): Run[] {
  const rank = (run: Run) => (isForced(run) ? 0 : isPostponed(run.state) ? 1 : 2);
  const admitted: Run[] = [];
  return runs
    .toSorted((a, b) => rank(a) - rank(b))
    .map((run) => {
      if (run.waitsFor || bytesOf(run.needs) < NEGLIGIBLE_BYTES) return run;
      const overfills = (pool: PoolSpace) => {
        const needs = needsOf([...admitted, run]).filter(({ dataset }) =>
          dataset.startsWith(`${pool.name}/`),
        );
        const purpose = isLarge({ bytes: bytesOf(needs) }, pool) ? "command" : "rescue";
        return shortageOf(pool, { purpose, bytes: bytesOf(needs) });
      };
      if (admitted.length > 0 && !isForced(run) && pools.some(overfills))
        return { ...run, waitsFor: "queued" };
      admitted.push(run);
      return run;
    });
}
