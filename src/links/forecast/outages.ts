import { downAfterMs, effectivePingIntervalMs, type KnetLink } from "./loss.ts";
import type { HostBursts } from "./matrix.ts";
import type { Mesh } from "./mesh.ts";
import { Budget } from "./random.ts";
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
  const settled = () => views.reduce((last, { upAt }) => Math.max(last, upAt), silence.ms) + rotationMs;
  const before = (silence.position + hops.length - 1) % hops.length;
  for (let end = settled(); time < end;) {
    const hop = hops[at];
    if (hop === undefined) return changes;
    const next = (at + 1) % hops.length;
    const since = hadAt[next] === Number.NEGATIVE_INFINITY ? time - rotationMs : (hadAt[next] ?? time);
    const own = at === before ? 0 : at === silence.position ? 2 : undefined;
    const ends = own === undefined ? undefined : { sender: views[own], receiver: views[own + 1] };
    const arrives = arrivalOver(model, hop, time, since + timers.tokenMs, ends, silence, random);
    // A token that arrives brings a link up early.
    if (ends && model.fastDataUp) end = settled();
    if (arrives !== undefined) {
      time = Math.max(arrives, time + SHORTEST_HOP_MS);
      hadAt[next] = time;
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
/**
 * corosync itself takes this long per hop (docs/dev/facts/corosync.md#symbols-and-formulas). With an RTT of 0, the simulated
 * time would otherwise stand still.
 */
const SHORTEST_HOP_MS = 0.3;

/** One node's view of its link to a neighbour in the ring. It goes down at most once per silence. */
interface LinkView {
  downAt: number;
  firstPongAt: number;
  upAt: number;
}

/** Returns the links over which the token reaches and leaves the silent node, each as its sender and its receiver see it. */
function viewsDuring(model: StabilityModel, silence: Silence, random: () => number): LinkView[] {
  const before = (silence.position + model.hops.length - 1) % model.hops.length;
  return [before, silence.position].flatMap((hop) => {
    const { sender, receiver } = model.hops[hop] ?? {};
    if (sender === undefined || receiver === undefined) return [];
    return [lifeOf(sender, model, silence, random), lifeOf(receiver, model, silence, random)];
  });
}

/** Calculates when knet marks a link down during the silence, and when pongs bring it back up. */
function lifeOf(
  link: KnetLink,
  { timers }: StabilityModel,
  silence: Silence,
  random: () => number,
): LinkView {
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
 * late. `ends` is undefined for a hop that does not involve the silent node.
 */
function arrivalOver(
  { timers, fastDataUp, hops }: StabilityModel,
  { delayMs, loss }: Hop,
  first: number,
  latest: number,
  ends: Record<"sender" | "receiver", LinkView | undefined> | undefined,
  silence: Silence,
  random: () => number,
): number | undefined {
  const sender = ends?.sender;
  const receiver = ends?.receiver;
  // With two nodes, the receiver's own retransmissions of the token bring the sender's link up.
  const sendsAgainAt = fastDataUp && hops.length === 2 ? sender?.firstPongAt : sender?.upAt;
  for (let sent = first; sent + delayMs <= latest; sent += timers.retransmitMs) {
    if (sender && sent >= sender.downAt && sent < (sendsAgainAt ?? 0)) continue;
    const isBad = ends !== undefined && sent >= 0 && sent < silence.ms;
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
const BURST_PLAYS = 400;
const SILENCE_STEPS = 2_000_000;
/** Setting up a silence takes about as long as this many steps of the simulation. */
const SETUP_STEPS = 50;

/** Calculates the cost of a complete outage of one node, for each reported length. */
export function costOfSilences(model: StabilityModel, seed: number): SilenceCost[] {
  const budget = new Budget(seed);
  return REPORTED_MS.map((ms) => {
    const draws = model.hops.map((_, position) => () => ({ position, ms, loss: 1 }));
    const costs = costsOf(model, draws, { plays: PLAYS, steps: SILENCE_STEPS }, budget);
    const worst = costs.reduce((most, cost) => (cost.changes > most.changes ? cost : most));
    return { ms, ...worst };
  });
}

/** Calculates the membership changes per day that the loss bursts in the matrix cause, in about `steps` steps. */
export function burstChangesPerDay(
  mesh: Mesh,
  order: readonly number[],
  model: StabilityModel,
  { seed, steps }: { seed: number; steps: number },
): number {
  const budget = new Budget(seed);
  const sources = order.flatMap((host, position) => {
    const bursts = mesh.hosts[host]?.bursts;
    return bursts ? { position, bursts } : [];
  });
  const draws = sources.map(({ position, bursts }) => () => ({
    position,
    ...burstOf(bursts, budget.random),
  }));
  const costs = costsOf(model, draws, { plays: BURST_PLAYS, steps }, budget);
  // If the budget did not reach a host, its bursts are assumed to cost as much as the others.
  const usual = costs.reduce((sum, { changes }) => sum + changes, 0) / costs.length;
  return sources.reduce((sum, { bursts }, i) => sum + 24 * bursts.perHour * (costs[i]?.changes ?? usual), 0);
}

/** The length of a burst is exponentially distributed, like the bad state of the Gilbert-Elliott model. */
function burstOf({ meanMs, loss }: HostBursts, random: () => number): { ms: number; loss: number } {
  return { ms: -Math.log(1 - random()) * meanMs, loss };
}

/**
 * Simulates each kind of silence `plays` times, or as often as its share of `steps` allows. The result leaves out the
 * last kinds if the first have used up all steps.
 */
function costsOf(
  model: StabilityModel,
  draws: readonly (() => Silence)[],
  { plays, steps }: { plays: number; steps: number },
  budget: Budget,
): { changes: number; share: number }[] {
  const start = budget.used;
  return draws.flatMap((draw, index) => {
    if (budget.used - start >= steps) return [];
    const until = start + (steps * (index + 1)) / draws.length;
    let [played, changes, costly] = [0, 0, 0];
    do {
      const cost = changesOfSilence(model, draw(), budget.random);
      budget.spend(SETUP_STEPS);
      changes += cost;
      costly += cost > 0 ? 1 : 0;
    } while (++played < plays && budget.used < until);
    return { changes: changes / played, share: costly / played };
  });
}
