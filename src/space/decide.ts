/**
 * Whether there is room in a pool, and what gives way. The order of claims is the owner's guests, saved data, a current
 * replica, and then history. The drivers only measure, list and delete. docs/dev/decisions.md#space has the reasons.
 */

import { type Capacity, type Level, LIMITS, LIST_LIMITS, roomBefore, THRESHOLD_MARGINS } from "./limits.ts";

export interface Pool extends Capacity {
  /** The used share of as much of a thin pool's metadata as LVM lets new volumes use. */
  readonly metadata?: number | undefined;
  /** The share of the data or the metadata beyond which the owner's settings make LVM refuse Proxmox a new volume. */
  readonly threshold?: number | undefined;
  /** The used share of LVM's list of volumes, and the share that one volume takes. */
  readonly list?: { readonly used: number; readonly perVolume: number } | undefined;
}

/** Something of tailmox that could give way. Saved data never does, so it is none of these. */
export interface Holding {
  /**
   * - "transfer": an unfinished copy.
   * - "point": a restore point, or an archive that is not its guest's newest.
   * - "kept": the point from before an unusual change (churn.ts).
   * - "disputed": a kept point for whose sake the guest's syncs are waiting.
   * - "base": the snapshot on a guest's own node on which its next sync builds.
   * - "replica": a replica whose guest's node has the same data.
   */
  readonly kind: "transfer" | "point" | "kept" | "disputed" | "base" | "replica";
  readonly guest: string;
  readonly timeMs: number;
  /** What deleting it frees once those before it in `inGuestOrder` are gone. Without it, the pool has to be read after each. */
  readonly bytes?: number | undefined;
  /** How much data the guest has. */
  readonly guestBytes?: number | undefined;
  /** Its entries in LVM's list. */
  readonly volumes?: number | undefined;
}

/** A point is "spare" unless it is one of its guest's newest two. */
type Rank = Exclude<Holding["kind"], "point"> | "spare" | "recent";

interface Rule {
  readonly level: Level;
  readonly list?: number;
  /** How far it stays below the pool's threshold. Other claims pass that, as tailmox's own LVM commands can. */
  readonly margin?: number;
  readonly displaces: readonly Rank[];
  /** The newest points of the claim's own guest count as spare. */
  readonly replacesOwn?: boolean;
}

const POINTS = ["spare", "recent"] as const;

const HISTORY = { level: "history", list: LIST_LIMITS.history, margin: THRESHOLD_MARGINS.history } as const;

const RULES = {
  /** The upkeep of every pool. */
  history: { ...HISTORY, displaces: ["spare"] },
  /** Proxmox's next disk or snapshot. Unlike the upkeep, it takes no points from a pool that stays too full without them. */
  proxmox: { level: "exhausted", margin: THRESHOLD_MARGINS.last, displaces: POINTS },
  /** The upkeep of a pool in which guests run, in two steps. */
  guests: { level: "sync", displaces: POINTS },
  emergency: { level: "guests", displaces: ["transfer", ...POINTS, "kept", "disputed", "base", "replica"] },
  /** A point that the upkeep would delete at once is not worth sending. */
  "old point": { ...HISTORY, displaces: [] },
  "new point": {
    level: "unusual",
    list: LIST_LIMITS.point,
    margin: THRESHOLD_MARGINS.point,
    displaces: ["spare"],
    replacesOwn: true,
  },
  /** A first sync stops early in LVM's list, so that the replicas that exist can go on. */
  replica: { level: "sync", list: LIST_LIMITS.replica, displaces: POINTS },
  /** A new replica that tailmox chooses by itself must not raise an alert, because nobody sees its plan. */
  "automatic replica": { level: "alert", displaces: POINTS },
  /** Neither must a disk that tailmox advises the owner to move. */
  move: { level: "alert", displaces: [] },
  /** A snapshot or a stream that tailmox itself adds on ZFS. It stops where the upkeep would begin to delete replicas. */
  stream: { level: "guests", displaces: [] },
  /** The snapshot of a migration needs no margin, because that may be the way off a node that is full. */
  departure: { level: "full", displaces: [] },
  sync: { level: "sync", list: LIST_LIMITS.sync, displaces: [...POINTS, "kept"] },
  /** The archive of a guest without a replica, at either site, and vzdump's temporary files. */
  backup: { level: "sync", displaces: POINTS },
  /** The upkeep of the archives that a guest has beside its newest one. They must not raise an alert. */
  "older archives": { level: "alert", displaces: POINTS },
  "archives beside guests": { level: "archives", displaces: POINTS },
  /** Ransomware in one guest must cost no guest its last clean version. Its own newest points are not clean. */
  "unusual sync": { level: "unusual", list: LIST_LIMITS.sync, displaces: ["spare"], replacesOwn: true },
  /** A snapshot that lets an older one go. */
  "next base": { level: "exhausted", list: LIST_LIMITS.sync, displaces: POINTS },
  /** A snapshot that the upkeep would delete at once is of no use. */
  "first base": { level: "guests", list: LIST_LIMITS.sync, displaces: POINTS },
  /** The clones of a test failover. */
  test: { level: "sync", displaces: [] },
  /** Data that the owner has asked for, as in a failback, a migration or a restore. */
  command: { level: "command", displaces: [...POINTS, "kept"] },
  /** The same for data that is in the pool already. A margin would only refuse an owner whose guest has filled the pool. */
  rescue: { level: "exhausted", displaces: [...POINTS, "kept"] },
} as const satisfies Record<string, Rule>;

