import type { RingPosition } from "../../cluster/peers.ts";
import { UserError } from "../../errors.ts";
import type { ClusterNode } from "../../pve/types.ts";
import type { LatencyMatrix, Link } from "./matrix.ts";
import { fullMesh, linkOf, type Mesh, nameOf } from "./mesh.ts";
import { EXACT_STOPS, exactTour, searchTour, tourLength } from "./shortest-ring.ts";

/** A smaller difference is a rounding error. */
const SAME_MS = 1e-6;

/**
 * Returns the indexes of the hosts in the order in which the token visits them, which is by ascending node ID
 * (docs/dev/facts/corosync.md#ring-and-node-ids). Hosts without an ID come last, in the order of the file.
 */
export function ringOrder(mesh: Pick<Mesh, "hosts">): number[] {
  const id = (index: number) => mesh.hosts[index]?.nodeid ?? Number.POSITIVE_INFINITY;
  return [...mesh.hosts.keys()].sort((a, b) => (id(a) === id(b) ? a - b : id(a) - id(b)));
}

/**
 * Returns the duration of one rotation without loss, which is the sum of the one-way delays along the ring. Corosync's
 * processing time is not added, because a measured RTT includes most of it. It was 0.3 to 1 ms per node in the lab,
 * including the lab's relay (docs/dev/facts/corosync.md#symbols-and-formulas).
 */
export function rotationMs(mesh: Mesh, order: readonly number[]): number {
  if (order.length < 2) return 0;
  return tourLength(order, (from, to) => linkOf(mesh, from, to).oneWayMs);
}

export function ringNames(mesh: Pick<Mesh, "hosts">, order: readonly number[]): string[] {
  return order.map((index) => nameOf(mesh, index));
}

/**
 * Finds the order with the shortest rotation. The result is exact for up to 12 hosts, and an improvement on the present
 * order beyond that. It starts with the best-connected host, because the node with the lowest ID names the ring and
 * holds the idle token (docs/dev/facts/corosync.md#ring-and-node-ids).
 */
export function bestRing(mesh: Mesh): { order: number[]; rotationMs: number; exact: boolean } {
  const cost = (from: number, to: number) => linkOf(mesh, from, to).oneWayMs;
  const count = mesh.hosts.length;
  const exact = count <= EXACT_STOPS;
  const found = exact ? exactTour(count, cost) : searchTour(ringOrder(mesh), cost);
  const there = startingAt(found, bestConnected(mesh));
  const back = startingAt([...found].reverse(), bestConnected(mesh));
  // If both directions take equally long, prefer the one that starts with the nearer neighbour, then the order of the
  // file.
  const first = (tour: readonly number[]) => cost(tour[0] ?? 0, tour[1] ?? 0);
  const gains = [tourLength(there, cost) - tourLength(back, cost), first(there) - first(back)];
  const gain = gains.find((difference) => Math.abs(difference) > SAME_MS) ?? (there[1] ?? 0) - (back[1] ?? 0);
  const order = gain > 0 ? back : there;
  return { order, rotationMs: rotationMs(mesh, order), exact };
}

/** Finds the host with the least loss to the others (rounded to 0.1 %), and among those the lowest mean RTT. */
function bestConnected(mesh: Mesh): number {
  const peers = (index: number) => [...mesh.hosts.keys()].filter((peer) => peer !== index);
  const mean = (index: number, of: (from: number, to: number) => number) =>
    peers(index).reduce((sum, peer) => sum + of(index, peer) + of(peer, index), 0) /
    (2 * peers(index).length);
  const loss = (index: number) =>
    Math.round(mean(index, (from, to) => linkOf(mesh, from, to).loss ?? 0) * 1000);
  const rtt = (index: number) => mean(index, (from, to) => linkOf(mesh, from, to).rttMs);
  return [...mesh.hosts.keys()].reduce((best, index) =>
    loss(index) < loss(best) || (loss(index) === loss(best) && rtt(index) < rtt(best) - SAME_MS)
      ? index
      : best,
  );
}

function startingAt(tour: readonly number[], index: number): number[] {
  const at = tour.indexOf(index);
  return [...tour.slice(at), ...tour.slice(0, at)];
}

/** Returns the RTT between two hosts in ms, or undefined if it was not measured. */
type RttBetween = (a: string, b: string) => number | undefined;

/**
 * Chooses the node ID at which a joining host lengthens the ring least, or the end of the ring if an RTT is unknown. It
 * is never below the lowest ID, because that node holds the cluster lock and all hosts must agree on which one it is.
 */
