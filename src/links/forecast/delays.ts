import { effectivePingIntervalMs, lossOf } from "./loss.ts";
import { linkOf, linksOf, type Mesh, nameOf } from "./mesh.ts";
import { rotationMs } from "./ring.ts";
import { type TotemSettings, type TotemTimers, totemTimers } from "./timers.ts";

/** The figures of a ring that can be calculated without a simulation. Times are in ms. */
export interface RingFigures {
  rotationMs: number;
  timers: TotemTimers;
  /** Without loss, a small change in /etc/pve takes two rotations (docs/dev/facts/proxmox.md#delays-and-stale-names). */
  fileChangeMs: number;
  /** The time until all nodes have agreed on a message, given the loss of the links. */
  writeLatencyMs: { mean: number; p99: number };
  /** How long no node can write after one node loses power (`crash`) or shuts down cleanly (`leave`). */
  outageMs: { crash: number; leave: number };
  /** During a join, writes pause for `stall`, and the new node is ready after `usable`. */
  joinMs: { stall: number; usable: number };
  /** The number of token packets that one rotation can lose. */
  survivesLosses: number;
  /** The longest outage between two nodes that has no effect. */
  survivesOutageMs: number;
  /** The reasons why corosync cannot keep a ring with these settings. The list is empty if it can. */
  impossible: string[];
}

/**
 * Evaluates the formulas of docs/dev/facts/corosync.md#symbols-and-formulas, which were checked against runs of real
 * corosync (docs/dev/facts/corosync.md#outages).
 */
export function ringFigures(mesh: Mesh, order: readonly number[], settings: TotemSettings): RingFigures {
  const timers = totemTimers(settings, mesh.hosts.length);
  const rotation = rotationMs(mesh, order);
  const survivors = longestSurvivorsRing(mesh, order);
  const breaking = lossesThatBreak(timers.tokenMs, rotation, timers.retransmitMs);
  const hopLoss = order.map((from, i) =>
    lossOf(linkOf(mesh, from, order[(i + 1) % order.length] ?? from), "likely"),
  );
  const shortestRtt = Math.min(...linksOf(mesh).map(({ link }) => link.rttMs));
  return {
    rotationMs: rotation,
    timers,
    fileChangeMs: 2 * rotation,
    writeLatencyMs: tokenWaitMs(
      workedRotationMs(rotation, order.length),
      timers.retransmitMs,
      lossyRotation(hopLoss, breaking),
    ),
    outageMs: {
      crash: timers.tokenMs + timers.consensusMs + 15 * survivors,
      // A clean leave takes 15 to 16 rotations of the remaining ring, plus a constant. Both numbers are fitted to
      // docs/dev/facts/corosync.md#outages and stability-endings.json.
      leave: 245 + 15.1 * survivors,
    },
    joinMs: { stall: 16 * rotation, usable: 3 * effectivePingIntervalMs(timers) + 16 * rotation },
    survivesLosses: Math.max(0, breaking - 1),
    survivesOutageMs: Math.max(
      0,
      Math.min(timers.tokenMs - rotation - timers.retransmitMs, timers.pingTimeoutMs + 2 * shortestRtt),
    ),
    impossible: whyImpossible(mesh, timers, rotation),
  };
}

/**
 * Adds corosync's processing time, 0.3 to 1 ms per node, to a rotation (docs/dev/facts/corosync.md#symbols-and-formulas,
 * docs/dev/evidence/ring.json).
 */
export function workedRotationMs(rotation: number, hosts: number): number {
  return rotation + 0.3 * hosts;
}

/** Returns the longest rotation among the rings that remain when one node fails. */
function longestSurvivorsRing(mesh: Mesh, order: readonly number[]): number {
  return Math.max(
    ...order.map((failed) =>
      rotationMs(
        mesh,
        order.filter((index) => index !== failed),
      ),
    ),
  );
}

