import type { RingFigures } from "./delays.ts";
import type { LossView } from "./loss.ts";
import { linksOf, type Mesh, nameOf } from "./mesh.ts";
import { burstChangesPerDay } from "./outages.ts";
import { MOST_STEPS, type Simulation, type SimulationOptions, simulateRing } from "./simulate.ts";
import { allLinkDownsPerDay, DAY_MS, stabilityModel, tokenLossesPerDay } from "./stability.ts";
import { OUTAGE_LIMIT_MS, OUTAGE_LIMIT_WITHOUT_HA_MS, type TotemSettings, WATCHDOG_MS } from "./timers.ts";

export type Colour = "green" | "amber" | "red";

/** These thresholds are in membership changes per day (docs/dev/facts/corosync.md#settings-for-long-distances). */
export const GREEN_BELOW = 0.1;
const RED_FROM = 24;
/** From this delay on, the web interface feels slow. */
const SLOW_FILE_CHANGE_MS = 500;

export interface Rating {
  colour: Colour;
  /** The reasons why the verdict is not green, worst first. */
  reasons: { colour: Colour; text: string }[];
}

/**
 * Rates a ring by its figures and its membership changes per day, both at the likely loss and at the loss's upper
 * bound.
 */
export function ratingOf(
  figures: RingFigures,
  changes: { mean: number; highByMeasurement: number },
  { ha, beyond = {} }: { ha: boolean; beyond?: BeyondMeasured },
): Rating {
  const reasons: Rating["reasons"] = figures.impossible.map((text) => ({
    colour: "red",
    text: `the cluster cannot form because ${text}`,
  }));
  const add = (colour: Colour, text: string) => reasons.push({ colour, text });
  if (figures.impossible.length === 0) {
    if (changes.mean >= RED_FROM) add("red", `${perTime(changes.mean)} would make the cluster unstable`);
    else if (changes.mean >= GREEN_BELOW) add("amber", `${perTime(changes.mean)} are expected`);
    else if (changes.highByMeasurement >= GREEN_BELOW) {
      add(
        "amber",
        `the packet loss is not known precisely enough to rule out ${perTime(changes.highByMeasurement)}`,
      );
    }
  }
  const { crash } = figures.outageMs;
  const crashText = `a node failure blocks configuration changes for ${Math.round(crash / 1000)} s`;
  if (ha && crash > OUTAGE_LIMIT_MS) {
    add(
      "red",
      `${crashText}; HA fences nodes after ${WATCHDOG_MS / 1000} s, so the limit is ${OUTAGE_LIMIT_MS / 1000} s`,
    );
  } else if (crash > OUTAGE_LIMIT_WITHOUT_HA_MS) add("red", crashText);
  else if (crash > OUTAGE_LIMIT_MS) add("amber", `${crashText}, which is too long for HA`);
  if (figures.fileChangeMs >= SLOW_FILE_CHANGE_MS) {
    add(
      "amber",
      `a small change in /etc/pve takes ${(figures.fileChangeMs / 1000).toFixed(1)} s, so the web interface will be slow`,
    );
  }
  if (beyond.loss !== undefined) add("amber", beyond.loss);
  reasons.sort((a, b) => RANK[b.colour] - RANK[a.colour]);
  return { colour: reasons[0]?.colour ?? "green", reasons };
}

/** Formats a rate in a convenient unit, such as `3.1 membership changes an hour`. */
export function perTime(perDay: number): string {
  const [figure, unit] = ratePerTime(perDay);
  return figure === "0" ? "no membership change in years" : `${figure} membership changes ${unit}`;
}

/** Returns the figure and the unit of a rate separately. */
export function ratePerTime(perDay: number): [figure: string, unit: string] {
  if (perDay >= 24) return [figure(perDay / 24), "an hour"];
  if (perDay >= 1) return [figure(perDay), "a day"];
  if (perDay * 30 >= 0.1) return [figure(perDay * 30), "a month"];
  return perDay * 365 >= 0.05 ? [figure(perDay * 365), "a year"] : ["0", "a year"];
}

/** A higher rank is worse. */
export const RANK = { green: 0, amber: 1, red: 2 } as const;

function figure(value: number): string {
  return value >= 10 ? String(Math.round(value)) : value.toFixed(1);
}

/**
 * Measured counts were within this factor of the model (docs/dev/facts/corosync.md#simulation: within 2.7, and once 3.3).
 */
const MODEL_FACTOR = 3;