export function ringPosition(nodes: readonly ClusterNode[], joiner: string, rttMs: RttBetween): RingPosition {
  const end = idAtTheEnd(nodes);
  // With up to three nodes, every order gives the same ring.
  if (nodes.length < 3) return { nodeid: end };
  const [from, to] = firstHole([...nodes.map(({ name }) => name), joiner], rttMs) ?? [];
  if (from !== undefined) {
    return {
      nodeid: end,
      why: `placed last in the ring, because the latency between ${from} and ${to} is unknown`,
    };
  }
  const placed = nodes.map(({ name, id }) => ({ name, nodeid: id }));
  const matrix = matrixOf([...placed, { name: joiner }], rttMs);
  const { nodeid, after, before } = insertionId(fullMesh(matrix), nodes.length);
  const mesh = fullMesh({ ...matrix, hosts: [...placed, { name: joiner, nodeid }] });
  const round = `${Math.round(rotationMs(mesh, ringOrder(mesh)))} ms per token rotation`;
  const id = (name: string) => nodes.find((node) => node.name === name)?.id;
  const where = `between ${after} (${id(after)}) and ${before} (${id(before)})`;
  return { nodeid, why: `placed ${where} for the shortest ring, ${round}` };
}

/** Returns an ID above all existing ones, leaving a gap for later nodes. */
export function idAtTheEnd(nodes: readonly ClusterNode[]): number {
  const ids = nodes.map(({ id }) => id);
  return beyond(Math.min(...ids), Math.max(...ids)) ?? Math.max(...ids) + 1;
}

function firstHole(names: readonly string[], rttMs: RttBetween): readonly [string, string] | undefined {
  for (const [index, a] of names.entries()) {
    for (const b of names.slice(index + 1)) if (rttMs(a, b) === undefined) return [a, b];
  }
  return undefined;
}

function matrixOf(hosts: LatencyMatrix["hosts"], rttMs: RttBetween): LatencyMatrix {
  const link = (a: string, b: string): Link | undefined => {
    const rtt = a === b ? undefined : rttMs(a, b);
    return rtt === undefined ? undefined : { rttMs: rtt, oneWayMs: rtt / 2, jitterMs: 0 };
  };
  return { hosts, links: hosts.map((a) => hosts.map((b) => link(a.name, b.name))) };
}

/** This leaves nine free IDs between two neighbours. */
const GAP = 10;
/** The highest node ID that knet allows (docs/dev/facts/corosync.md#ring-and-node-ids). */
const MAX_ID = 65_535;
/** The ID of the node that creates a cluster. */
export const FIRST_ID = GAP;

/** Returns the IDs for a new cluster in ring order: 10, 20, 30 and so on. */
export function gappedIds(count: number): number[] {
  return Array.from({ length: count }, (_, i) => (i + 1) * GAP);
}

/** The position at which a host would join the ring of the hosts that have an ID. */
interface InsertionId {
  nodeid: number;
  after: string;
  before: string;
  /** The time that it adds to a rotation. */
  addsMs: number;
}

/**
 * Finds the ID at which a joining host lengthens the ring least. Among equal positions it prefers the end of the list,
 * which saves the gaps for hosts that need them. Positions without a free ID are skipped. Throws E_NO_NODEID if no ID
 * is free anywhere.
 */
export function insertionId(mesh: Mesh, joiner: number): InsertionId {
  const ring = ringOrder(mesh).filter((index) => index !== joiner && mesh.hosts[index]?.nodeid !== undefined);
  const id = (index: number) => mesh.hosts[index]?.nodeid ?? 0;
  const oneWay = (from: number, to: number) => (from === to ? 0 : linkOf(mesh, from, to).oneWayMs);
  const [first] = ring;
  const last = ring.at(-1);
  if (first === undefined || last === undefined) {
    return { nodeid: GAP, after: nameOf(mesh, joiner), before: nameOf(mesh, joiner), addsMs: 0 };
  }
  const between = ring.slice(1).map((before, i) => ({ after: ring[i] ?? first, before }));
  let best: InsertionId | undefined;
  for (const { after, before } of [{ after: last, before: first }, ...between]) {
    const nodeid = after === last ? beyond(id(first), id(last)) : middle(id(after), id(before));
    const addsMs = oneWay(after, joiner) + oneWay(joiner, before) - oneWay(after, before);
    if (nodeid === undefined || (best !== undefined && addsMs > best.addsMs - SAME_MS)) continue;
    best = { nodeid, after: nameOf(mesh, after), before: nameOf(mesh, before), addsMs };
  }
  if (best === undefined) {
    throw new UserError("E_NO_NODEID", "No node ID is free next to any node in the corosync ring.", {
      likely: "the node IDs are consecutive and end at 65535",
      fix: "choose a node ID manually, or give one node a new ID by removing it and joining it again",
    });
  }
  return best;
}

