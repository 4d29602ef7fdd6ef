import { FELT_LOSS } from "../../cluster/felt-loss.ts";
import { ringFigures } from "./delays.ts";
import type { Link } from "./matrix.ts";
import { linkOf, linksOf, type Mesh, nameOf, without } from "./mesh.ts";
import { ringOrder } from "./ring.ts";
import { linkDownsPerDay } from "./stability.ts";
import type { TotemSettings } from "./timers.ts";
import {
  type BeyondMeasured,
  beyondMeasured,
  type Colour,
  GREEN_BELOW,
  type MembershipChanges,
  ratingOf,
  roughChanges,
} from "./verdict.ts";

/** Returns the settings for a ring. They are either fixed or derived from the mesh. */
export type SettingsFor = (mesh: Mesh, order: readonly number[]) => TotemSettings;

export interface WeakestPair {
  names: [string, string];
  rttMs: number;
  /** This is undefined if the loss was not measured. */
  loss?: number;
  linkDownsPerDay: number;
}

export interface WeakestHost {
  name: string;
  /** The forecast for the remaining hosts. */
  without: { rotationMs: number; membershipChangesPerDay: number; verdict: Colour };
}

/**
 * Finds the pair with the most packet loss. If no pair loses much, it is the pair whose links would go down most often,
 * or else the one with the highest latency.
 */
export function weakestPair(mesh: Mesh, settings: TotemSettings): WeakestPair {
  let worst: WeakestPair | undefined;
  for (const { from: a, to: b, link: there } of linksOf(mesh)) {
    if (a > b) continue;
    const back = linkOf(mesh, b, a);
    const pair: WeakestPair = {
      names: [nameOf(mesh, a), nameOf(mesh, b)],
      rttMs: Math.max(there.rttMs, back.rttMs),
      ...((there.loss ?? back.loss) !== undefined && { loss: Math.max(there.loss ?? 0, back.loss ?? 0) }),
      linkDownsPerDay: linkDownsPerDay(mesh, settings, a, b) + linkDownsPerDay(mesh, settings, b, a),
    };
    if (worst === undefined || isWeaker(pair, worst)) worst = pair;
  }
  if (worst === undefined) throw new RangeError("a mesh of one host");
  return worst;
}

/**
 * Finds the host whose removal helps the others most. Returns undefined for two hosts, because neither can be spared.
 */
export function weakestHost(
  mesh: Mesh,
  settingsFor: SettingsFor,
  options: { ha: boolean; seed: number; fastDataUp: boolean },
): WeakestHost | undefined {
  if (mesh.hosts.length < 3) return undefined;
  const rests = mesh.hosts.map(({ name }): WeakestHost => {
    const rest = without(mesh, [name]);
    return { name, without: roughOutlook(rest, settingsFor, { ...options, beyond: beyondMeasured(rest) }) };
  });
  return rests.reduce((best, rest) => (isBetter(rest, best) ? rest : best));
}

/** Rates another set of hosts from a short simulation. */
function roughOutlook(
  mesh: Mesh,
  settingsFor: SettingsFor,
  options: { ha: boolean; seed: number; fastDataUp: boolean; beyond?: BeyondMeasured },
): WeakestHost["without"] {
  const order = ringOrder(mesh);
  const settings = settingsFor(mesh, order);
  const changes = roughChanges(mesh, order, settings, options);
  const figures = ringFigures(mesh, order, settings);
  const { colour } = ratingOf(figures, { mean: changes, highByMeasurement: changes }, options);
  return { rotationMs: figures.rotationMs, membershipChangesPerDay: changes, verdict: colour };
}

function isWeaker(a: WeakestPair, b: WeakestPair): boolean {
  // This is the loss in one direction, which is about half the loss of a round trip.
  const [loss, other] = [a.loss ?? 0, b.loss ?? 0];
  if (Math.max(loss, other) >= FELT_LOSS / 2 && loss !== other) return loss > other;
  const seldom = 0.01;
  if (Math.max(a.linkDownsPerDay, b.linkDownsPerDay) < seldom) return a.rttMs > b.rttMs;
  return a.linkDownsPerDay > b.linkDownsPerDay;
}