export type Purpose = keyof typeof RULES;

export interface Claim {
  readonly purpose: Purpose;
  /** The guest for which it is made. */
  readonly guest?: string | undefined;
  readonly bytes?: number;
  readonly volumes?: number;
}

export interface Shortage {
  readonly of: "data" | "metadata" | "list";
  readonly level: Level;
  readonly missingBytes: number;
  /** The claim ends at the pool's threshold before it reaches `level`. */
  readonly isOfThreshold?: true;
}

export type Decision<T extends Holding> =
  | { readonly verdict: "go" }
  /** Delete `first` in its order, but only until `shortageOf` finds none. */
  | { readonly verdict: "free"; readonly first: readonly T[]; readonly shortage: Shortage }
  /** Nothing is deleted for a claim that would not fit even then. `shortage` is what would still be missing. */
  | { readonly verdict: "wait"; readonly shortage: Shortage };

const UPKEEP: readonly Purpose[] = [
  "history",
  "guests",
  "emergency",
  "older archives",
  "archives beside guests",
];

export function decideSpace<T extends Holding>(
  pool: Pool,
  claim: Claim,
  holdings: readonly T[] = [],
  nowMs = 0,
): Decision<T> {
  const shortage = shortageOf(pool, claim);
  if (!shortage) return { verdict: "go" };
  const order = orderOf(holdings, claim, shortage, nowMs);
  // What a deletion frees of the metadata cannot be measured.
  const isKnown = shortage.of !== "metadata" && order.every(({ bytes }) => bytes !== undefined);
  const after = (count: number) => shortageOf(without(pool, order.slice(0, count)), claim);
  const count = order.findIndex((_, index) => !after(index + 1)) + 1;
  if (count > 0) return { verdict: "free", first: isKnown ? order.slice(0, count) : order, shortage };
  const left = after(order.length) ?? shortage;
  const isHopeless = !UPKEEP.includes(claim.purpose) && (isKnown || left.of === "list");
  if (order.length === 0 || isHopeless) return { verdict: "wait", shortage: left };
  return { verdict: "free", first: order, shortage };
}

/** What keeps a claim from fitting into the pool as it is. */
export function shortageOf(pool: Pool, { purpose, bytes = 0, volumes = 0 }: Claim): Shortage | undefined {
  const { level, list, margin }: Rule = RULES[purpose];
  const missingBytes = bytes - roomBefore(pool, level);
  if (margin !== undefined && pool.threshold !== undefined) {
    const share = pool.threshold - margin;
    const beyond = bytes - pool.freeBytes + Math.round((1 - share) * pool.totalBytes);
    if (beyond > Math.max(0, missingBytes))
      return { of: "data", level, missingBytes: beyond, isOfThreshold: true };
    if (missingBytes <= 0 && (pool.metadata ?? 0) >= share)
      return { of: "metadata", level, missingBytes: 0, isOfThreshold: true };
  }
  if (missingBytes > 0) return { of: "data", level, missingBytes };
  if ((pool.metadata ?? 0) >= LIMITS[level]) return { of: "metadata", level, missingBytes: 0 };
  const isListed = !pool.list || !list || pool.list.used + volumes * pool.list.perVolume <= list;
  return isListed ? undefined : { of: "list", level, missingBytes: 0 };
}

/** How much a claim may take before anything has to give way. */
export function roomFor(pool: Capacity, purpose: Purpose): number {
  return roomBefore(pool, RULES[purpose].level);
}