/** The expected number of spontaneous membership changes per day. */
export interface MembershipChanges {
  mean: number;
  /** `low` and `high` combine the errors of the loss measurement, the simulation and the model. */
  low: number;
  high: number;
  /** The rate at the upper bound of the measured loss, without the model's error. The verdict is based on it. */
  highByMeasurement: number;
  linkDownsPerDay: number;
  simulation: Simulation;
}

/** Forecasts the membership changes of a ring. The same seed gives the same result. */
export function membershipChanges(
  mesh: Mesh,
  order: readonly number[],
  settings: TotemSettings,
  options: SimulationOptions & { fastDataUp: boolean },
): MembershipChanges {
  const { fastDataUp } = options;
  const play = (losses: LossView) => {
    const model = stabilityModel(mesh, order, settings, { losses, fastDataUp });
    const simulation = simulateRing(
      model,
      losses === "likely" ? options : { ...options, runs: options.runs / 4 },
    );
    const { changes, days } = simulation;
    // If the simulation saw no change, only token loss remains, and that has a formula.
    const steady = changes === 0 ? tokenLossesPerDay(model) : changes / days;
    const perDay =
      steady + burstChangesPerDay(mesh, order, model, { seed: options.seed, steps: MOST_STEPS / 4 });
    const error = (1.96 * Math.sqrt(changes)) / days;
    return { perDay, low: Math.max(0, perDay - error), high: perDay + error, model, simulation };
  };
  const likely = play("likely");
  const least = play("low");
  const most = play("high");
  const highByMeasurement = Math.max(likely.perDay, most.perDay);
  // A ring cannot break more than once per token timeout, but a break may count as two changes.
  const mostBreaks = DAY_MS / likely.model.timers.tokenMs;
  return {
    mean: likely.perDay,
    low: Math.min(likely.low, least.low) / MODEL_FACTOR,
    high: Math.max(likely.perDay, Math.min(Math.max(likely.high, most.high) * MODEL_FACTOR, mostBreaks)),
    highByMeasurement,
    linkDownsPerDay: allLinkDownsPerDay(mesh, settings),
    simulation: likely.simulation,
  };
}

/** Estimates only the mean from a short simulation, which is enough to rank alternatives. */
export function roughChanges(
  mesh: Mesh,
  order: readonly number[],
  settings: TotemSettings,
  { seed, fastDataUp, losses = "likely" }: { seed: number; fastDataUp: boolean; losses?: LossView },
): number {
  const model = stabilityModel(mesh, order, settings, { losses, fastDataUp });
  // A forecast makes one such estimate for each host, so a larger ring gets less for each.
  const steps = (2 * MOST_STEPS) / Math.max(16, order.length);
  const { changes, days } = simulateRing(model, { seed, hours: 4, runs: 12, effort: 0.02, steps });
  const steady = changes === 0 ? tokenLossesPerDay(model) : changes / days;
  return steady + burstChangesPerDay(mesh, order, model, { seed, steps: steps / 2 });
}

/** The largest values with which real corosync was measured (docs/dev/facts/corosync.md#changes-under-loss). */
const MEASURED = { hosts: 7, rttMs: 1000, loss: 0.1 } as const;

/** The ways in which a mesh exceeds the measured range. The forecast is an extrapolation there. */
export interface BeyondMeasured {
  /** Loss beyond the measured range rules out a green verdict. */
  loss?: string;
  hosts?: string;
  rtt?: string;
}

export function beyondMeasured(mesh: Mesh): BeyondMeasured {
  const links = linksOf(mesh);
  const between = ({ from, to }: { from: number; to: number }) =>
    `${nameOf(mesh, from)} to ${nameOf(mesh, to)}`;
  const lossy = links.find(({ link }) => (link.loss ?? 0) > MEASURED.loss);
  const far = links.find(({ link }) => link.rttMs > MEASURED.rttMs);
  return {
    ...(lossy && {
      loss: `the link from ${between(lossy)} has ${Math.round((lossy.link.loss ?? 0) * 100)} % packet loss, and the model was tested only up to ${MEASURED.loss * 100} %`,
    }),
    ...(far && {
      rtt: `the RTT from ${between(far)} is ${Math.round(far.link.rttMs)} ms, and the model was tested only up to ${MEASURED.rttMs} ms`,
    }),
    ...(mesh.hosts.length > MEASURED.hosts && {
      hosts: `there are ${mesh.hosts.length} nodes, and the model was tested only with up to ${MEASURED.hosts}`,
    }),
  };
}
