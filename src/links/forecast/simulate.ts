import { Budget } from "./random.ts";
import { LinkLife, type Role } from "./simulate-link.ts";
import { DAY_MS, type Hop, type StabilityModel, tokenLossesPerDay } from "./stability.ts";

/** This many changes determine the mean to about 0.5 %, so further runs would only cost time. */
const ENOUGH_CHANGES = 20_000;
const FEWEST_RUNS = 2;
/** If changes are rare, the runs continue and get longer until this many have occurred. */
const SIGNIFICANT_CHANGES = 100;
/** They also stop after the token has met this many link outages, or after ENOUGH_DAYS. */
const ENOUGH_OUTAGES = 100_000;
const ENOUGH_DAYS = 100_000;
/** Large rings with much loss stop here, even in the middle of a run. They have seen thousands of outages by then. */
export const MOST_STEPS = 4_000_000;

export interface SimulationOptions {
  seed: number;
  /** The simulated duration of one run. */
  hours: number;
  /** The minimum number of runs, unless changes are so frequent that fewer runs are as precise. */
  runs: number;
  /** Scales the search for rare changes. The default is 1, and less is faster. */
  effort?: number;
  /** The limit on the work, which is MOST_STEPS by default. */
  steps?: number;
  /** With false, exactly `runs` runs are made. */
  stopEarly?: boolean;
}

export interface Simulation {
  /** The number of membership changes in all runs. */
  changes: number;
  runs: number;
  /** The simulated duration of all runs. */
  days: number;
}

/**
 * Simulates a ring under packet loss (docs/dev/facts/corosync.md#simulation): the token, and the two knet links that each
 * hop needs. It jumps from one link outage to the next instead of stepping through time, so a day without outages costs
 * nothing.
 */
export function simulateRing(model: StabilityModel, options: SimulationOptions): Simulation {
  const { seed, hours, runs, effort = 1, steps = MOST_STEPS, stopEarly = true } = options;
  const budget = new Budget(seed, stopEarly ? steps : Number.POSITIVE_INFINITY);
  let [changes, outages, days, made] = [0, 0, 0, 0];
  const isPrecise = () => {
    if (!stopEarly) return made >= runs;
    if (made < runs) return made >= FEWEST_RUNS && changes >= ENOUGH_CHANGES * effort;
    return (
      changes >= SIGNIFICANT_CHANGES * effort || outages >= ENOUGH_OUTAGES * effort || days >= ENOUGH_DAYS
    );
  };
  while (!isPrecise() && !budget.isSpent) {
    // Each extra run is twice as long, so a ring that is stable for centuries costs no more than one that lasts a day.
    const stretch = made < runs ? 1 : 2 ** (made - runs + 4);
    const ring = new RingLife(model, budget, hours * 3_600_000 * stretch);
    const run = ring.run();
    changes += run.changes;
    outages += ring.outages;
    days += run.ms / DAY_MS;
    made++;
  }
  return { changes, runs: made, days };
}

/** This is later than any horizon, and still precise to a millisecond as a double. */
const NEVER_MS = 1e14;

/**
 * The rotations from agreement on the membership until the ring is operational (docs/dev/facts/corosync.md#forming-a-ring).
 */
const FORMING_ROTATIONS = 6;

/** Simulates one ring, and tracks at which hop its token is at a known time. */
class RingLife {
  readonly #model: StabilityModel;
  readonly #budget: Budget;
  readonly #random: () => number;
  readonly #horizonMs: number;
  readonly #links: LinkLife[];
  readonly #senders: LinkLife[];
  readonly #receivers: LinkLife[];
  /** The time from the start of a rotation to each hop. */
  readonly #offsets: number[];
  /** The number of link outages that the token has met. */
  outages = 0;
  #time = 0;
  /** The offset of the next hop within a rotation. */
  #offset = 0;
  /** The delay that the present rotation has accumulated, and until when it counts. */
  #excess = 0;
  #excessUntil = 0;
  /** The ring is still forming until this time. If the token is lost before then, forming starts again. */
  #formsUntil = 0;