/** Whether the decision depends on the pool's threshold, which is not worth reading otherwise. */
export function heedsThreshold(purpose: Purpose): boolean {
  return "margin" in RULES[purpose];
}

/** Whether the claim is for more than history, so that even a guest's newest points give way to it. */
export function outranksHistory(purpose: Purpose): boolean {
  const { displaces }: Rule = RULES[purpose];
  return displaces.includes("recent");
}

/** The level at which a transfer is broken off. Guests write meanwhile, so one that was admitted lower may pass its level. */
export function receiverLevel(purpose: Purpose): Level {
  const { level } = RULES[purpose];
  return LIMITS[level] < LIMITS.sync ? "sync" : level;
}

/**
 * LVM's list in its default size, as shares: the installer's volumes and the head, and one disk of a version on a target
 * (docs/dev/facts/lvm-thin.md#full-pools).
 */
const DEFAULT_LIST = { used: 0.028, perVolume: 775 / (510 * 1024) };

/** How many disks, its own and replicas, a volume group holds before the upkeep deletes one of this many points of each. */
export function disksWithAllPoints(points: number): number {
  const pool = { freeBytes: 1, totalBytes: 1, list: DEFAULT_LIST };
  // Each disk also has the version of its last sync.
  const fits = (disks: number) => !shortageOf(pool, { purpose: "history", volumes: disks * (points + 1) });
  let disks = 0;
  while (fits(disks + 1)) disks++;
  return disks;
}

/** The pool after these have been deleted. */
export function without(pool: Pool, gone: readonly Holding[]): Pool {
  const volumes = gone.reduce((sum, one) => sum + (one.volumes ?? 0), 0);
  return {
    ...pool,
    freeBytes: pool.freeBytes + bytesOf(gone),
    list: pool.list && { ...pool.list, used: pool.list.used - volumes * pool.list.perVolume },
  };
}

function bytesOf(holdings: readonly Holding[]): number {
  return holdings.reduce((sum, { bytes = 0 }) => sum + bytes, 0);
}

const KINDS: readonly Holding["kind"][] = ["transfer", "point", "kept", "disputed", "base", "replica"];

/** The order in which one guest's holdings give way, and in which a driver has to measure them. */
export function inGuestOrder<T extends Holding>(holdings: readonly T[]): T[] {
  return holdings.toSorted((a, b) => KINDS.indexOf(a.kind) - KINDS.indexOf(b.kind) || a.timeMs - b.timeMs);
}

const DAY_MS = 86_400_000;
/** A guest that rewrites this share of itself in a day, such as a camera recorder, has no history worth other guests'. */
export const BUSY_SHARE = 1 / 3;
const RECENT_POINTS = 2;

/** Within a rank, the greatest weight goes first, and then the oldest. */
function orderOf<T extends Holding>(all: readonly T[], claim: Claim, { of }: Shortage, nowMs: number): T[] {
  const { displaces, replacesOwn }: Rule = RULES[claim.purpose];
  const ranked = [...Map.groupBy(inGuestOrder(all), ({ guest }) => guest)].flatMap(([guest, own]) => {
    const points = own.filter(({ kind }) => kind === "point");
    const shareOf = (some: readonly Holding[]) => bytesOf(some) / (own[0]?.guestBytes || Infinity);
    const days = Math.max(0.25, (nowMs - (points[0]?.timeMs ?? 0)) / DAY_MS);
    const isBusy = shareOf(points) / days >= BUSY_SHARE;
    const isSpared = !isBusy && !(replacesOwn && claim.guest === guest);
    return own.map((holding) => {
      const { kind, bytes = 0 } = holding;
      if (kind !== "point")
        return { holding, rank: kind, weight: kind === "base" ? bytes : -shareOf([holding]) };
      // Each guest's history may cost the same share of its size.
      const later = points.slice(points.indexOf(holding));
      const rank = isSpared && later.length <= RECENT_POINTS ? "recent" : "spare";
      return {
        holding,
        rank,
        weight: of === "list" ? later.length : shareOf(later) + 1e6 * Number(isBusy),
      } as const;
    });
  });
  const place = ({ rank }: { readonly rank: Rank }) => displaces.indexOf(rank);
  return ranked
    .filter((one) => place(one) >= 0)
    .sort((a, b) => place(a) - place(b) || b.weight - a.weight || a.holding.timeMs - b.holding.timeMs)
    .map(({ holding }) => holding);
}
