/**
 * Whose data crosses a node's uplink now, and how fast. Each transfer asks this with the same tickets (board.ts), so
 * their answers agree without a process that is in charge. docs/dev/decisions.md#one-admission-for-transfers has the reasons.
 */

import { TRANSFER_KINDS, type TransferKind } from "../../state/records/tickets.ts";

/** What a transfer asks of its sender's uplink. */
export interface Demand {
  readonly id: string;
  readonly guest: string;
  readonly to: string;
  readonly kind: TransferKind;
  readonly leftBytes: number;
  /** The rate limit of the guest's job. */
  readonly ownMbit?: number | undefined;
  /**
   * The rate that is enough for a transfer that has lately left much of its share unused, as while it compares checksums.
   */
  readonly needsMbit?: number | undefined;
}

export interface Link {
  /** The node's limit at this time of day. */
  readonly limitMbit: number | undefined;
  /** The rate of the job that Proxmox is running, or 0. */
  readonly proxmoxMbit: number;
  /** What the link to the transfer's target can carry, if that is known. */
  readonly linkMbit: number | undefined;
}

/** The upload of a modest home connection. */
export const ASSUMED_MBIT = 10;
/** A transfer that would take no longer than this on its own is small. */
export const SMALL_MS = 15_000;
/** Two transfers are alike if the bytes that they have left differ by at most this factor. */
const ALIKE = 4;

/**
 * Whether a transfer may begin. It waits only for a transfer of the same kind to the same node that is alike in size,
 * so the wait is short compared with its own duration. Restore points wait for each other whatever their sizes. That
 * bounds the number of streams without ever having to break one off.
 */
export function hasSlot(own: Demand, others: readonly Demand[], link: Link): boolean {
  if (own.kind === "command" || isSmall(own, link)) return true;
  return !others.some((one) => {
    if (one.guest === own.guest || one.to !== own.to || one.kind !== own.kind) return false;
    if (isSmall(one, link)) return false;
    // Waiting for a transfer with a lower rate limit would leave a part of the link unused.
    if ((one.ownMbit ?? Infinity) < (own.ownMbit ?? Infinity)) return false;
    const ratio = one.leftBytes / own.leftBytes;
    return own.kind === "history" || (ratio <= ALIKE && ratio >= 1 / ALIKE);
  });
}

function isSmall({ leftBytes, ownMbit }: Demand, { limitMbit, linkMbit }: Link): boolean {
  const mbit = lowestOf([limitMbit, linkMbit, ownMbit]) ?? ASSUMED_MBIT;
  return leftBytes <= 125 * mbit * SMALL_MS;
}

/** Each transfer gets this many times the rate of the next in `byOrder`. Restore points get only LEAST_WEIGHT. */
const STEP = 4;
/** No stream is paused, because its receiver would take that for a dead link. */
const LEAST_WEIGHT = 1 / 64;
/** tailmox's own transfers keep this share of the limit while Proxmox runs a job. */
const BESIDE_PROXMOX = 0.1;

/** The rate at which a transfer may send, or undefined for as fast as it can. */
export function rateOf(own: Demand, others: readonly Demand[], link: Link): number | undefined {
  const total = totalOf([own, ...others], link);
  if (total !== undefined) return shareOf(own, others, total);
  // Without a limit, the first transfer in `byOrder` is never slowed down. Later transfers to the same node keep to
  // their share of the link, which leaves it the rest.
  const rivals = others.filter(({ to }) => to === own.to);
  if (link.linkMbit === undefined || rivals.every((one) => byOrder(own, one) < 0)) return own.ownMbit;
  return shareOf(own, rivals, link.linkMbit);
}

/**
 * The rate that all of a node's transfers share. If the node has no limit but every job has one, that is the highest of
 * the jobs' limits. Without traffic shaping, those are what leaves room for corosync, so they must not add up.
 */
function totalOf(all: readonly Demand[], { limitMbit, proxmoxMbit }: Link): number | undefined {
  if (limitMbit !== undefined) return Math.max(limitMbit - proxmoxMbit, BESIDE_PROXMOX * limitMbit);
  const highest = Math.max(...all.map(({ ownMbit = Infinity }) => ownMbit));
  return highest === Infinity ? undefined : highest;
}

/** Divides the total by weight. What one transfer cannot use goes to the others. */
function shareOf(own: Demand, others: readonly Demand[], totalMbit: number): number {
  const all = [own, ...others].sort(byOrder).map((demand, index) => ({
    demand,
    weight: Math.max(LEAST_WEIGHT, demand.kind === "history" ? 0 : STEP ** -index),
    mostMbit: lowestOf([demand.ownMbit, others.length > 0 ? demand.needsMbit : undefined]) ?? totalMbit,
  }));
  let [leftMbit, weights] = [totalMbit, all.reduce((sum, { weight }) => sum + weight, 0)];
  for (const { demand, weight, mostMbit } of all.sort(
    (a, b) => a.mostMbit / a.weight - b.mostMbit / b.weight,
  )) {
    const mbit = Math.min(mostMbit, (leftMbit * weight) / weights);
    if (demand === own) return mbit;
    [leftMbit, weights] = [leftMbit - mbit, weights - weight];
  }
  return leftMbit;
}

/** Orders transfers by kind, and within a kind by the fewest bytes left. */
function byOrder(a: Demand, b: Demand): number {
  const rank = ({ kind }: Demand) => TRANSFER_KINDS.indexOf(kind);
  return rank(a) - rank(b) || a.leftBytes - b.leftBytes || (a.id < b.id ? -1 : 1);
}

function lowestOf(rates: readonly (number | undefined)[]): number | undefined {
  const known = rates.filter((one) => one !== undefined);
  return known.length > 0 ? Math.min(...known) : undefined;
}

/** A transfer that takes less than this share of a pool neither claims space nor heeds claims. The limits have that margin. */
const NEGLIGIBLE_SHARE = 0.002;

export function isNegligible(bytes: number, poolBytes: number): boolean {
  return bytes <= NEGLIGIBLE_SHARE * poolBytes;
}

/**
 * The transfers whose claims `own` has to respect. A restore point respects all claims on its target, whereas its own
 * claim counts only for other restore points.
 */
export function spaceRivals<T extends Demand>(own: Demand, others: readonly T[]): T[] {
  return others.filter(
    ({ guest, to, kind }) =>
      guest !== own.guest && to === own.to && (kind !== "history" || own.kind === kind),
  );
}
