/**
 * The layout of the map: the sites are boxes below each other, with their nodes, and the links are arcs beside
 * them. One unit is about one pixel on a phone.
 */

export interface Box {
  /** `x` and `y` are the centre of the box. */
  readonly x: number;
  readonly y: number;
  readonly width: number;
  readonly height: number;
}

export const MAP_WIDTH = 360;
export const SITE_WIDTH = 240;
/** The height of a line with a site's or a node's name. */
export const ROW = 22;
const PADDING = 6;
const SITE_GAP = 14;
const LABEL_HEIGHT = 17;

interface PlannedSite {
  readonly nodes: number;
  readonly hasQdevice: boolean;
}

interface MapLayout {
  readonly height: number;
  /** `nodeYs` are the middles of the nodes' lines. The count of a node's guests follows below it, and the QDevice comes last. */
  readonly sites: readonly {
    readonly top: number;
    readonly height: number;
    readonly nodeYs: readonly number[];
  }[];
}

export function layOut(planned: readonly PlannedSite[]): MapLayout {
  let y = 1;
  const sites = planned.map(({ nodes, hasQdevice }) => {
    const top = y;
    y += PADDING + ROW;
    const nodeYs = Array.from({ length: nodes }, () => {
      const middle = y + ROW / 2;
      y += 2 * ROW + PADDING;
      return middle;
    });
    if (hasQdevice) y += ROW + PADDING;
    const height = y - top;
    y += SITE_GAP;
    return { top, height, nodeYs };
  });
  return { height: Math.max(0, y - SITE_GAP + 1), sites };
}

export function shorten(text: string, most: number): string {
  const letters = [...text];
  return letters.length <= most ? text : `${letters.slice(0, most - 1).join("")}…`;
}

interface Edge {
  /** The heights of its two ends. */
  readonly from: number;
  readonly to: number;
  readonly label: string;
}

interface Arc {
  /** An SVG path. */
  readonly path: string;
  /** It is undefined if the label is empty, or would cover an earlier one. */
  readonly label: Box | undefined;
}

const [LEAST_BULGE, MOST_BULGE] = [40, 82];

/** Draws each link as half an ellipse. A longer one bulges further, so that it passes around the shorter ones. */
export function placeArcs(edges: readonly Edge[]): Arc[] {
  const spans = [...new Set(edges.map(({ from, to }) => Math.abs(to - from)))].sort((a, b) => a - b);
  const taken: Box[] = [];
  return edges.map(({ from, to, label }) => {
    const span = Math.abs(to - from);
    const share = spans.length === 1 ? 0.5 : spans.indexOf(span) / (spans.length - 1);
    const bulge = LEAST_BULGE + share * (MOST_BULGE - LEAST_BULGE);
    const top = Math.min(from, to);
    const width = label.length * 7.2 + 8;
    const boxes = PLACES.map((offset): Box => {
      const x = Math.max(SITE_WIDTH + width / 2 + 2, SITE_WIDTH + bulge * Math.sqrt(1 - offset ** 2));
      return {
        x: Math.min(x, MAP_WIDTH - width / 2),
        y: top + (span / 2) * (1 + offset),
        width,
        height: LABEL_HEIGHT,
      };
    });
    const free = label === "" ? undefined : boxes.find((box) => !taken.some((other) => overlap(box, other)));
    if (free) taken.push(free);
    return { path: `M${SITE_WIDTH} ${top}a${bulge} ${span / 2} 0 0 1 0 ${span}`, label: free };
  });
}

/** The positions to try, from -1 at the upper end of the arc to 1 at its lower end. */
const PLACES = [0, -0.15, 0.15, -0.3, 0.3, -0.45, 0.45, -0.6, 0.6, -0.75, 0.75];

/** Two labels without a gap would read as one. */
const GAP = 4;

export function overlap(a: Box, b: Box): boolean {
  return (
    Math.abs(a.x - b.x) < (a.width + b.width) / 2 + GAP &&
    Math.abs(a.y - b.y) < (a.height + b.height) / 2 + GAP
  );
}
