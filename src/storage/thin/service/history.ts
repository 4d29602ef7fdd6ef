/** Lets the restore points in a pool give way while there is still time to measure them. watch.ts handles an emergency. */

import { clock } from "../../../host/clock.ts";
import type { Host } from "../../../host/host.ts";
import { because, routinely } from "../../../host/unattended.ts";
import { decideSpace, type Pool, shortageOf, without } from "../../../space/decide.ts";
import { roomBefore } from "../../../space/limits.ts";
import { type Lv, lvPath, type ThinPool } from "../../../storage-tools/lvm/list.ts";
import type { PoolStatus } from "../../../storage-tools/lvm/status.ts";
import type { Threshold } from "../../../storage-tools/lvm/thresholds.ts";
import {
  asPool,
  growingIn,
  isIn,
  measureHoldings,
  pointsIn,
  type ThinHolding,
  transfersIn,
} from "../holdings.ts";
import { deleteLvs } from "../store.ts";
import { hasRunningGuest, poolOfStatus } from "./give-up.ts";

/** Measuring reads all of a pool's metadata, so it is repeated only when the fill has changed by this share, or after this time. */
const [NOTABLE_SHARE, STALE_MS] = [0.005, 6 * 3_600_000];

const PROXMOX = ["proxmox"] as const;

interface Measurement {
  readonly atMs: number;
  readonly freeBytes: number;
  /** What the points and the unfinished transfers cost. */
  readonly historyBytes: number;
  readonly holdings: readonly ThinHolding[];
}

export class HistoryKeeper {
  private readonly measured = new Map<string, Measurement>();

  /** `onLoss` is told about the deletions that the owner has to learn of. */
  constructor(
    private readonly here: Host,
    private readonly onLoss: (pool: string, what: string) => void,
  ) {}

  /** The holdings with the sizes that were last measured, for a decision that cannot wait. */
  withKnownSizes(pool: string, holdings: readonly ThinHolding[]): ThinHolding[] {
    const known = this.measured.get(pool)?.holdings ?? [];
    return holdings.map((one) => {
      const { bytes, guestBytes } = known.find(({ lvs }) => lvs[0]?.uuid === one.lvs[0]?.uuid) ?? {};
      return { ...one, bytes, guestBytes };
    });
  }

  /** Returns the share of the pool that is free or can be freed, if that has had to be measured. `lvs` may be a minute old. */
  async trim(
    status: PoolStatus,
    listed: ThinPool,
    lvs: readonly Lv[],
    threshold: Threshold | undefined,
  ): Promise<number | undefined> {
    const id = lvPath(status);
    const pool: Pool = {
      ...asPool(listed, lvs),
      ...poolOfStatus(status),
      threshold: threshold && threshold.percent / 100,
    };
    const shortage = shortageOf(pool, { purpose: "history" });
    const isHigh = roomBefore(pool, "alert") <= 0 || shortage?.isOfThreshold === true;
    if (!isHigh) this.measured.delete(id);
    // During a reservation nothing would be freed.
    if (status.isDamaged || status.isReserved || (!isHigh && !shortage)) return this.roomShare(id, pool);
    const points = pointsIn(lvs).filter((one) =>
      shortage?.of === "list" ? one.lvs[0]?.vg === status.vg : isIn(status, one),
    );
    const purposes = hasRunningGuest(status, lvs) ? (["guests", "history"] as const) : (["history"] as const);
    const blocking = shortageOf(pool, { purpose: "proxmox" });
    // Whether the points would free enough data for Proxmox stays as it was measured until the fill changes.
    const hasWork = [
      ...purposes,
      ...(blocking?.isOfThreshold && blocking.of === "metadata" ? PROXMOX : []),
    ].some((purpose) => decideSpace(pool, { purpose }, points, clock.now()).verdict === "free");
    const last = this.measured.get(id);
    const isStale =
      !last ||
      clock.monotonic() - last.atMs >= STALE_MS ||
      Math.abs(last.freeBytes - pool.freeBytes) >= NOTABLE_SHARE * pool.totalBytes;
    if (!hasWork && !isStale) return this.roomShare(id, pool);
    const bases = growingIn(this.here.name, lvs).filter(({ kind }) => kind === "base");
    const all = [...transfersIn(lvs), ...points, ...bases].filter(
      (one) => isIn(status, one) || points.includes(one),
    );
    let holdings = await measureHoldings(this.here, status, { lvs }, all);
    let now = pool;
    for (const purpose of [...purposes, ...(blocking?.isOfThreshold ? PROXMOX : [])]) {
      // Trimming a little further saves the next measurement.
      const bytes = purpose === "history" && shortage?.of === "data" ? NOTABLE_SHARE * pool.totalBytes : 0;
      const decision = decideSpace(now, { purpose, bytes }, holdings, clock.now());
      if (decision.verdict !== "free") continue;
      // What a deletion frees of the metadata shows only in the next round.
      for (const one of decision.first.slice(0, decision.shortage.of === "metadata" ? 1 : undefined)) {
        await this.remove(id, one, purpose !== "history");
        holdings = holdings.filter((other) => other !== one);
        now = without(now, [one]);
      }
    }
    const historyBytes = holdings.reduce(
      (sum, { kind, bytes = 0 }) => sum + (kind === "base" ? 0 : bytes),
      0,
    );
    this.measured.set(id, { atMs: clock.monotonic(), freeBytes: now.freeBytes, historyBytes, holdings });
    return this.roomShare(id, pool);
  }

  private roomShare(id: string, { totalBytes }: Pool): number | undefined {
    const last = this.measured.get(id);
    return last && (last.freeBytes + last.historyBytes) / totalBytes;
  }

  private async remove(pool: string, { what, lvs }: ThinHolding, isLoss: boolean): Promise<void> {
    if (!isLoss)
      return routinely(`the thin pool ${pool} has no room for more history`, () => deleteLvs(this.here, lvs));
    await because(`the thin pool ${pool} is almost full`, () => deleteLvs(this.here, lvs));
    this.onLoss(pool, what);
  }
}
