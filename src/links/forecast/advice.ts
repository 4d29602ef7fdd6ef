import { ringFigures } from "./delays.ts";
import { FELT_LOSS } from "./loss.ts";
import type { Link } from "./matrix.ts";
import { linkOf, linksOf, type Mesh, nameOf, without } from "./mesh.ts";
import { ringOrder, rotationMs } from "./ring.ts";
import { linkDownsPerDay } from "./stability.ts";
import type { TotemSettings } from "./timers.ts";
import {
  beyondMeasured,
  type Colour,
  GREEN_BELOW,
  type MembershipChanges,
  ratingOf,
  roughChanges,
} from "./verdict.ts";

/** Settings for a ring: fixed ones, or such as follow from the mesh. */
export type SettingsFor = (mesh: Mesh, order: readonly number[]) => TotemSettings;

export interface WeakestPair {
  names: [string, string];
  rttMs: number;
  /** Undefined where nobody measured it. */
  loss?: number;
  linkDownsPerDay: number;
}

export interface WeakestHost {
  name: string;
  /** What the rest would be. */
  without: { rotationMs: number; membershipChangesPerDay: number; verdict: Colour };
}

/** The pair that loses most packets; where none loses many, the one whose links would go down most often, or the farthest. */
export function weakestPair(mesh: Mesh, settings: TotemSettings): WeakestPair {
  let worst: WeakestPair | undefined;
  for (const a of mesh.hosts.keys()) {
    for (const b of mesh.hosts.keys()) {
      if (a >= b) continue;
      const [there, back] = [linkOf(mesh, a, b), linkOf(mesh, b, a)];
      const pair: WeakestPair = {
        names: [nameOf(mesh, a), nameOf(mesh, b)],
        rttMs: Math.max(there.rttMs, back.rttMs),
        ...((there.loss ?? back.loss) !== undefined && { loss: Math.max(there.loss ?? 0, back.loss ?? 0) }),
        linkDownsPerDay: linkDownsPerDay(mesh, settings, a, b) + linkDownsPerDay(mesh, settings, b, a),
      };
      if (worst === undefined || isWeaker(pair, worst)) worst = pair;
    }
  }
  if (worst === undefined) throw new RangeError("a mesh of one host");
  return worst;
}

/** The host without which the others are best off; undefined with two hosts, of which none can be spared. */
export function weakestHost(
  mesh: Mesh,
  settingsFor: SettingsFor,
  options: { ha: boolean; seed: number; fastDataUp: boolean },
): WeakestHost | undefined {
  if (mesh.hosts.length < 3) return undefined;
  const rests = mesh.hosts.map(({ name }): WeakestHost => {
    const rest = without(mesh, [name]);
    const order = ringOrder(rest);
    const settings = settingsFor(rest, order);
    const changes = roughChanges(rest, order, settings, options);
    const { colour } = ratingOf(
      ringFigures(rest, order, settings),
      { mean: changes, highByMeasurement: changes },
      { ...options, beyond: beyondMeasured(rest) },
    );
    return {
      name,
      without: { rotationMs: rotationMs(rest, order), membershipChangesPerDay: changes, verdict: colour },
    };
  });
  return rests.reduce((best, rest) => (isBetter(rest, best) ? rest : best));
}

function isWeaker(a: WeakestPair, b: WeakestPair): boolean {
  // Of one way; those of a round trip are about twice as many.
  const [loss, other] = [a.loss ?? 0, b.loss ?? 0];
  if (Math.max(loss, other) >= FELT_LOSS / 2 && loss !== other) return loss > other;
  const seldom = 0.01;
  if (Math.max(a.linkDownsPerDay, b.linkDownsPerDay) < seldom) return a.rttMs > b.rttMs;
  return a.linkDownsPerDay > b.linkDownsPerDay;
}

/** Fewer changes count where there are changes to speak of and the difference is no noise; else the rotation. */
function isBetter({ without: a }: WeakestHost, { without: b }: WeakestHost): boolean {
  const [fewer, more] = [a, b].map((rest) => rest.membershipChangesPerDay).sort((x, y) => x - y);
  const differ = (more ?? 0) >= GREEN_BELOW && (more ?? 0) > 1.3 * (fewer ?? 0);
  return differ ? a.membershipChangesPerDay === fewer : a.rotationMs < b.rotationMs;
}

/** Clusters beyond this size were not looked at. */
const MOST_HOSTS = 32;

/**
 * How many more hosts fit before the verdict gets worse than `colour`, each as far from all others as the median
 * pair and as lossy; each adds one such hop to the ring.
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
    const order = ringOrder(larger);
    const settings = settingsFor(larger, order);
    const changes = roughChanges(larger, order, settings, options);
    const figures = ringFigures(larger, order, settings);
    const verdict = ratingOf(figures, { mean: changes, highByMeasurement: changes }, options);
    if (verdict.colour === "red" || (colour === "green" && verdict.colour === "amber")) return more;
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
  const links = [...linksOf(mesh)].map(({ link }) => link).sort((a, b) => a.rttMs - b.rttMs);
  const middle = links[Math.floor(links.length / 2)];
  if (middle === undefined) throw new RangeError("a mesh of one host");
  return { ...middle, oneWayMs: middle.rttMs / 2 };
}

/** So many probes a second and link are gentle. */
const PROBES_PER_SECOND = 10;

/** How many probes per link would bound the changes, if they find no more loss than those before. */
export interface ProbesWanted {
  probes: number;
  minutes: number;
  /** The bound they would give, changes a day. */
  wouldBound: number;
}

/** Undefined where the measurement is no limit to the forecast, or nobody told how many probes it had. */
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
