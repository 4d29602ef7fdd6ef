/**
 * Watches the thin pools that have volumes of ours. A snapshot makes every overwrite take new space, and a full pool stops
 * all of its guests. The two rounds run independently, so that a slow repair does not delay a deletion. Both ask only the
 * kernel, and list the volumes only when something has changed.
 */

import type { Cluster } from "../../../cluster/cluster.ts";
import { reasonOf } from "../../../errors.ts";
import { clock } from "../../../host/clock.ts";
import { usableState } from "../../../host/state-file.ts";
import { because } from "../../../host/unattended.ts";
import { decideSpace, shortageOf } from "../../../space/decide.ts";
import { LIMITS } from "../../../space/limits.ts";
import { replaceState } from "../../../state/records/access.ts";
import { type PoolWatch, THIN_POOLS_STATE, type WatchedPool } from "../../../state/records/thin-pools.ts";
import { COUNT_LIMITS, countFrom } from "../../../storage-tools/lvm/counters.ts";
import { poolTroubles, repairAdvice, repairPool } from "../../../storage-tools/lvm/health.ts";
import { findLv, type Lv, listThin, lvPath, type ThinListing } from "../../../storage-tools/lvm/list.ts";
import {
  endReservation,
  fullness,
  hasSuspendedDevice,
  type PoolStatus,
  readPoolStatus,
} from "../../../storage-tools/lvm/status.ts";
import { thinObstacles } from "../../../storage-tools/lvm/support.ts";
import { readThresholds, type Threshold } from "../../../storage-tools/lvm/thresholds.ts";
import { union } from "../../replicas.ts";
import { claimedByCommands } from "../claims.ts";
import { growingIn, isIn, pointsIn, type ThinHolding, transfersIn } from "../holdings.ts";
import {
  hasRunningGuest,
  isOurs,
  poolOfStatus,
  poolPath,
  removeNow,
  reproducibleIn,
  supersededOn,
} from "./give-up.ts";
import { HistoryKeeper } from "./history.ts";

/** The pause between two checks is too short for a guest that writes this fast to fill the pool. */
const FASTEST_BYTES_PER_MS = 2e6;
const [SHORTEST_MS, LONGEST_MS] = [2_000, 60_000];
/** Deleting takes time, so it begins early if the pool would be full within this time. */
const LEAD_MS = 30_000;
/** The counters are read again after this many transactions. */
const RECOUNTED = 1_000;
/** The owner's settings are read again after this time. */
const SETTINGS_MS = 10 * 60_000;
const REPORTED_MS = 86_400_000;
/** A healthy sync of a large disk keeps its reservation for minutes. */
const LASTING_MS = { suspended: 50_000, blocked: 50_000, reserved: 30 * 60_000 };

export class PoolWatcher {
  private readonly samples = new Map<
    string,
    { readonly atMs: number; readonly share: number; readonly isFast: boolean }
  >();
  /** The pools that have nothing more to give, for as long as their volumes stay the same. */
  private readonly exhausted = new Map<
    string,
    { readonly untilMs: number; readonly transactionId: string }
  >();
  private readonly givenUp = new Map<string, string[]>();
  private readonly repaired = new Set<string>();
  /** The transaction at which each pool's counters were last read. */
  private readonly counted = new Map<string, number>();
  private troubledSinceMs = new Map<string, number>();
  private kernel: readonly PoolWatch["kernel"][] | undefined;
  private kernelReadMs = 0;
  private listed: { readonly key: string; readonly listing: ThinListing } | undefined;
  private thresholds:
    | { readonly key: string; readonly atMs: number; readonly byPool: ReadonlyMap<string, Threshold> }
    | undefined;

  private readonly history: HistoryKeeper;

  constructor(private readonly cluster: Cluster) {
    this.history = new HistoryKeeper(cluster.here, (pool, what) => this.noteLoss(pool, what));
  }

  /** It is also true while that is unknown. */
  get hasVolumes(): boolean {
    return this.listed?.listing.lvs.some(isOurs) ?? true;
  }

  /** Returns the pause until the next round. */
  async checkSpace(): Promise<number> {
    const pauses = [LONGEST_MS];
    for (const pool of await readPoolStatus(this.cluster.here)) {
      const [id, share, atMs] = [lvPath(pool), fullness(pool), clock.monotonic()];
      const last = this.samples.get(id);
      const racesBy = (grown: number) =>
        last !== undefined && share + (grown * LEAD_MS) / (atMs - last.atMs) >= 1;
      const grown = share - (last?.share ?? share);
      // A failback may fill the pool quickly and beyond the level of syncs, but stops at a limit of its own.
      const isFast =
        racesBy(grown) &&
        racesBy(grown - (await claimedByCommands(this.cluster.here, pool)) / pool.sizeBytes);
      this.samples.set(id, { atMs, share, isFast });
      // A transfer that has just ended has no claim any more, so the growth has to go on.
      const isRacing = isFast && last?.isFast === true;
      const isShort = shortageOf(poolOfStatus(pool), { purpose: isRacing ? "guests" : "emergency" });
      const spent = this.exhausted.get(id);
      if (pool.isDamaged || (spent?.transactionId === pool.transactionId && atMs < spent.untilMs)) continue;
      if (isShort) await this.makeRoom(pool, isRacing);
      pauses.push(((LIMITS.guests - share) * pool.sizeBytes) / FASTEST_BYTES_PER_MS);
    }
    return Math.max(SHORTEST_MS, Math.min(...pauses));
  }

