import {
  moreHostsThatFit,
  type ProbesWanted,
  probesWanted,
  type SettingsFor,
  type WeakestHost,
  type WeakestPair,
  weakestHost,
  weakestPair,
} from "./advice.ts";
import { type RingFigures, ringFigures } from "./delays.ts";
import { fewestProbes, lossBounds } from "./loss.ts";
import type { Link } from "./matrix.ts";
import { linksOf, type Mesh } from "./mesh.ts";
import { costOfSilences, type SilenceCost } from "./outages.ts";
import { bestRing, gappedIds, ringNames, ringOrder, rotationMs } from "./ring.ts";
import { stabilityModel } from "./stability.ts";
import { type TotemSettings, tunedSettings, WATCHDOG_MS } from "./timers.ts";
import {
  type BeyondMeasured,
  beyondMeasured,
  type Colour,
  type MembershipChanges,
  membershipChanges,
  RANK,
  type Rating,
  ratingOf,
} from "./verdict.ts";

export interface ForecastOptions {
  /** HA resources are used: its watchdog resets hosts that cannot write for 60 s. */
  ha: boolean;
  seed: number;
  /** Simulated time of one run, hours. */
  hours: number;
  runs: number;
  /** The hosts' libknet is 1.27 or later, which breaks half as often; where unknown, say no. */
  fastDataUp: boolean;
}

export const FORECAST_DEFAULTS: ForecastOptions = {
  ha: false,
  seed: 1,
  hours: 24,
  runs: 200,
  fastDataUp: false,
};

/** What a ring with given settings will be like. */
export interface RingForecast {
  totem: TotemSettings;
  figures: RingFigures;
  /** Undefined where no ring can form at all. */
  changes?: MembershipChanges;
  verdict: Rating;
  beyond: BeyondMeasured;
}

export interface Forecast extends RingForecast {
  ring: RingReport;
  /** What it costs when one host is cut off for so long; empty where no ring can form. */
  silences: SilenceCost[];
  weakest: { pair: WeakestPair; host?: WeakestHost };
  /** More hosts like these before the verdict gets worse. */
  moreHosts: number;
  watchdog: { limitMs: number; marginMs: number };
  measured: {
    /** The fewest probes behind any link; undefined where some link does not tell. */
    fewestProbes?: number;
    /** Directed links whose loss nobody measured. */
    linksWithoutLoss: number;
    /** The most loss that the measurement leaves open on any link. */
    lossBound: number;
    wanted?: ProbesWanted;
  };
}

/** The ring as its ids make it, and as they could. */
interface RingReport {
  order: string[];
  rotationMs: number;
  best: { order: string[]; nodeids: number[]; rotationMs: number; exact: boolean };
}

/** The whole forecast of a mesh in the order of its nodeids, with settings that may follow from it. */
export function forecast(mesh: Mesh, settingsFor: SettingsFor, options: ForecastOptions): Forecast {
  const order = ringOrder(mesh);
  const settings = settingsFor(mesh, order);
  const context = outlookOf(mesh, order, settings, options);
  const { colour } = context.verdict;
  const host = weakestHost(mesh, settingsFor, options);
  const probes = fewestProbes(mesh);
  const wanted = context.changes && probesWanted(mesh, order, settings, context.changes, options);
  return {
    ...context,
    ring: ringReport(mesh),
    silences: context.changes
      ? costOfSilences(stabilityModel(mesh, order, settings, options), options.seed)
      : [],
    weakest: { pair: weakestPair(mesh, settings), ...(host && { host }) },
    moreHosts: moreHostsThatFit(mesh, settingsFor, { ...options, colour }),
    watchdog: { limitMs: WATCHDOG_MS, marginMs: WATCHDOG_MS - context.figures.outageMs.crash },
    measured: {
      ...(probes !== undefined && { fewestProbes: probes }),
      linksWithoutLoss: [...linksOf(mesh)].filter(({ link }) => link.loss === undefined).length,
      lossBound: Math.max(...[...linksOf(mesh)].map(({ link }) => lossBounds(link).high)),
      ...(wanted && { wanted }),
    },
  };
}