/**
 * Membership changes decide if they are frequent and differ by more than noise. Otherwise the rotation time decides.
 */
function isBetter({ without: a }: WeakestHost, { without: b }: WeakestHost): boolean {
  const [fewer, more] = [a, b].map((rest) => rest.membershipChangesPerDay).sort((x, y) => x - y);
  const differ = (more ?? 0) >= GREEN_BELOW && (more ?? 0) > 1.3 * (fewer ?? 0);
  return differ ? a.membershipChangesPerDay === fewer : a.rotationMs < b.rotationMs;
}

/** Larger clusters have not been studied. */
const MOST_HOSTS = 32;

/**
 * Counts how many hosts can be added before the verdict gets worse than `colour`. Each added host has the latency and
 * loss of the median pair to all others, and so adds one such hop to the ring.
 */
export function moreHostsThatFit(
  mesh: Mesh,
  settingsFor: SettingsFor,
  options: { colour: Colour; ha: boolean; seed: number; fastDataUp: boolean },
): number {
  const { colour } = options;
  if (colour === "red") return 0;
  const typical = medianLink(mesh);
  let larger = mesh;
  for (let more = 0; ; more++) {
    if (larger.hosts.length >= MOST_HOSTS) return more;
    larger = oneMore(larger, typical);
    const { verdict } = roughOutlook(larger, settingsFor, options);
    if (verdict === "red" || (colour === "green" && verdict === "amber")) return more;
  }
}

function oneMore(mesh: Mesh, link: Link): Mesh {
  const rows = mesh.links.map((row) => [...row, link]);
  return {
    hosts: [...mesh.hosts, { name: `one more (${mesh.hosts.length + 1})` }],
    links: [...rows, [...mesh.hosts.map(() => link), undefined]],
  };
}

function medianLink(mesh: Mesh): Link {
  const links = linksOf(mesh)
    .map(({ link }) => link)
    .sort((a, b) => a.rttMs - b.rttMs);
  const middle = links[Math.floor(links.length / 2)];
  if (middle === undefined) throw new RangeError("a mesh of one host");
  return { ...middle, oneWayMs: middle.rttMs / 2 };
}

/** This rate of pings per link puts no noticeable load on it. */
const PROBES_PER_SECOND = 10;

/** The number of pings per link that would tighten the forecast, provided that they find no more loss than before. */
export interface ProbesWanted {
  probes: number;
  minutes: number;
  /** The resulting upper bound, in membership changes per day. */
  wouldBound: number;
}

/** Returns undefined if the measurement does not limit the forecast, or if the matrix has no ping counts. */
export function probesWanted(
  mesh: Mesh,
  order: readonly number[],
  settings: TotemSettings,
  { mean, highByMeasurement }: MembershipChanges,
  options: { seed: number; fastDataUp: boolean },
): ProbesWanted | undefined {
  const sent = mesh.links.flat().flatMap((link) => (link?.sent === undefined ? [] : [link.sent]));
  const goal = Math.max(GREEN_BELOW, 2 * mean);
  if (sent.length === 0 || highByMeasurement < goal) return undefined;
  for (const probes of [300, 1_000, 3_000, 10_000, 30_000, 100_000]) {
    if (probes <= Math.min(...sent)) continue;
    const bound = roughChanges(measuredBetter(mesh, probes), order, settings, { ...options, losses: "high" });
    if (bound < goal)
      return { probes, minutes: Math.ceil(probes / PROBES_PER_SECOND / 60), wouldBound: bound };
  }
  return undefined;
}

function measuredBetter(mesh: Mesh, probes: number): Mesh {
  const better = (link: Link): Link => {
    const loss = link.loss ?? 0;
    return { ...link, loss, sent: probes, lost: Math.ceil(loss * probes) };
  };
  return { hosts: mesh.hosts, links: mesh.links.map((row) => row.map((link) => link && better(link))) };
}
