import { FELT_LOSS } from "../../../links/forecast/loss.ts";
import type { ClusterView } from "../view.ts";

/** Worst first. "away": the member at one end is off, and that is what there is to say. */
const LINE_STATES = ["down", "bad", "lossy", "relay", "unknown", "away", "good"] as const;
export type LineState = (typeof LINE_STATES)[number];

/** Both directions between two members. */
export interface Line {
  readonly ends: readonly [string, string];
  readonly state: LineState;
  readonly rttSeconds: number | null;
  readonly lossRatio: number | null;
  /** In words, for those who do not see the colour. */
  readonly words: string;
}

/** The timers of `tailmox up` were seen to bear 10 % in each direction, and no more was tried (docs/evidence). */
const BAD = 0.2;

type Link = ClusterView["links"][number];

/** One for each pair, worst first. Of what the two ends saw the worse counts: one of them is enough to break a ring. */
export function linesOf({ members, links }: Pick<ClusterView, "members" | "links">): Line[] {
  const isOff = new Map(members.map(({ name, online }) => [name, online === false]));
  const lines = pairsOf(members.map(({ name }) => name)).map(([a, b]): Line => {
    const seen = links.filter(({ from, to }) => (from === a && to === b) || (from === b && to === a));
    const rttSeconds = worst(seen.map((link) => link.rttSeconds));
    const lossRatio = worst(seen.map((link) => link.lossRatio));
    const off = [a, b].filter((name) => isOff.get(name));
    const isHeard = seen.some(({ up }) => up === true);
    const state = off.length > 0 && !isHeard ? "away" : stateOf(seen, lossRatio);
    const words = state === "away" ? `${off.join(" and ")} offline` : wordsOf(state, seen);
    // That nothing comes back from a member that is off says nothing of the line.
    return { ends: [a, b], state, rttSeconds, lossRatio: state === "away" ? null : lossRatio, words };
  });
  return lines.toSorted(
    (a, b) =>
      LINE_STATES.indexOf(a.state) - LINE_STATES.indexOf(b.state) || (b.lossRatio ?? 0) - (a.lossRatio ?? 0),
  );
}

function stateOf(seen: readonly Link[], lossRatio: number | null): LineState {
  if (seen.some(({ up }) => up === false)) return "down";
  if (lossRatio !== null && lossRatio >= BAD) return "bad";
  if (lossRatio !== null && lossRatio >= FELT_LOSS) return "lossy";
  if (seen.some(({ path }) => path === "relay")) return "relay";
  return seen.some(({ up, rttSeconds }) => up === true || rttSeconds !== null) ? "good" : "unknown";
}

function wordsOf(state: LineState, seen: readonly Link[]): string {
  if (state === "unknown") return "unknown";
  if (state === "down") {
    const deaf = seen.filter(({ up }) => up === false);
    const [only] = deaf;
    return deaf.length === 1 && only && seen.length > 1
      ? `down: ${only.from} receives nothing from ${only.to}`
      : "down";
  }
  if (seen.some(({ path }) => path === "relay")) return "DERP relay";
  return seen.some(({ path }) => path === "direct") ? "direct" : "up";
}

/** The higher of what is known. */
export function worst(values: readonly (number | null)[]): number | null {
  const known = values.filter((value) => value !== null);
  return known.length === 0 ? null : Math.max(...known);
}

export function pairsOf(names: readonly string[]): [string, string][] {
  return names.flatMap((a, place) => names.slice(place + 1).map((b): [string, string] => [a, b]));
}
