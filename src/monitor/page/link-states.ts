import { FELT_LOSS } from "../../cluster/felt-loss.ts";
import type { ClusterView } from "../view.ts";

/** The worst state comes first. "away" means that the node at one end is offline. */
const LINK_STATES = ["down", "bad", "lossy", "relay", "unknown", "away", "good"] as const;
export type LinkState = (typeof LINK_STATES)[number];

/** Both directions of the link between two nodes. */
export interface Line {
  readonly ends: readonly [string, string];
  readonly state: LinkState;
  readonly rttSeconds: number | null;
  readonly lossRatio: number | null;
  /** The state as text, for users who cannot see the colour. */
  readonly words: string;
}

/** The timeouts that `tailmox up` sets were tested with up to 10 % loss in each direction (docs/dev/evidence). */
const BAD = 0.2;

type Link = ClusterView["links"][number];

/**
 * Returns one link per pair of nodes, worst first. The worse direction counts, because it is enough to break the ring.
 */
export function linesOf({ members, links }: Pick<ClusterView, "members" | "links">): Line[] {
  const isOff = new Map(members.map(({ name, online }) => [name, online === false]));
  const lines = pairsOf(members.map(({ name }) => name)).map(([a, b]): Line => {
    const seen = links.filter(({ from, to }) => (from === a && to === b) || (from === b && to === a));
    const rttSeconds = worst(seen.map((link) => link.rttSeconds));
    const lossRatio = worst(seen.map((link) => link.lossRatio));
    const off = [a, b].filter((name) => isOff.get(name));
    const isHeard = seen.some(({ up }) => up === true);
    const state = off.length > 0 && !isHeard ? "away" : stateOf(seen, lossRatio);
    const words = state === "away" ? `${off.join(" and ")} offline` : formatState(state, seen);
    // Missing replies from an offline node say nothing about the link, and neither do its last ones.
    if (state === "away") return { ends: [a, b], state, rttSeconds: null, lossRatio: null, words };
    return { ends: [a, b], state, rttSeconds, lossRatio, words };
  });
  return lines.toSorted(
    (a, b) =>
      LINK_STATES.indexOf(a.state) - LINK_STATES.indexOf(b.state) || (b.lossRatio ?? 0) - (a.lossRatio ?? 0),
  );
}

function stateOf(seen: readonly Link[], lossRatio: number | null): LinkState {
  if (seen.some(({ up }) => up === false)) return "down";
  if (lossRatio !== null && lossRatio >= BAD) return "bad";
  if (lossRatio !== null && lossRatio >= FELT_LOSS) return "lossy";
  if (seen.some(({ path }) => path === "relay")) return "relay";
  return seen.some(({ up, rttSeconds }) => up === true || rttSeconds !== null) ? "good" : "unknown";
}

function formatState(state: LinkState, seen: readonly Link[]): string {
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

/** The highest known value. */
export function worst(values: readonly (number | null)[]): number | null {
  const known = values.filter((value) => value !== null);
  return known.length === 0 ? null : Math.max(...known);
}

function pairsOf(names: readonly string[]): [string, string][] {
  return names.flatMap((a, index) => names.slice(index + 1).map((b): [string, string] => [a, b]));
}