  private async makeRoom(pool: PoolStatus, isRacing: boolean): Promise<void> {
    const { here } = this.cluster;
    const id = lvPath(pool);
    const { lvs } = await listThin(here);
    const inPool = lvs.filter((lv) => poolPath(lv) === id);
    if (pool.isReserved && inPool.some(isOurs)) await this.repair(pool);
    const isInTheWay = inPool.some(isOurs) && hasRunningGuest(pool, lvs);
    const growing = growingIn(here.name, lvs);
    const copies = (isInTheWay ? pointsIn(lvs) : []).filter(
      (one) => !growing.some(({ lvs }) => lvs[0] === one.lvs[0]),
    );
    if (!(await this.giveUp(pool, [...transfersIn(lvs), ...growing, ...copies], isRacing))) return;
    const superseded = isInTheWay ? await supersededOn(this.cluster).catch(() => []) : [];
    if (!(await this.giveUp(pool, superseded, isRacing))) return;
    const left = isInTheWay ? (await listThin(here)).lvs : [];
    const replicas = isInTheWay ? await reproducibleIn(this.cluster, left).catch(() => []) : [];
    if (!(await this.giveUp(pool, replicas, isRacing))) return;
    // A guest may start, a hold may end, or another node may return.
    const untilMs = inPool.some(isOurs) ? clock.monotonic() + LONGEST_MS : Infinity;
    this.exhausted.set(id, { untilMs, transactionId: pool.transactionId });
  }

  /** Deletes one after the other until the pool has room again. Returns true if it has run out of them. */
  private async giveUp(pool: PoolStatus, all: readonly ThinHolding[], isRacing: boolean): Promise<boolean> {
    const { here } = this.cluster;
    const id = lvPath(pool);
    const holdings = this.history.withKnownSizes(id, all).filter((one) => isIn(pool, one));
    // The sizes are old, so they give only the order.
    const claim = { purpose: "emergency", bytes: Infinity } as const;
    const decision = decideSpace(poolOfStatus(pool), claim, holdings, clock.now());
    // What is dearer than a point goes only as far as it must.
    const isShort = (now: PoolStatus, kind: ThinHolding["kind"]) => {
      const isCheap = kind === "transfer" || kind === "point" || (isRacing && kind !== "replica");
      return shortageOf(poolOfStatus(now), { purpose: isCheap ? "guests" : "emergency" }) !== undefined;
    };
    let hasFailed = false;
    for (const { kind, what, lvs } of decision.verdict === "free" ? decision.first : []) {
      let now = findLv(await readPoolStatus(here), pool);
      if (now?.isReserved && isShort(now, kind)) {
        await endReservation(here, pool);
        now = findLv(await readPoolStatus(here), pool);
      }
      // During a reservation nothing would be freed, so everything would be deleted needlessly.
      if (!now || now.isReserved || !isShort(now, kind)) return false;
      try {
        await because(`the thin pool ${id} is almost full`, () => removeNow(here, lvs));
        this.noteLoss(id, what);
      } catch (error) {
        console.error(`Could not delete ${what}: ${reasonOf(error)}`);
        hasFailed = true;
      }
    }
    const now = findLv(await readPoolStatus(here), pool);
    return !hasFailed && now !== undefined && isShort(now, "base");
  }

  private noteLoss(pool: string, what: string): void {
    this.givenUp.set(pool, union(this.givenUp.get(pool) ?? [], [what]));
  }

  /** Repairs what an interrupted command has left, and records the pools for the health checks. Returns the next pause. */
  async checkHealth(): Promise<number> {
    const { here } = this.cluster;
    const stored = usableState(THIN_POOLS_STATE, await here.text(THIN_POOLS_STATE.path));
    const before = stored?.thinPools ?? [];
    // The advice depends on the owner's pins, whereas a safe kernel stays until the next boot.
    if (!this.kernel || (this.kernel.length > 0 && clock.monotonic() - this.kernelReadMs >= SETTINGS_MS)) {
      this.kernel = await thinObstacles(here).catch(() => this.kernel);
      this.kernelReadMs = clock.monotonic();
    }
    const next = await this.readPools(before).then(
      (thinPools) => ({ thinPools, kernel: thinPools.length > 0 ? this.kernel?.[0] : undefined }),
      (error: unknown) => ({ thinPools: before, error: reasonOf(error) }),
    );
    const record = THIN_POOLS_STATE.schema.parse(next);
    if (!Bun.deepEquals(record, stored)) await replaceState(here, THIN_POOLS_STATE, record);
    return LONGEST_MS;
  }