  constructor(model: StabilityModel, budget: Budget, horizonMs: number) {
    this.#model = model;
    this.#budget = budget;
    this.#random = budget.random;
    this.#horizonMs = horizonMs;
    const run = { model, budget, horizonMs };
    let offset = 0;
    this.#offsets = model.hops.map(({ delayMs }) => {
      offset += delayMs;
      return offset - delayMs;
    });
    const count = model.hops.length;
    const role = (hop: number, isSender: boolean): Role => ({
      hop,
      offsetMs: this.#offsets[hop] ?? 0,
      leadMs: isSender ? 0 : (model.hops[hop]?.delayMs ?? 0),
    });
    const other = (hop: number) => (hop + 1) % count;
    this.#senders = model.hops.map(({ sender }, hop) => {
      const back = count === 2 ? role(other(hop), false) : undefined;
      return new LinkLife(run, sender, role(hop, true), back);
    });
    this.#receivers = model.hops.map(({ receiver }, hop) => {
      const same = count === 2 ? this.#senders[other(hop)] : undefined;
      return same ?? new LinkLife(run, receiver, role(hop, false));
    });
    this.#links = [...new Set([...this.#senders, ...this.#receivers])];
    for (const link of this.#links) this.#meet(link);
  }

  /** Simulates up to the horizon or the end of the budget, and returns the membership changes and the time reached. */
  run(): { changes: number; ms: number } {
    const aloneRate = tokenLossesPerDay(this.#model) / DAY_MS;
    let aloneAt = this.#exponential(aloneRate);
    let changes = 0;
    let link = this.#nextMet();
    for (;;) {
      const at = Math.min(link?.meets ?? Number.POSITIVE_INFINITY, aloneAt);
      if (this.#budget.isSpent) return { changes, ms: Math.max(this.#time, 1) };
      if (at >= this.#horizonMs) return { changes, ms: this.#horizonMs };
      if (link === undefined || aloneAt <= link.meets) {
        changes++;
        this.#reform(aloneAt + this.#model.timers.tokenMs, 0);
        aloneAt = this.#time + this.#exponential(aloneRate);
      } else {
        changes += this.#meetOutage(link);
        this.outages++;
      }
      link = this.#nextMet(link, this.#time + this.#model.rotationMs);
    }
  }

  /** Returns the link whose outage the token meets first. It recalculates the one just met and those that are near. */
  #nextMet(met?: LinkLife, near = Number.NEGATIVE_INFINITY): LinkLife | undefined {
    let next: LinkLife | undefined;
    let soonest = Number.POSITIVE_INFINITY;
    this.#budget.spend(this.#links.length >> 2);
    for (const link of this.#links) {
      if (link === met || link.meets < near) this.#meet(link);
      if (link.meets >= soonest) continue;
      soonest = link.meets;
      next = link;
    }
    return next;
  }

  /** Sets when the token first meets an outage of this link, skipping the outages that it misses. */
  #meet(link: LinkLife): void {
    link.meets = Number.POSITIVE_INFINITY;
    while (link.downAt < NEVER_MS && !this.#budget.isSpent) {
      this.#meetAs(link, link.role);
      if (link.otherRole) this.#meetAs(link, link.otherRole);
      if (link.meets < Number.POSITIVE_INFINITY) return;
      link.nextOutage();
    }
  }

  #meetAs(link: LinkLife, role: Role): void {
    const pass = this.#passDuring(link, role);
    if (pass >= link.meets) return;
    link.meets = pass;
    link.meetsOn = role.hop;
  }

  /** Returns when the token is first sent over the hop during the link's outage, or Infinity if it never is. */
  #passDuring(link: LinkLife, { offsetMs, leadMs }: Role): number {
    const { rotationMs, meanRotationMs } = this.#model;
    const ahead = offsetMs - this.#offset;
    const first = this.#time + (ahead < 0 ? ahead + rotationMs : ahead);
    const away = link.downAt - leadMs - first;
    let pass = first;
    // After a few rotations, the token's position is effectively random.
    if (away > 3 * rotationMs) pass += away + this.#random() * meanRotationMs;
    else if (away > 0) pass += Math.ceil(away / rotationMs) * rotationMs;
    return pass < link.upAt - leadMs ? pass : Number.POSITIVE_INFINITY;
  }

  /** Retries the token over a hop whose link is down, and returns the number of resulting membership changes. */
  #meetOutage(link: LinkLife): number {
    const { timers, rotationMs, fastDataUp } = this.#model;
    const hop = link.meetsOn;
    const { delayMs, loss } = this.#hopAt(hop);
    const sender = this.#senders[hop] ?? link;
    const receiver = this.#receivers[hop] ?? link;
    // With two nodes, the receiver's own retransmissions bring the sender's link up. With more, they go to another
    // node.
    const sendsAgainAt = fastDataUp && this.#links.length === 2 ? sender.firstPongAt : sender.upAt;
    const excess =
      link.meets < this.#excessUntil ? this.#excess : this.#lostElsewhere() * timers.retransmitMs;
    const before = link.meets + delayMs - rotationMs - excess; // The receiver last had the token then.
    for (let tries = 0; ; tries++) {
      this.#budget.spend(1);
      const sent = link.meets + tries * timers.retransmitMs;
      const arrives = sent + delayMs;
      if (arrives - before > timers.tokenMs) {
        const lostAt = before + timers.tokenMs;
        if (fastDataUp) this.#joinsBringUp(lostAt);
        const seenUpAt = (view: LinkLife) => (view.downAt < lostAt ? view.upAt : 0);
        return this.#reform(lostAt, Math.max(seenUpAt(sender), seenUpAt(receiver)));
      }
      if (sent >= sender.downAt && sent < sendsAgainAt) continue;
      if (this.#random() < loss) continue;
      if (arrives >= receiver.downAt && arrives < receiver.upAt) {
        if (!fastDataUp || arrives < receiver.firstPongAt) continue;
        receiver.upAt = arrives;
      }
      sender.upAt = Math.min(sender.upAt, sendsAgainAt);
      return this.#goOn(hop, arrives, excess + tries * timers.retransmitMs);
    }
  }

  /** Continues after the token got through late, and adds the losses of the rest of the rotation. */
  #goOn(hop: number, arrived: number, excess: number): number {
    const { timers, rotationMs, hops } = this.#model;
    const later = this.#lostElsewhere() * timers.retransmitMs;
    this.#time = arrived;
    this.#offset = this.#offsets[(hop + 1) % hops.length] ?? 0;
    this.#excess = excess + later;
    this.#excessUntil = arrived + rotationMs;
    if (rotationMs + this.#excess <= timers.tokenMs) return 0;
    return this.#reform(arrived + later, 0);
  }

  /**
   * Forms a new ring after the token was lost. If a link is still down at the consensus timeout, there are two changes,
   * because the ring forms first without that node and then with it.
   */
  #reform(lostAt: number, linkUpAt: number): number {
    const { timers, rotationMs, fastDataUp } = this.#model;
    const alone = linkUpAt > lostAt + timers.consensusMs;
    const wasForming = lostAt - timers.tokenMs < this.#formsUntil;
    // The rotations that form the ring are exposed to loss like any other, so they are simulated too.
    this.#time = Math.max(lostAt, linkUpAt);
    this.#offset = 0;
    this.#excess = 0;
    this.#excessUntil = 0;
    this.#formsUntil = this.#time + FORMING_ROTATIONS * rotationMs;
    // If join messages bring links up, all nodes start again together. Otherwise rings without some nodes form in
    // between.
    if (fastDataUp && wasForming) return 0;
    return alone ? 2 : 1;
  }

  /**
   * A node that has lost the token keeps sending join messages. With libknet 1.27 or later, they bring a link up after
   * one pong.
   */
  #joinsBringUp(lostAt: number): void {
    for (const link of this.#links) {
      if (link.downAt < lostAt) link.upAt = Math.min(link.upAt, Math.max(lostAt, link.firstPongAt));
    }
  }

  /** Draws the number of token packets that are lost on the other hops of a rotation. */
  #lostElsewhere(): number {
    const { tail } = this.#model.rotation;
    const draw = this.#random();
    let lost = 0;
    while (draw < (tail[lost + 1] ?? 0)) lost++;
    this.#budget.spend(lost >> 3);
    return lost;
  }

  #hopAt(at: number): Hop {
    const hop = this.#model.hops[at];
    if (hop === undefined) throw new RangeError(`no hop ${at}`);
    return hop;
  }

  #exponential(rate: number): number {
    return rate === 0 ? Number.POSITIVE_INFINITY : -Math.log(1 - this.#random()) / rate;
  }
}