/**
 * Returns an ID above the highest one or, if none is free, below the lowest one. Both are the same position in the
 * ring.
 */
function beyond(first: number, last: number): number | undefined {
  if (last + GAP <= MAX_ID) return (Math.floor(last / GAP) + 1) * GAP;
  if (last < MAX_ID) return last + 1;
  return middle(0, first);
}

function middle(low: number, high: number): number | undefined {
  return high - low < 2 ? undefined : Math.floor((low + high) / 2);
}

/** A node that would have to leave and join again, and its new ID. */
interface NewId {
  name: string;
  nodeid: number;
}

/**
 * Finds the fewest nodes that need a different ID for the ring to be shortest. A node cannot change its ID without
 * being removed and joined again (docs/dev/facts/corosync.md#ring-and-node-ids). If there are too few free IDs between the
 * nodes that stay, all nodes get new ones.
 */
export function newIdsForBestRing(mesh: Mesh): NewId[] {
  const best = bestRing(mesh);
  if (rotationMs(mesh, ringOrder(mesh)) - best.rotationMs < 0.01) return [];
  const backwards = [...best.order].reverse();
  const bothWays = rotationMs(mesh, backwards) - best.rotationMs < 0.01;
  const rings = bothWays ? [best.order, backwards] : [best.order];
  const plans = rings.flatMap((ring) => ring.map((first) => planFor(mesh, startingAt(ring, first))));
  const possible = plans.filter((plan) => plan !== undefined);
  if (possible.length > 0) return possible.reduce((few, plan) => (plan.length < few.length ? plan : few));
  const ids = gappedIds(best.order.length);
  return best.order.map((index, i) => ({ name: nameOf(mesh, index), nodeid: ids[i] ?? 0 }));
}

/** Assigns IDs for this order and keeps as many as possible. Returns undefined if too few IDs are free in between. */
function planFor(mesh: Mesh, order: readonly number[]): NewId[] | undefined {
  const id = (index: number | undefined) => (index === undefined ? undefined : mesh.hosts[index]?.nodeid);
  const stay = new Set(longestAscent(order, (index) => id(index) ?? 0));
  const plan: NewId[] = [];
  let low = 0;
  for (let i = 0; i < order.length;) {
    const movers: number[] = [];
    for (; i < order.length && !stay.has(order[i] ?? -1); i++) movers.push(order[i] ?? -1);
    const next = id(order[i++]);
    const step = next === undefined ? 10 : Math.floor((next - low) / (movers.length + 1));
    if (movers.length > 0 && step < 1) return undefined;
    for (const [k, index] of movers.entries())
      plan.push({ name: nameOf(mesh, index), nodeid: low + step * (k + 1) });
    low = next ?? low;
  }
  return plan.some(({ nodeid }) => nodeid > 65_535) ? undefined : plan;
}

/** Returns the longest increasing subsequence of the list. */
function longestAscent(list: readonly number[], value: (item: number) => number): number[] {
  const best: number[][] = [];
  for (const [i, item] of list.entries()) {
    const before = best.slice(0, i).filter((ascent) => value(ascent.at(-1) ?? 0) < value(item));
    best.push([...before.reduce((long, ascent) => (ascent.length > long.length ? ascent : long), []), item]);
  }
  return best.reduce((long, ascent) => (ascent.length > long.length ? ascent : long), []);
}

/** The node IDs that would give the shortest ring. */
export interface NodeIds {
  /** No host has an ID yet. */
  readonly planned: boolean;
  /** The nodes that would need a different ID. */
  readonly changes: readonly NewId[];
  /** The hosts without an ID, each placed as if it were the only one to join. */
  readonly joiners: readonly (InsertionId & { readonly name: string })[];
}

export function nodeIds(mesh: Mesh): NodeIds {
  const isPlanned = mesh.hosts.every(({ nodeid }) => nodeid === undefined);
  const joiners = [...mesh.hosts.keys()].filter((index) => mesh.hosts[index]?.nodeid === undefined);
  return {
    planned: isPlanned,
    changes: joiners.length === 0 ? newIdsForBestRing(mesh) : [],
    joiners: isPlanned
      ? []
      : joiners.map((index) => ({ name: nameOf(mesh, index), ...insertionId(mesh, index) })),
  };
}
