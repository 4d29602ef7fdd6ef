import {
  downAfterMs,
  effectivePingIntervalMs,
  KNET_PATIENCE_MS,
  type KnetLink,
  pingsThatDrop,
} from "./loss.ts";
import { type Budget, normalDraw } from "./random.ts";
import type { StabilityModel } from "./stability.ts";

/** The use of a link by one hop, at either its sending or its receiving end. */
export interface Role {
  hop: number;
  /** `offsetMs` is when the hop occurs in a rotation. `leadMs` is the packet's travel time, or 0 at the sending end. */
  offsetMs: number;
  leadMs: number;
}

/** What the links of one simulation run share. */
interface Run {
  readonly model: StabilityModel;
  readonly budget: Budget;
  readonly horizonMs: number;
}

/** Setting up a link takes about as long as this many steps of the simulation. */
const SETUP_STEPS = 20;

/** Simulates one link over time: when it next goes down, and when pongs bring it back up. */
export class LinkLife {
  readonly link: KnetLink;
  readonly role: Role;
  /** With two nodes, the same link sends on one hop and receives on the other. */
  readonly otherRole: Role | undefined;
  downAt = 0;
  firstPongAt = 0;
  upAt = 0;
  /** The time at which the token first runs into this outage, or Infinity if it never does. */
  meets = 0;
  /** The hop on which the token runs into this outage. */
  meetsOn = 0;

  readonly #model: StabilityModel;
  readonly #random: () => number;
  readonly #horizonMs: number;
  readonly #interval: number;
  /** The link survives fewer consecutive losses than this, whatever the jitter. */
  readonly #fewest: number;
  readonly #shortRun: { mean: number; variance: number };
  readonly #logOfAnswered: number;
  readonly #logOfNotLongEnough: number;
  /** The time from the last answered ping until the link is marked down. */
  readonly #downAfter: number;
  /** The time of an answered ping, from which the search for the next outage starts. */
  #clock: number;

  constructor({ model, budget, horizonMs }: Run, link: KnetLink, role: Role, otherRole?: Role) {
    this.link = link;
    this.role = role;
    this.otherRole = otherRole;
    this.#model = model;
    this.#random = budget.random;
    this.#horizonMs = horizonMs;
    this.#interval = effectivePingIntervalMs(model.timers);
    const early = Math.max(0, link.rttMs - link.jitterMs);
    this.#fewest = Math.max(1, pingsThatDrop(link, model.timers, early, link.rttMs + link.jitterMs));
    this.#shortRun = cycleOfShortRun(link.pingLoss, this.#fewest);
    this.#logOfAnswered = Math.log1p(-link.pingLoss);
    this.#logOfNotLongEnough = Math.log1p(-(link.pingLoss ** (this.#fewest - 1)));
    this.#downAfter = downAfterMs(link, model.timers);
    budget.spend(SETUP_STEPS + (this.#fewest >> 3));
    this.#clock = this.#random() * this.#interval;
    this.nextOutage();
  }

  /** Finds the next outage after the present one. */
  nextOutage(): void {
    const { link } = this;
    const { timers } = this.#model;
    for (;;) {
      this.#clock += this.#pingsToRun() * this.#interval;
      if (link.jitterMs === 0) {
        // Without jitter, every sufficiently long run of losses takes the link down after the same time.
        this.downAt = this.#clock + this.#downAfter;
        this.#comeBack(this.#fewest);
        return;
      }
      const pong = this.#rtt();
      const dropping = pingsThatDrop(link, timers, pong, this.#rtt());
      let failed = this.#fewest;
      while (failed < dropping && this.#random() < link.pingLoss) failed++;
      if (failed < dropping) {
        this.#clock += (failed + 1) * this.#interval; // The ping after the run was answered.
        if (this.#clock < this.#horizonMs) continue;
        // With much jitter, the search could go on for millions of runs of losses that are too short.
        this.downAt = this.firstPongAt = this.upAt = Number.POSITIVE_INFINITY;
        return;
      }
      this.downAt = this.#clock + downAfterMs(link, timers, pong);
      this.#comeBack(failed);
      return;
    }
  }

  /** Pings continue while the link is down. By default, the third pong brings it up. */
  #comeBack(failed: number): void {
    let pings = failed;
    for (let pongs = 0; pongs <= this.#model.timers.pongCount; pongs++) {
      pings += 1 + this.#pingsLost();
      if (pongs === 0) this.firstPongAt = this.#clock + pings * this.#interval + this.#rtt();
    }
    this.upAt = this.#clock + pings * this.#interval + this.#rtt();
    this.#clock += pings * this.#interval;
    const patientUntil = this.downAt + KNET_PATIENCE_MS - this.#random() * 1000;
    const early = patientUntil - this.#downAfter - this.#clock;
    if (early > 0) this.#clock += Math.ceil(early / this.#interval) * this.#interval;
  }

  /**
   * Draws the number of pings from an answered one to the last answered one before a sufficiently long run of losses.
   */
  #pingsToRun(): number {
    const q = this.link.pingLoss;
    if (q === 0) return Number.POSITIVE_INFINITY;
    const short = this.#fewest === 1 ? 0 : geometric(this.#random, this.#logOfNotLongEnough);
    let pings = geometric(this.#random, this.#logOfAnswered);
    if (short === 0) return pings;
    const { mean, variance } = this.#shortRun;
    if (short > 24) {
      return (
        pings +
        Math.max(2 * short, Math.round(short * mean + Math.sqrt(short * variance) * normalDraw(this.#random)))
      );
    }
    for (let i = 0; i < short; i++) {
      let run = 1;
      while (run < this.#fewest - 1 && this.#random() < q) run++;
      pings += geometric(this.#random, this.#logOfAnswered) + run + 1;
    }
    return pings;
  }

  /** Draws the number of lost pings before the next answered one. At low loss, a loop is cheaper than a logarithm. */
  #pingsLost(): number {
    const q = this.link.pingLoss;
    if (q > 0.5) return geometric(this.#random, Math.log(q));
    let lost = 0;
    while (this.#random() < q) lost++;
    return lost;
  }

  #rtt(): number {
    const { rttMs, jitterMs } = this.link;
    if (jitterMs === 0) return rttMs;
    return Math.max(0, rttMs + (this.#random() + this.#random() - 1) * jitterMs);
  }
}

/** Draws the number of failures before the first success, given the logarithm of the probability of failure. */
function geometric(random: () => number, logOfFailure: number): number {
  return Math.floor(Math.log(1 - random()) / logOfFailure);
}

/**
 * Returns the mean and variance of the number of pings in one cycle of answered pings and fewer than `enough` lost
 * ones.
 */
function cycleOfShortRun(q: number, enough: number): { mean: number; variance: number } {
  if (q === 0 || enough === 1) return { mean: 0, variance: 0 };
  let total = 0;
  let mean = 0;
  let square = 0;
  for (let run = 1, chance = 1; run < enough && chance > 1e-30; run++, chance *= q) {
    total += chance;
    mean += chance * run;
    square += chance * run * run;
  }
  mean /= total;
  return { mean: (1 - q) / q + mean + 1, variance: (1 - q) / q ** 2 + square / total - mean ** 2 };
}
