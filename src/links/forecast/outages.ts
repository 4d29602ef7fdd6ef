import { downAfterMs, effectivePingIntervalMs, type KnetLink } from "./loss.ts";
import type { HostBursts } from "./matrix.ts";
import type { Mesh } from "./mesh.ts";
import { seededRandom } from "./random.ts";
import type { Hop, StabilityModel } from "./stability.ts";

/** A time in which a host's line loses more than usual, or all. It begins at 0. */
interface Silence {
  /** The place in the ring of the host whose line it is. */
  place: number;
  ms: number;
  /** Of each packet, in both directions of that line; 1 is an outage. */
  loss: number;
}

/**
 * Plays one silence on a ring that is well before and after it, from ping to ping and from hop to hop, and counts the
 * rings that the other hosts form because of it: none, one where all are there again before consensus ends, two where
 * a ring without that host forms first.
 */
export function changesOfSilence(model: StabilityModel, silence: Silence, random: () => number): number {
  const { hops, timers, rotationMs } = model;
  const views = viewsDuring(model, silence, random);
  const hadAt = hops.map(() => Number.NEGATIVE_INFINITY);
  let changes = 0;
  let time = -rotationMs * (1 + random());
  let at = 0;
  // One clean rotation after the last effect of the silence tells that nothing more comes.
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
    // The rotations that form the ring are as exposed as any.
    time = Math.max(lostAt, reachableAt);
    hadAt.fill(Number.NEGATIVE_INFINITY);
    at = 0;
  }
  return changes;
}

/** So many rings for one silence are as good as any number. */
const MOST_CHANGES = 50;

/** One host's view of the next or of the one before: down at most once for one silence. */
interface LinkView {
  hop: number;
  isSender: boolean;
  downAt: number;
  firstPongAt: number;
  upAt: number;
}

/** The links over which the token reaches the host and leaves it, each seen from both ends. */
function viewsDuring(model: StabilityModel, silence: Silence, random: () => number): LinkView[] {
  const before = (silence.place + model.hops.length - 1) % model.hops.length;
  return [...new Set([before, silence.place])].flatMap((hop) => {
    const { sender, receiver } = model.hops[hop] ?? {};
    if (sender === undefined || receiver === undefined) return [];
    return [
      { hop, isSender: true, ...lifeOf(sender, model, silence, random) },
      { hop, isSender: false, ...lifeOf(receiver, model, silence, random) },
    ];
  });
}

/** When knet calls a link down for the silence, and when pongs bring it back; never: -Infinity. */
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

/** The token over one hop, tried every retransmit timeout; undefined where it comes too late. */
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
  // Of two hosts the receiver's own repeats of the token bring the sender's link up.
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

/** What a host that is cut off for a while costs the others. */
export interface SilenceCost {
  ms: number;
  /** Membership changes for one such outage, on average, at the host where it costs most. */
  changes: number;
  /** How many of such outages cost any, 0 to 1. */
  share: number;
}

/** The lengths of outages that a forecast tells about; real corosync was measured with these. */
const TOLD_MS = [1000, 2000, 5000, 8000] as const;
const PLAYS = 100;
/** Bursts are played so often, fewer times where one takes so many rotations that it would take seconds. */
const BURST_PLAYS = 400;
const BURST_ROTATIONS = 200_000;

/** What total outages of one host cost, by their length. */
export function costOfSilences(model: StabilityModel, seed: number): SilenceCost[] {
  const random = seededRandom(seed);
  return TOLD_MS.map((ms) => {
    const costs = model.hops.map((_, place) => costOf(model, place, () => ({ ms, loss: 1 }), PLAYS, random));
    const worst = costs.reduce((most, cost) => (cost.changes > most.changes ? cost : most));
    return { ms, ...worst };
  });
}

/** Membership changes a day by the bursts of loss that the matrix tells of its hosts' lines. */
export function burstChangesPerDay(
  mesh: Mesh,
  order: readonly number[],
  model: StabilityModel,
  seed: number,
): number {
  const random = seededRandom(seed);
  return order.reduce((sum, host, place) => {
    const bursts = mesh.hosts[host]?.bursts;
    if (bursts === undefined) return sum;
    const affordable = Math.ceil((BURST_ROTATIONS * model.rotationMs) / bursts.meanMs);
    const plays = Math.min(BURST_PLAYS, Math.max(affordable, 20));
    const each = costOf(model, place, () => burstOf(bursts, random), plays, random);
    return sum + 24 * bursts.perHour * each.changes;
  }, 0);
}

/** Bursts end as likely after a second as after ten: Gilbert and Elliott's bad state in time. */
function burstOf({ meanMs, loss }: HostBursts, random: () => number): { ms: number; loss: number } {
  return { ms: -Math.log(1 - random()) * meanMs, loss };
}

function costOf(
  model: StabilityModel,
  place: number,
  draw: () => { ms: number; loss: number },
  plays: number,
  random: () => number,
): { changes: number; share: number } {
  let [changes, costly] = [0, 0];
  for (let play = 0; play < plays; play++) {
    const cost = changesOfSilence(model, { place, ...draw() }, random);
    changes += cost;
    costly += cost > 0 ? 1 : 0;
  }
  return { changes: changes / plays, share: costly / plays };
}
