import type { Link } from "./matrix.ts";
import { linksOf, type Mesh } from "./mesh.ts";
import type { TotemTimers } from "./timers.ts";

/** No loss seen does not mean none: this much is assumed (docs/facts/corosync.md#simulation). */
export const UNSEEN_LOSS = 0.0005;
/** Where nobody measured loss, up to this much is held possible. */
export const UNMEASURED_LOSS = 0.05;
/**
 * Of pings, so of both ways: from here corosync repeats so often that a change is felt. `doctor`, the monitor and the
 * forecast name the same lines.
 */
export const FELT_LOSS = 0.01;
/** One-sided 95 %. */
const Z = 1.645;

/** Which loss of the links to believe: the likely one, or the end of what the measurement leaves open. */
export type LossView = "likely" | "low" | "high";

/** The loss of one direction, a fraction. */
export function lossOf(link: Link, view: LossView): number {
  const likely = likelyLoss(link);
  if (view === "likely") return likely;
  const { low, high } = lossBounds(link);
  return view === "low" ? Math.min(low, likely) : Math.max(high, likely);
}

/**
 * What the probes leave open, 95 % on each side. Without any loss in n probes the bound is 1 - 0.05^(1/n), "three
 * over n"; otherwise Wilson's. A loss that was told without its number of probes is taken as it is.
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

/** The most loss that n probes without any can hide, 95 %. */
export function upperBoundOfNone(probes: number): number {
  return 1 - 0.05 ** (1 / probes);
}

/** The fewest probes behind any link of the mesh; undefined where one is not told. */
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
  // Half a lost probe, where so many were sent that they say more than the assumption does.
  return link.sent === undefined ? UNSEEN_LOSS : Math.min(UNSEEN_LOSS, 0.5 / link.sent);
}

/** knet looks at its links only so often, ms (threads_timer_res; docs/facts/corosync.md#knet-links). */
const KNET_TICK_MS = 200;
/**
 * After a link went down its ping timeout is ten times as long and shrinks by one a second
 * (docs/facts/corosync.md#knet-links).
 */
export const KNET_PATIENCE_MS = 9000;

/** One host's view of another through knet: what decides when it calls the link down. Times in ms. */
export interface KnetLink {
  /** A ping or its pong is lost: 1 - (1 - p_ab)(1 - p_ba). */
  pingLoss: number;
  rttMs: number;
  /** Spread of the RTT: it lies within rttMs +- this. */
  jitterMs: number;
}

/** The interval at which pings really leave: the asked one, rounded up to the tick. */
export function effectivePingIntervalMs(timers: TotemTimers): number {
  return Math.ceil(timers.pingIntervalMs / KNET_TICK_MS) * KNET_TICK_MS;
}

/**
 * When a link is called down, counted from the last ping that was answered, if nothing is heard after its pong:
 * the first tick at which the pong is older than ping timeout + 2 x mean RTT.
 */
export function downAfterMs(link: KnetLink, timers: TotemTimers, pongMs = link.rttMs): number {
  const silence = pongMs + timers.pingTimeoutMs + 2 * link.rttMs;
  return Math.ceil(silence / KNET_TICK_MS) * KNET_TICK_MS;
}

/**
 * Pings lost in a row that drop the link, from the RTT of the last pong before and of the first one after
 * (docs/facts/corosync.md#symbols-and-formulas, docs/facts/corosync.md#one-lost-ping). 0 means that a late pong alone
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

/** How likely each number of pings in a row is to be the one that drops the link, over the spread of the RTT. */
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

/** How often a link is called down, per ms: docs/facts/corosync.md#one-lost-ping, with the patience after each time. */
export function linkDownRate(link: KnetLink, timers: TotemTimers): number {
  const q = link.pingLoss;
  const interval = effectivePingIntervalMs(timers);
  let perPing = 0;
  for (const [count, share] of dropCounts(link, timers)) perPing += share * (1 - q) * q ** count;
  const downMs = ((timers.pongCount + 1) * interval) / (1 - q);
  return perPing === 0 ? 0 : 1 / (interval / perPing + Math.max(downMs, KNET_PATIENCE_MS));
}
