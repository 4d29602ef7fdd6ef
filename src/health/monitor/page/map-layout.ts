/** The layout of the map of links. One unit is about one pixel on a phone. */

export interface Box {
  /** `x` and `y` are the centre of the box. */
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

/** Places the nodes on an ellipse in their order, starting at the top or the top left. */
export function layOut(names: readonly string[]): MapLayout {
  const labels = names.map(shorten);
  const widest = Math.max(...labels.map(nodeWidth));
  const count = names.length;
  const radiusX = (MAP_WIDTH - widest) / 2 - 2;
  const radiusY = count <= 2 ? 0 : count === 3 ? 85 : Math.min(165, 50 + 18 * count);
  const startTurn = count === 2 ? 0.5 : count % 2 === 0 ? 0.75 - 0.5 / count : 0.75;
  const boxes: MapLayout["nodes"][number][] = [];
  for (const [index, label] of labels.entries()) {
    const angle = 2 * Math.PI * (startTurn + index / count);
    const x = MAP_WIDTH / 2 + radiusX * Math.cos(angle);
    let node = { label, x, y: radiusY * Math.sin(angle), width: nodeWidth(label), height: NODE_HEIGHT };
    // If two long names would overlap, the second one moves down.
    while (boxes.some((other) => overlap(node, other))) node = { ...node, y: node.y + 6 };
    boxes.push(node);
  }
  const top = Math.min(...boxes.map(({ y }) => y)) - NODE_HEIGHT / 2 - 4;
  const bottom = Math.max(...boxes.map(({ y }) => y)) + NODE_HEIGHT / 2 + 4;
  return { height: bottom - top, nodes: boxes.map((node) => ({ ...node, y: node.y - top })) };
}

function nodeWidth(label: string): number {
  return [...label].reduce((sum, letter) => sum + letterWidth(letter), 0) + 38;
}

/** Estimates a letter's width in the widest common system font, so that a name always fits its box. */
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
 * Finds a position on each edge where its label covers no node and no other label, or undefined if there is none.
 * Earlier edges choose first.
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
    // A label on a crossing could belong to either edge.
    const crossed = (box: Box) => edges.filter((other) => other !== edge && crosses(other, box)).length;
    const [best] = free.toSorted((a, b) => crossed(a) - crossed(b));
    if (best) taken.push(best);
    return best;
  });
}

/** The positions to try, as fractions of the edge's length. */
const PLACES = [0.5, 0.46, 0.54, 0.42, 0.58, 0.38, 0.62, 0.34, 0.66, 0.3, 0.7, 0.26, 0.74, 0.22, 0.78];

/** Two labels without a gap would read as one. */
const GAP = 4;

export function overlap(a: Box, b: Box): boolean {
  return (
    Math.abs(a.x - b.x) < (a.width + b.width) / 2 + GAP &&
    Math.abs(a.y - b.y) < (a.height + b.height) / 2 + GAP
  );
}

/** Whether an edge passes through a box, judged by sampling points along it. */
function crosses({ from, to }: Edge, box: Box): boolean {
  const steps = 40;
  return Array.from({ length: steps + 1 }, (_, step) => step / steps).some(
    (share) =>
      Math.abs(from.x + (to.x - from.x) * share - box.x) < box.width / 2 + GAP &&
      Math.abs(from.y + (to.y - from.y) * share - box.y) < box.height / 2 + GAP,
  );
}