function whyImpossible(mesh: Mesh, timers: TotemTimers, rotation: number): string[] {
  const reasons: string[] = [];
  if (rotation >= timers.tokenMs) {
    reasons.push(
      `one token rotation takes ${Math.round(rotation)} ms, which exceeds the token timeout of ${timers.tokenMs} ms`,
    );
  }
  for (const { from, to, link } of linksOf(mesh)) {
    if (from > to || link.rttMs < timers.pingTimeoutMs) continue;
    reasons.push(
      `the RTT between ${nameOf(mesh, from)} and ${nameOf(mesh, to)} is ${Math.round(link.rttMs)} ms, which exceeds the knet_ping_timeout of ${timers.pingTimeoutMs} ms and keeps that link down`,
    );
  }
  return reasons;
}

/** The effect of packet loss on one rotation. Each lost token packet costs one retransmit timeout. */
export interface LossyRotation {
  /** `tail[k]` is the probability that k or more token packets are lost in one rotation. */
  tail: readonly number[];
  /** The mean number of token packets that are lost in one rotation. */
  meanLosses: number;
}

/**
 * Calculates the distribution of lost token packets in a rotation, for up to `most` losses. It is the sum of one
 * geometric variable per hop, which is exact even if the hops differ (docs/dev/facts/corosync.md#token-loss).
 */
export function lossyRotation(hopLoss: readonly number[], most: number): LossyRotation {
  // The tail is summed from its far end, because 1 minus the rest would round a tail of 1e-20 to zero.
  const length = Math.max(most, 8) + 60;
  let density = new Float64Array(length);
  density[0] = 1;
  for (const p of hopLoss) {
    const next = new Float64Array(length);
    let carried = 0;
    for (let k = 0; k < length; k++) {
      carried = carried * p + (density[k] ?? 0);
      // Processors are very slow with subnormal numbers.
      if (carried < 1e-280) carried = 0;
      next[k] = carried * (1 - p);
    }
    density = next;
  }
  const tail: number[] = [];
  const beyond = 1 - density.reduce((sum, chance) => sum + chance);
  let above = beyond > 1e-9 ? beyond : 0;
  for (let k = length - 1; k >= 0; k--) {
    above += density[k] ?? 0;
    tail[k] = Math.min(1, above);
  }
  return { tail, meanLosses: hopLoss.reduce((sum, p) => sum + p / (1 - p), 0) };
}

/**
 * Returns the number of lost token packets at which a rotation exceeds the token timeout (kmin in
 * docs/dev/facts/corosync.md#symbols-and-formulas).
 */
export function lossesThatBreak(tokenMs: number, rotationMs: number, retransmitMs: number): number {
  return Math.max(0, Math.floor((tokenMs - rotationMs) / retransmitMs) + 1);
}

/**
 * Returns the mean and the 99th percentile of the time that a writer waits for the token, in ms. The writer arrives at
 * a random moment, so more often during a long rotation, and waits for the rest of that rotation.
 */
export function tokenWaitMs(
  rotationMs: number,
  retransmitMs: number,
  { tail }: LossyRotation,
): { mean: number; p99: number } {
  // The chance that a rotation lasts longer than x is 1 up to rotationMs, then tail[1], tail[2], ... per retransmit.
  const steps = [
    { length: rotationMs, above: 1 },
    ...tail.slice(1).map((above) => ({ length: retransmitMs, above })),
  ];
  const total = steps.reduce((sum, { length, above }) => sum + length * above, 0);
  if (total === 0) return { mean: 0, p99: 0 };
  let start = 0;
  let mass = 0;
  let mean = 0;
  let p99: number | undefined;
  for (const { length, above } of steps) {
    const share = (length * above) / total;
    mean += share * (start + length / 2);
    if (p99 === undefined && mass + share >= 0.99) p99 = start + (length * (0.99 - mass)) / share;
    mass += share;
    start += length;
  }
  return { mean, p99: p99 ?? start };
}
