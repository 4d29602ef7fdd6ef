import { type LossyRotation, lossesThatBreak, lossyRotation } from "./delays.ts";
import { type KnetLink, type LossView, linkDownRate, lossOf } from "./loss.ts";
import { linkOf, linksOf, type Mesh } from "./mesh.ts";
import { rotationMs } from "./ring.ts";
import { type TotemSettings, type TotemTimers, totemTimers } from "./timers.ts";

export const DAY_MS = 86_400_000;

/** One hop of the token, from a node to the next. It depends on both nodes' views of their link. */
export interface Hop {
  delayMs: number;
  /** The loss in the token's direction. */
  loss: number;
  /** The sender's view of the link. While it is down, nothing is sent. */
  sender: KnetLink;
  /** The receiver's view of the link. While it is down, arriving packets are discarded. */
  receiver: KnetLink;
}

/** Everything that determines the stability of one ring. Times are in ms. */
export interface StabilityModel {
  hops: readonly Hop[];
  timers: TotemTimers;
  rotationMs: number;
  meanRotationMs: number;
  rotation: LossyRotation;
  /**
   * With libknet 1.27 or later, data that follows the first pong brings a link up (docs/dev/facts/corosync.md#knet-links).
   */
  fastDataUp: boolean;
}

/** Prepares a ring for `tokenLossesPerDay` and `simulateRing`. */
export function stabilityModel(
  mesh: Mesh,
  order: readonly number[],
  settings: TotemSettings,
  { losses = "likely", fastDataUp = false }: { losses?: LossView; fastDataUp?: boolean } = {},
): StabilityModel {
  const timers = totemTimers(settings, mesh.hosts.length);
  const hops = order.map((from, i): Hop => {
    const to = order[(i + 1) % order.length] ?? from;
    const { oneWayMs } = linkOf(mesh, from, to);
    const loss = lossOf(linkOf(mesh, from, to), losses);
    return {
      delayMs: oneWayMs,
      loss,
      sender: knetLink(mesh, from, to, losses),
      receiver: knetLink(mesh, to, from, losses),
    };
  });
  const lossFreeMs = rotationMs(mesh, order);
  const most = lossesThatBreak(timers.tokenMs, lossFreeMs, timers.retransmitMs);
  const rotation = lossyRotation(
    hops.map(({ loss }) => loss),
    most,
  );
  return {
    hops,
    timers,
    rotationMs: lossFreeMs,
    meanRotationMs: lossFreeMs + rotation.meanLosses * timers.retransmitMs,
    rotation,
    fastDataUp,
  };
}

/** Returns how often per day one node is expected to mark its link to another down. */
export function linkDownsPerDay(mesh: Mesh, settings: TotemSettings, from: number, to: number): number {
  return linkDownRate(knetLink(mesh, from, to, "likely"), totemTimers(settings, mesh.hosts.length)) * DAY_MS;
}

/** Returns how often per day any node is expected to mark any of its links down. */
export function allLinkDownsPerDay(mesh: Mesh, settings: TotemSettings): number {
  let downs = 0;
  for (const { from, to } of linksOf(mesh)) downs += linkDownsPerDay(mesh, settings, from, to);
  return downs;
}

/**
 * Returns how many rotations per day lose so many token packets that the token times out although all links are up
 * (docs/dev/facts/corosync.md#token-loss).
 */
export function tokenLossesPerDay({
  timers,
  rotationMs: lossFreeMs,
  meanRotationMs,
  rotation,
}: StabilityModel): number {
  const breaking = lossesThatBreak(timers.tokenMs, lossFreeMs, timers.retransmitMs);
  const share = rotation.tail[breaking] ?? 0;
  return share === 0 ? 0 : (share / meanRotationMs) * DAY_MS;
}

function knetLink(mesh: Mesh, from: number, to: number, losses: LossView): KnetLink {
  const there = linkOf(mesh, from, to);
  const back = linkOf(mesh, to, from);
  return {
    pingLoss: 1 - (1 - lossOf(there, losses)) * (1 - lossOf(back, losses)),
    rttMs: there.rttMs,
    jitterMs: (there.jitterMs + back.jitterMs) / 2,
  };
}