/** Figures, changes and verdict of one ring with one set of settings. */
export function outlookOf(
  mesh: Mesh,
  order: readonly number[],
  totem: TotemSettings,
  options: ForecastOptions,
): RingForecast {
  const figures = ringFigures(mesh, order, totem);
  const changes = figures.impossible.length > 0 ? undefined : membershipChanges(mesh, order, totem, options);
  const beyond = beyondMeasured(mesh);
  const verdict = ratingOf(figures, changes ?? { mean: 0, highByMeasurement: 0 }, { ...options, beyond });
  return { totem, figures, ...(changes && { changes }), verdict, beyond };
}

/**
 * Whether a cluster is better off with the settings `then` than with `now`: only such are worth a word after a join.
 * They are, where they are rated better, where a longer silence costs nothing, where writes stop for a shorter time
 * after a power cut, or where packets are too large for some path now. What differs by a tenth differs from one
 * measurement to the next.
 */
export function isWorthTuning(mesh: Mesh, now: TotemSettings, then: TotemSettings): boolean {
  // Ten echoes without loss leave a quarter of it possible, which alone would speak for other timers.
  const links = mesh.links.map((row) => row.map((link) => link && { ...delaysOf(link), loss: 0 }));
  const order = ringOrder(mesh);
  const options = { ...FORECAST_DEFAULTS, runs: 20 };
  const [present, other] = [now, then].map((totem) => outlookOf({ ...mesh, links }, order, totem, options));
  if (!present || !other) return false;
  return (
    RANK[present.verdict.colour] > RANK[other.verdict.colour] ||
    present.figures.survivesOutageMs < 0.9 * other.figures.survivesOutageMs ||
    present.figures.outageMs.crash > 1.1 * other.figures.outageMs.crash ||
    (then.knet_mtu > 0 && now.knet_mtu > then.knet_mtu)
  );
}

function delaysOf({ rttMs, oneWayMs, jitterMs }: Link): Link {
  return { rttMs, oneWayMs, jitterMs };
}

/** Order and rotation by the present ids, and the best there is. */
export function ringReport(mesh: Mesh): RingReport {
  const best = bestRing(mesh);
  const order = ringOrder(mesh);
  return {
    order: ringNames(mesh, order),
    rotationMs: rotationMs(mesh, order),
    best: { ...best, order: ringNames(mesh, best.order), nodeids: gappedIds(mesh.hosts.length) },
  };
}

/** What a cluster will be like with one host more. */
export interface JoinForecast extends RingForecast {
  readonly hosts: number;
  /** Behind the loss of each link; undefined where some link does not tell. */
  readonly fewestProbes: number | undefined;
  /** Undefined: more of them would not change what is said. */
  readonly wanted: ProbesWanted | undefined;
  /** With the settings of `tailmox tune`. */
  readonly tuned: Colour;
}

/**
 * The forecast of a join from few runs: under half a second. The last host of the mesh is the joiner; `totem` is in
 * force and stays so. Of libknet the older one is assumed, which breaks up to twice as often.
 */
export function joinForecast(mesh: Mesh, totem: TotemSettings, { ha }: { ha: boolean }): JoinForecast {
  const options = { ...FORECAST_DEFAULTS, ha, runs: 20 };
  const order = ringOrder(mesh);
  const context = outlookOf(mesh, order, totem, options);
  const { changes } = context;
  return {
    ...context,
    hosts: mesh.hosts.length,
    fewestProbes: fewestProbes(mesh),
    wanted: changes && probesWanted(mesh, order, totem, changes, options),
    tuned: outlookOf(mesh, order, tunedSettings(mesh, order).settings, options).verdict.colour,
  };
}
