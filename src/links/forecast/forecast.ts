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
  /** HA is in use, so its watchdog fences a node that cannot write for 60 s. */
  ha: boolean;
  seed: number;
  /** The simulated duration of one run. */
  hours: number;
  runs: number;
  /** All hosts have libknet 1.27 or later, with which the ring breaks half as often. Pass false if that is unknown. */
  fastDataUp: boolean;
}

export const FORECAST_DEFAULTS: ForecastOptions = {
  ha: false,
  seed: 1,
  hours: 24,
  runs: 200,
  fastDataUp: false,
};

/** The expected behaviour of a ring with given settings. */
export interface RingForecast {
  totem: TotemSettings;
  figures: RingFigures;
  /** This is undefined if no ring can form. */
  changes?: MembershipChanges;
  verdict: Rating;
  beyond: BeyondMeasured;
}

export interface Forecast extends RingForecast {
  ring: RingReport;
  /** The cost of one node being unreachable, for several durations. The list is empty if no ring can form. */
  silences: SilenceCost[];
  weakest: { pair: WeakestPair; host?: WeakestHost };
  /** The number of similar hosts that can be added before the verdict gets worse. */
  moreHosts: number;
  watchdog: { limitMs: number; marginMs: number };
  measured: {
    /** The lowest ping count of any link. It is undefined if a link has none. */
    fewestProbes?: number;
    /** The number of link directions whose loss was not measured. */
    linksWithoutLoss: number;
    /** The highest loss that the measurement cannot rule out on any link. */
    lossBound: number;
    wanted?: ProbesWanted;
  };
}

/** The ring that the present node IDs produce, and the best possible one. */
interface RingReport {
  order: string[];
  rotationMs: number;
  best: { order: string[]; nodeids: number[]; rotationMs: number; exact: boolean };
}

/** Calculates the complete forecast for a mesh, with the ring in the order of its node IDs. */
export function forecast(mesh: Mesh, settingsFor: SettingsFor, options: ForecastOptions): Forecast {
  const order = ringOrder(mesh);
  const settings = settingsFor(mesh, order);
  const outlook = outlookOf(mesh, order, settings, options);
  const { colour } = outlook.verdict;
  const host = weakestHost(mesh, settingsFor, options);
  const probes = fewestProbes(mesh);
  const wanted = outlook.changes && probesWanted(mesh, order, settings, outlook.changes, options);
  return {
    ...outlook,
    ring: ringReport(mesh),
    silences: outlook.changes
      ? costOfSilences(stabilityModel(mesh, order, settings, options), options.seed)
      : [],
    weakest: { pair: weakestPair(mesh, settings), ...(host && { host }) },
    moreHosts: moreHostsThatFit(mesh, settingsFor, { ...options, colour }),
    watchdog: { limitMs: WATCHDOG_MS, marginMs: WATCHDOG_MS - outlook.figures.outageMs.crash },
    measured: {
      ...(probes !== undefined && { fewestProbes: probes }),
      linksWithoutLoss: linksOf(mesh).filter(({ link }) => link.loss === undefined).length,
      lossBound: Math.max(...linksOf(mesh).map(({ link }) => lossBounds(link).high)),
      ...(wanted && { wanted }),
    },
  };
}

/** Calculates the figures, membership changes and verdict of one ring with one set of settings. */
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
 * Decides whether the settings `then` are enough of an improvement over `now` to be mentioned after a join. They are if
 * they get a better verdict, tolerate a longer link outage, or block writes for less time after a power failure, or if
 * the present packets are too large for some path. Differences of up to 10 % are measurement noise.
 */
export function isWorthTuning(mesh: Mesh, now: TotemSettings, then: TotemSettings): boolean {
  // Ten pings without loss cannot rule out 25 % loss, which alone would call for other timeouts, so loss is ignored.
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

export function ringReport(mesh: Mesh): RingReport {
  const best = bestRing(mesh);
  const order = ringOrder(mesh);
  return {
    order: ringNames(mesh, order),
    rotationMs: rotationMs(mesh, order),
    best: { ...best, order: ringNames(mesh, best.order), nodeids: gappedIds(mesh.hosts.length) },
  };
}

/** The expected behaviour of a cluster after one more host has joined. */
export interface JoinForecast extends RingForecast {
  readonly hosts: number;
  /** The lowest ping count of any link. It is undefined if a link has none. */
  readonly fewestProbes: number | undefined;
  /** This is undefined if more pings would not change the forecast. */
  readonly wanted: ProbesWanted | undefined;
  /** The verdict with the settings that `tailmox tune` would choose. */
  readonly tuned: Colour;
}

/**
 * Forecasts a join with few simulation runs, in under half a second. The last host of the mesh is the joining one, and
 * `totem` stays in force. It assumes the older libknet, with which the ring breaks up to twice as often.
 */
export function joinForecast(mesh: Mesh, totem: TotemSettings, { ha }: { ha: boolean }): JoinForecast {
  const options = { ...FORECAST_DEFAULTS, ha, runs: 20 };
  const order = ringOrder(mesh);
  const outlook = outlookOf(mesh, order, totem, options);
  const { changes } = outlook;
  return {
    ...outlook,
    hosts: mesh.hosts.length,
    fewestProbes: fewestProbes(mesh),
    wanted: changes && probesWanted(mesh, order, totem, changes, options),
    tuned: outlookOf(mesh, order, tunedSettings(mesh, order).settings, options).verdict.colour,
  };
}
