import { downAfterMs, effectivePingIntervalMs, type KnetLink } from "./loss.ts";
import type { HostBursts } from "./matrix.ts";
import type { Mesh } from "./mesh.ts";
import { seededRandom } from "./random.ts";
import type { Hop, StabilityModel } from "./stability.ts";

/** A period, starting at time 0, in which a node's uplink loses some or all packets. */
interface Silence {
  /** The node's position in the ring. */
  position: number;
  ms: number;
  /** The loss in each direction. 1 means an outage. */
  loss: number;
}

/**
 * Simulates one silence on an otherwise healthy ring, ping by ping and hop by hop, and counts the resulting membership
 * changes. There is one if all nodes are back before the consensus timeout, and two if a ring without the silent node
 * forms first.
 */
export function changesOfSilence(model: StabilityModel, silence: Silence, random: () => number): number {
  const { hops, timers, rotationMs } = model;
  const views = viewsDuring(model, silence, random);
  const hadAt = hops.map(() => Number.NEGATIVE_INFINITY);
  let changes = 0;
  let time = -rotationMs * (1 + random());
  let at = 0;
  // After one undisturbed rotation, the silence can have no further effect.
  const settled = () => Math.max(silence.ms, ...views.map(({ upAt }) => upAt)) + rotationMs;
  while (time < settled()) {
    const hop = hops[at];
    if (hop === undefined) return changes;
    const next = (at + 1) % hops.length;
    const since = hadAt[next] === Number.NEGATIVE_INFINITY ? time - rotationMs : (hadAt[next] ?? time);
    const arrives = arrivalOver(model, hop, time, since + timers.tokenMs, views, silence, at, random);
    if (arrives !== undefined) {
      hadAt[next] = arrives;
      time = arrives;
      at = next;
      continue;
    }
    const lostAt = since + timers.tokenMs;
    const reachableAt = Math.max(silence.loss < 1 ? 0 : silence.ms, ...views.map(({ upAt }) => upAt));
    const alone = reachableAt > lostAt + timers.consensusMs;
    changes += alone ? 2 : 1;
    if (changes > MOST_CHANGES) return changes;
    // The rotations that form the new ring are exposed to loss like any other.
    time = Math.max(lostAt, reachableAt);
    hadAt.fill(Number.NEGATIVE_INFINITY);
    at = 0;
  }
  return changes;
}

/** The simulation of a silence stops here, because more changes would not alter the conclusion. */
const MOST_CHANGES = 50;

/** One node's view of its link to a neighbour in the ring. It goes down at most once per silence. */
interface LinkView {
  hop: number;
  isSender: boolean;
  downAt: number;
  firstPongAt: number;
  upAt: number;
}

/** Returns the links over which the token reaches and leaves the silent node, each as seen from both ends. */
function viewsDuring(model: StabilityModel, silence: Silence, random: () => number): LinkView[] {
  const before = (silence.position + model.hops.length - 1) % model.hops.length;
  return [...new Set([before, silence.position])].flatMap((hop) => {
    const { sender, receiver } = model.hops[hop] ?? {};
    if (sender === undefined || receiver === undefined) return [];
    return [
      { hop, isSender: true, ...lifeOf(sender, model, silence, random) },
      { hop, isSender: false, ...lifeOf(receiver, model, silence, random) },
    ];
  });
}

/** Calculates when knet marks a link down during the silence, and when pongs bring it back up. */
function lifeOf(
  link: KnetLink,
  { timers }: StabilityModel,
  silence: Silence,
  random: () => number,
): Pick<LinkView, "downAt" | "firstPongAt" | "upAt"> {
  const interval = effectivePingIntervalMs(timers);
  const passes = (at: number) => at < 0 || at >= silence.ms || random() >= silence.loss;
  const isAnswered = (at: number) => passes(at) && passes(at + link.rttMs / 2);
  let ping = -random() * interval - link.rttMs;
  let downAt = ping + downAfterMs(link, timers);
  for (;;) {
    ping += interval;
    if (ping + link.rttMs >= downAt) break;
    if (ping > silence.ms) return { downAt: NEVER, firstPongAt: NEVER, upAt: NEVER };
    if (isAnswered(ping)) downAt = ping + downAfterMs(link, timers);
  }
  let firstPongAt = NEVER;
  for (let pongs = 0; ; ping += interval) {
    if (!isAnswered(ping)) continue;
    const pongAt = ping + link.rttMs;
    if (pongs === 0) firstPongAt = pongAt;
    if (pongs === timers.pongCount) return { downAt, firstPongAt, upAt: pongAt };
    pongs++;
  }
}

