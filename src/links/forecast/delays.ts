import { effectivePingIntervalMs, lossOf } from "./loss.ts";
import { linkOf, linksOf, type Mesh, nameOf } from "./mesh.ts";
import { rotationMs } from "./ring.ts";
import { type TotemSettings, type TotemTimers, totemTimers } from "./timers.ts";

/** What the closed forms say of a ring; times in ms. */
export interface RingFigures {
  rotationMs: number;
  timers: TotemTimers;
  /** A small change in /etc/pve without loss: two rotations (docs/facts/proxmox.md#delays-and-stale-names). */
  fileChangeMs: number;
  /** Until a message that a host sends is agreed, with the loss of the links. */
  writeLatencyMs: { mean: number; p99: number };
  /** Nobody can write for so long, after a power cut and after a clean stop of one host. */
  outageMs: { crash: number; leave: number };
  /** A join: writes stall for `stall`; the joiner serves after `usable`. */
  joinMs: { stall: number; usable: number };
  /** Token packets that one rotation may lose. */
  survivesLosses: number;
  /** Total silence of one pair that costs nothing. */
  survivesOutageMs: number;
  /** Why corosync cannot hold a ring at all with these settings; empty where it can. */
  impossible: string[];
}

/**
 * The closed forms of docs/facts/corosync.md#symbols-and-formulas, checked there against runs of real corosync
 * (docs/facts/corosync.md#outages).
 */
export function ringFigures(mesh: Mesh, order: readonly number[], settings: TotemSettings): RingFigures {
  const timers = totemTimers(settings, mesh.hosts.length);
  const turn = rotationMs(mesh, order);
  const survivors = longestSurvivorsRing(mesh, order);
  const breaking = lossesThatBreak(timers.tokenMs, turn, timers.retransmitMs);
  const hopLoss = order.map((from, i) =>
    lossOf(linkOf(mesh, from, order[(i + 1) % order.length] ?? from), "likely"),
  );
  const shortestRtt = Math.min(...[...linksOf(mesh)].map(({ link }) => link.rttMs));
  return {
    rotationMs: turn,
    timers,
    fileChangeMs: 2 * turn,
    writeLatencyMs: tokenWaitMs(
      workedRotationMs(turn, order.length),
      timers.retransmitMs,
      lossyRotation(hopLoss, breaking),
    ),
    outageMs: {
      crash: timers.tokenMs + timers.consensusMs + 15 * survivors,
      // 15..16 x R' and what does not depend on distance; fitted to docs/facts/corosync.md#outages and
      // stability-endings.json.
      leave: 245 + 15.1 * survivors,
    },
    joinMs: { stall: 16 * turn, usable: 3 * effectivePingIntervalMs(timers) + 16 * turn },
    survivesLosses: Math.max(0, breaking - 1),
    survivesOutageMs: Math.max(
      0,
      Math.min(timers.tokenMs - turn - timers.retransmitMs, timers.pingTimeoutMs + 2 * shortestRtt),
    ),
    impossible: whyImpossible(mesh, timers, turn),
  };
}

/**
 * A rotation with corosync's own work on each host: 0.3 to 1 ms (docs/facts/corosync.md#symbols-and-formulas,
 * docs/evidence/ring.json).
 */
export function workedRotationMs(rotation: number, hosts: number): number {
  return rotation + 0.3 * hosts;
}

/** Of all rings with one host less the longest. */
function longestSurvivorsRing(mesh: Mesh, order: readonly number[]): number {
  return Math.max(
    ...order.map((gone) =>
      rotationMs(
        mesh,
        order.filter((place) => place !== gone),
      ),
    ),
  );
}

function whyImpossible(mesh: Mesh, timers: TotemTimers, turn: number): string[] {
  const reasons: string[] = [];
  if (turn >= timers.tokenMs) {
    reasons.push(
      `one token rotation takes ${Math.round(turn)} ms, which exceeds the token timeout of ${timers.tokenMs} ms`,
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

/** What one rotation of the token does under loss: hop losses p[i], each costing one retransmit timeout. */
export interface LossyRotation {
  /** tail[k]: probability that k or more token packets are lost in one rotation. */
  tail: readonly number[];
  /** Mean number of token packets lost in one rotation. */
  meanLosses: number;
}

/**
 * The distribution of lost token packets in a rotation: the sum over the hops of geometric numbers
 * (docs/facts/corosync.md#token-loss, exact and for unequal hops), for up to `most` of them.
 */
export function lossyRotation(hopLoss: readonly number[], most: number): LossyRotation {
  // Summed from above, so that a tail of 1e-20 is not rounded away as 1 minus the rest.
  const length = Math.max(most, 8) + 60;
  let density = new Float64Array(length);
  density[0] = 1;
  for (const p of hopLoss) {
    const next = new Float64Array(length);
    let carried = 0;
    for (let k = 0; k < length; k++) {
      carried = carried * p + (density[k] ?? 0);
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
 * The number of lost token packets at which a rotation takes longer than the token timeout (kmin,
 * docs/facts/corosync.md#symbols-and-formulas).
 */
export function lossesThatBreak(tokenMs: number, rotationMs: number, retransmitMs: number): number {
  return Math.max(0, Math.floor((tokenMs - rotationMs) / retransmitMs) + 1);
}

/**
 * How long a writer waits for the token: mean and 99th percentile, ms. It asks at a random moment of a rotation,
 * more often of a long one, and waits for the rest of it.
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
