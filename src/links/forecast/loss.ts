import type { Link } from "./matrix.ts";
import { linksOf, type Mesh } from "./mesh.ts";
import type { TotemTimers } from "./timers.ts";

/** This loss is assumed where none was seen (docs/dev/facts/corosync.md#simulation). */
export const UNSEEN_LOSS = 0.0005;
/** Up to this much loss is considered possible on a link whose loss was not measured. */
export const UNMEASURED_LOSS = 0.05;
/** The z-score of a one-sided 95 % confidence bound. */
const Z = 1.645;

/** Selects the loss to assume: the most likely value, or one end of the measurement's confidence interval. */
export type LossView = "likely" | "low" | "high";

/** Returns the loss in one direction, as a fraction. */
export function lossOf(link: Link, view: LossView): number {
  const likely = likelyLoss(link);
  if (view === "likely") return likely;
  const { low, high } = lossBounds(link);
  return view === "low" ? Math.min(low, likely) : Math.max(high, likely);
}

/**
 * Returns the confidence bounds of a link's loss, at 95 % on each side. If none of n pings was lost, the upper bound is
 * 1 - 0.05^(1/n), about 3/n. Otherwise it is Wilson's interval. A loss without a ping count is taken as exact.
 */
export function lossBounds(link: Link): { low: number; high: number } {
  if (link.loss === undefined) return { low: 0, high: UNMEASURED_LOSS };
  if (link.sent === undefined) return { low: link.loss, high: Math.max(link.loss, UNSEEN_LOSS) };
  const n = link.sent;
  if ((link.lost ?? 0) === 0) return { low: 0, high: upperBoundOfNone(n) };
  const share = link.loss;
  const centre = (share + Z ** 2 / (2 * n)) / (1 + Z ** 2 / n);
  const spread = (Z / (1 + Z ** 2 / n)) * Math.sqrt((share * (1 - share)) / n + Z ** 2 / (4 * n ** 2));
  return { low: Math.max(0, centre - spread), high: Math.min(0.999, centre + spread) };
}

/** Returns the highest loss that this many answered pings cannot rule out, at 95 % confidence. */
export function upperBoundOfNone(probes: number): number {
  return 1 - 0.05 ** (1 / probes);
}

/** Returns the lowest ping count of any link, or undefined if a link has none. */
export function fewestProbes(mesh: Mesh): number | undefined {
  let fewest = Number.POSITIVE_INFINITY;
  for (const { link } of linksOf(mesh)) {
    if (link.loss === undefined || link.sent === undefined) return undefined;
    fewest = Math.min(fewest, link.sent);
  }
  return fewest;
}

function likelyLoss(link: Link): number {
  if (link.loss !== undefined && link.loss > 0) return Math.min(0.999, link.loss);
  // With enough pings, half a lost ping is a better estimate than the fixed assumption.
  return link.sent === undefined ? UNSEEN_LOSS : Math.min(UNSEEN_LOSS, 0.5 / link.sent);
}

/** knet checks its links at this interval (threads_timer_res; docs/dev/facts/corosync.md#knet-links). */
const KNET_TICK_MS = 200;
/**
 * After a link has gone down, its ping timeout is multiplied by ten, and the factor shrinks by one each second
 * (docs/dev/facts/corosync.md#knet-links).
 */
export const KNET_PATIENCE_MS = 9000;

/** The properties of a link that decide when knet on one node marks it down. Times are in ms. */
export interface KnetLink {
  /** The probability that a ping or its pong is lost: 1 - (1 - p_ab)(1 - p_ba). */
  pingLoss: number;
  rttMs: number;
  /** The RTT lies within `rttMs` plus or minus this value. */
  jitterMs: number;
}

/** Returns the actual ping interval, which is the configured one rounded up to knet's tick. */
export function effectivePingIntervalMs(timers: TotemTimers): number {
  return Math.ceil(timers.pingIntervalMs / KNET_TICK_MS) * KNET_TICK_MS;
}

/**
 * Returns the time from the last answered ping until the link is marked down, if nothing arrives after its pong. That
 * happens at the first tick at which the pong is older than the ping timeout plus twice the mean RTT.
 */
export function downAfterMs(link: KnetLink, timers: TotemTimers, pongMs = link.rttMs): number {
  const silence = pongMs + timers.pingTimeoutMs + 2 * link.rttMs;
  return Math.ceil(silence / KNET_TICK_MS) * KNET_TICK_MS;
}

/**
 * Returns how many consecutive pings must be lost for the link to go down, given the RTTs of the pongs before and after
 * the gap (docs/dev/facts/corosync.md#symbols-and-formulas, docs/dev/facts/corosync.md#one-lost-ping). 0 means that a late pong
 * is enough.
 */
export function pingsThatDrop(
  link: KnetLink,
  timers: TotemTimers,
  pongMs = link.rttMs,
  nextPongMs = link.rttMs,
): number {
  return Math.floor((downAfterMs(link, timers, pongMs) - nextPongMs) / effectivePingIntervalMs(timers));
}

/** Returns the distribution of `pingsThatDrop` over the spread of the RTT. */
export function dropCounts(link: KnetLink, timers: TotemTimers): Map<number, number> {
  const steps = link.jitterMs === 0 ? [0.5] : Array.from({ length: 12 }, (_, i) => (i + 0.5) / 12);
  const rtts = steps.map((step) => Math.max(0, link.rttMs + (2 * step - 1) * link.jitterMs));
  const counts = new Map<number, number>();
  for (const pong of rtts) {
    for (const next of rtts) {
      const count = Math.max(1, pingsThatDrop(link, timers, pong, next));
      counts.set(count, (counts.get(count) ?? 0) + 1 / rtts.length ** 2);
    }
  }
  return counts;
}

/**
 * Returns how often per ms a link is marked down, allowing for the longer timeout that follows each occurrence
 * (docs/dev/facts/corosync.md#one-lost-ping).
 */
export function linkDownRate(link: KnetLink, timers: TotemTimers): number {
  const q = link.pingLoss;
  const interval = effectivePingIntervalMs(timers);
  let perPing = 0;
  for (const [count, share] of dropCounts(link, timers)) perPing += share * (1 - q) * q ** count;
  const downMs = ((timers.pongCount + 1) * interval) / (1 - q);
  return perPing === 0 ? 0 : 1 / (interval / perPing + Math.max(downMs, KNET_PATIENCE_MS));
}