const NEVER = Number.NEGATIVE_INFINITY;

/**
 * Returns when the token arrives over one hop, with a retry after each retransmit timeout, or undefined if it is too
 * late.
 */
function arrivalOver(
  { timers, fastDataUp, hops }: StabilityModel,
  { delayMs, loss }: Hop,
  first: number,
  latest: number,
  views: readonly LinkView[],
  silence: Silence,
  at: number,
  random: () => number,
): number | undefined {
  const own = views.filter(({ hop }) => hop === at);
  const [sender, receiver] = [own.find(({ isSender }) => isSender), own.find(({ isSender }) => !isSender)];
  // With two nodes, the receiver's own retransmissions of the token bring the sender's link up.
  const sendsAgainAt = fastDataUp && hops.length === 2 ? sender?.firstPongAt : sender?.upAt;
  for (let sent = first; sent + delayMs <= latest; sent += timers.retransmitMs) {
    if (sender && sent >= sender.downAt && sent < (sendsAgainAt ?? 0)) continue;
    const isBad = own.length > 0 && sent >= 0 && sent < silence.ms;
    if (random() < (isBad ? Math.max(loss, silence.loss) : loss)) continue;
    const arrives = sent + delayMs;
    if (receiver && arrives >= receiver.downAt && arrives < receiver.upAt) {
      if (!fastDataUp || arrives < receiver.firstPongAt) continue;
      receiver.upAt = arrives;
    }
    return arrives;
  }
  return undefined;
}

/** The cost to the cluster of one node being unreachable for `ms`. */
export interface SilenceCost {
  ms: number;
  /** The mean number of membership changes per outage, for the node where it is highest. */
  changes: number;
  /** The fraction of such outages that cause any membership change. */
  share: number;
}

/** The forecast reports outages of these lengths, with which real corosync was measured. */
const REPORTED_MS = [1000, 2000, 5000, 8000] as const;
const PLAYS = 100;
/** Bursts are simulated this often, or less often if they are so long that the simulation would take seconds. */
const BURST_PLAYS = 400;
const BURST_ROTATIONS = 200_000;

/** Calculates the cost of a complete outage of one node, for each reported length. */
export function costOfSilences(model: StabilityModel, seed: number): SilenceCost[] {
  const random = seededRandom(seed);
  return REPORTED_MS.map((ms) => {
    const costs = model.hops.map((_, position) =>
      costOf(model, position, () => ({ ms, loss: 1 }), PLAYS, random),
    );
    const worst = costs.reduce((most, cost) => (cost.changes > most.changes ? cost : most));
    return { ms, ...worst };
  });
}

/** Calculates the membership changes per day that the loss bursts in the matrix cause. */
export function burstChangesPerDay(
  mesh: Mesh,
  order: readonly number[],
  model: StabilityModel,
  seed: number,
): number {
  const random = seededRandom(seed);
  return order.reduce((sum, host, position) => {
    const bursts = mesh.hosts[host]?.bursts;
    if (bursts === undefined) return sum;
    const affordable = Math.ceil((BURST_ROTATIONS * model.rotationMs) / bursts.meanMs);
    const plays = Math.min(BURST_PLAYS, Math.max(affordable, 20));
    const each = costOf(model, position, () => burstOf(bursts, random), plays, random);
    return sum + 24 * bursts.perHour * each.changes;
  }, 0);
}

/** The length of a burst is exponentially distributed, like the bad state of the Gilbert-Elliott model. */
function burstOf({ meanMs, loss }: HostBursts, random: () => number): { ms: number; loss: number } {
  return { ms: -Math.log(1 - random()) * meanMs, loss };
}

function costOf(
  model: StabilityModel,
  position: number,
  draw: () => { ms: number; loss: number },
  plays: number,
  random: () => number,
): { changes: number; share: number } {
  let [changes, costly] = [0, 0];
  for (let play = 0; play < plays; play++) {
    const cost = changesOfSilence(model, { position, ...draw() }, random);
    changes += cost;
    costly += cost > 0 ? 1 : 0;
  }
  return { changes: changes / plays, share: costly / plays };
}
