/** Where things stand on the map of lines: pure, in units of about a pixel on a phone. */

export interface Box {
  /** Its middle. */
  readonly x: number;
  readonly y: number;
  readonly width: number;
  readonly height: number;
}

export const MAP_WIDTH = 360;
const NODE_HEIGHT = 30;
const LABEL_HEIGHT = 17;
const LONGEST_NAME = 14;

interface MapLayout {
  readonly height: number;
  readonly nodes: readonly (Box & { readonly label: string })[];
}

/** Members on an ellipse, in their order, the first at the top (or at its left). */
export function layOut(names: readonly string[]): MapLayout {
  const labels = names.map(shorten);
  const widest = Math.max(...labels.map(nodeWidth));
  const count = names.length;
  const radiusX = (MAP_WIDTH - widest) / 2 - 2;
  const radiusY = count <= 2 ? 0 : count === 3 ? 85 : Math.min(165, 50 + 18 * count);
  const turn = count === 2 ? 0.5 : count % 2 === 0 ? 0.75 - 0.5 / count : 0.75;
  const places: MapLayout["nodes"][number][] = [];
  for (const [place, label] of labels.entries()) {
    const angle = 2 * Math.PI * (turn + place / count);
    const x = MAP_WIDTH / 2 + radiusX * Math.cos(angle);
    let node = { label, x, y: radiusY * Math.sin(angle), width: nodeWidth(label), height: NODE_HEIGHT };
    // Two long names side by side: the second goes below.
    while (places.some((other) => overlap(node, other))) node = { ...node, y: node.y + 6 };
    places.push(node);
  }
  const top = Math.min(...places.map(({ y }) => y)) - NODE_HEIGHT / 2 - 4;
  const bottom = Math.max(...places.map(({ y }) => y)) + NODE_HEIGHT / 2 + 4;
  return { height: bottom - top, nodes: places.map((node) => ({ ...node, y: node.y - top })) };
}

function nodeWidth(label: string): number {
  return [...label].reduce((sum, letter) => sum + letterWidth(letter), 0) + 38;
}

/** About, in the widest of the usual system fonts, so that a name never leaves its box. */
function letterWidth(letter: string): number {
  if (/[mwMW…]/.test(letter)) return 13;
  if (/[A-Z]/.test(letter)) return 10;
  return /[fijlrt.I-]/.test(letter) ? 6 : 9;
}

function shorten(name: string): string {
  const letters = [...name];
  return letters.length <= LONGEST_NAME ? name : `${letters.slice(0, LONGEST_NAME - 1).join("")}…`;
}

interface Edge {
  readonly from: Box;
  readonly to: Box;
  readonly label: string;
}

/**
 * A place for the label of each edge, on its line, where it covers no member and no other label; undefined where there is
 * none. The first edges choose first.
 */
export function placeLabels(edges: readonly Edge[], nodes: readonly Box[]): (Box | undefined)[] {
  const taken: Box[] = [...nodes];
  return edges.map((edge) => {
    if (edge.label === "") return undefined;
    const width = edge.label.length * 7.2 + 10;
    const free = PLACES.map((share): Box => {
      const x = edge.from.x + (edge.to.x - edge.from.x) * share;
      const y = edge.from.y + (edge.to.y - edge.from.y) * share;
      return { x, y, width, height: LABEL_HEIGHT };
    }).filter((box) => !taken.some((other) => overlap(box, other)));
    // On a crossing nobody knows whose figure it is.
    const crossed = (box: Box) => edges.filter((other) => other !== edge && crosses(other, box)).length;
    const [best] = free.toSorted((a, b) => crossed(a) - crossed(b));
    if (best) taken.push(best);
    return best;
  });
}

/** As a share of the way, the middle first. */
const PLACES = [0.5, 0.46, 0.54, 0.42, 0.58, 0.38, 0.62, 0.34, 0.66, 0.3, 0.7, 0.26, 0.74, 0.22, 0.78];

/** Two figures side by side would read as one. */
const GAP = 4;

export function overlap(a: Box, b: Box): boolean {
  return (
    Math.abs(a.x - b.x) < (a.width + b.width) / 2 + GAP &&
    Math.abs(a.y - b.y) < (a.height + b.height) / 2 + GAP
  );
}

/** Whether the line of an edge passes a box: seen at enough points of it. */
function crosses({ from, to }: Edge, box: Box): boolean {
  const steps = 40;
  return Array.from({ length: steps + 1 }, (_, step) => step / steps).some(
    (share) =>
      Math.abs(from.x + (to.x - from.x) * share - box.x) < box.width / 2 + GAP &&
      Math.abs(from.y + (to.y - from.y) * share - box.y) < box.height / 2 + GAP,
  );
}