  private async readPools(before: readonly WatchedPool[]): Promise<WatchedPool[]> {
    const { here } = this.cluster;
    const [all, isSuspended] = await Promise.all([readPoolStatus(here), hasSuspendedDevice(here)]);
    const key = all.map((pool) => `${lvPath(pool)} ${pool.transactionId}`).join();
    if (this.listed?.key !== key || isSuspended || this.troubledSinceMs.size > 0)
      this.listed = { key, listing: await listThin(here) };
    const { listing } = this.listed;
    const sinceMs = new Map<string, number>();
    const pools: WatchedPool[] = [];
    for (const status of all) {
      const id = lvPath(status);
      const [pool, known] = [findLv(listing.pools, status), before.find((one) => one.id === id)];
      const troubles = pool ? poolTroubles(pool, listing, status.line) : [];
      // The very first snapshot may have been interrupted, and a repair leaves the work of other programs alone.
      if (!status.isDamaged && (troubles.length > 0 || !this.repaired.has(id))) await this.repair(status);
      const faults = troubles.flatMap(({ kind, what, fix }) => {
        // A pool that has moved on is not stuck, however often it is seen in the middle of a command.
        const seen = kind === "blocked" ? `${what} ${status.transactionId}` : what;
        const firstMs = this.troubledSinceMs.get(seen) ?? clock.monotonic();
        sinceMs.set(seen, firstMs);
        return clock.monotonic() - firstMs >= LASTING_MS[kind] ? { id: kind, what, fix } : [];
      });
      const isUsed = (lv: Lv) => isOurs(lv) && poolPath(lv) === id;
      if (!known && faults.length === 0 && !this.givenUp.has(id) && !listing.lvs.some(isUsed)) continue;
      const threshold = (await this.readThresholds(key)).get(id);
      const room = pool && (await this.history.trim(status, pool, listing.lvs, threshold).catch(logged));
      const { used } = room === undefined ? status : (findLv(await readPoolStatus(here), status) ?? status);
      const dataPercent = used && Math.floor(100 * used.data);
      pools.push({
        id,
        dataPercent,
        metadataPercent: used && Math.floor(100 * used.metadata),
        historyPercent: room && Math.max(0, (dataPercent ?? 0) - Math.floor(100 * (1 - room))),
        threshold,
        snapshotCount: await this.countOf(status, known?.snapshotCount),
        faults: status.isDamaged ? [damaged(status)] : faults,
        givenUp: this.takeGivenUp(id, known?.givenUp),
      });
    }
    this.troubledSinceMs = sinceMs;
    return pools;
  }

  /** Asking LVM can wake disks, so a node without a threshold asks only after its volumes have changed. */
  private async readThresholds(key: string): Promise<ReadonlyMap<string, Threshold>> {
    const last = this.thresholds;
    const atMs = clock.monotonic();
    if (last && (atMs - last.atMs < SETTINGS_MS || (last.key === key && last.byPool.size === 0)))
      return last.byPool;
    const byPool = (await readThresholds(this.cluster.here).catch(logged)) ?? last?.byPool ?? new Map();
    this.thresholds = { key, atMs, byPool };
    return byPool;
  }

  private async countOf(pool: PoolStatus, known: number | undefined): Promise<number | undefined> {
    const [id, transactionId] = [lvPath(pool), Number(pool.transactionId)];
    if (pool.isDamaged || Math.abs(transactionId - (this.counted.get(id) ?? -Infinity)) < RECOUNTED)
      return known;
    const count = await countFrom(this.cluster.here, { ...pool, transactionId }, COUNT_LIMITS.advice);
    this.counted.set(id, transactionId);
    return count;
  }

  private takeGivenUp(id: string, known: WatchedPool["givenUp"]): WatchedPool["givenUp"] {
    const what = this.givenUp.get(id);
    this.givenUp.delete(id);
    if (what) return { atMs: clock.now(), what: union(known?.what ?? [], what) };
    return known && Math.abs(clock.now() - known.atMs) < REPORTED_MS ? known : undefined;
  }

  private async repair(pool: PoolStatus): Promise<void> {
    try {
      for (const line of await repairPool(this.cluster.here, pool)) console.log(line);
      this.repaired.add(lvPath(pool));
    } catch (error) {
      console.error(reasonOf(error));
    }
  }
}

/** A pool whose points cannot be measured is still watched, and is reported with all that it holds. */
function logged(error: unknown): undefined {
  console.error(reasonOf(error));
}

function damaged(pool: PoolStatus): WatchedPool["faults"][number] {
  const what = `the thin pool ${lvPath(pool)} has failed, is read-only or needs a check`;
  return {
    id: "failed",
    what,
    fix: `${repairAdvice(pool, pool.used?.metadata)}. To start its guests from their replicas, see: tailmox help failures`,
  };
}
