import { UserError } from "../../errors.ts";
import type { ClusterNode, RingPosition } from "../../pve/types.ts";
import type { LatencyMatrix, Link } from "./matrix.ts";
import { fullMesh, linkOf, type Mesh, nameOf } from "./mesh.ts";
import { EXACT_PLACES, exactTour, searchTour, tourLength } from "./shortest-ring.ts";

/** A difference below this is rounding, ms. */
const SAME_MS = 1e-6;

/**
 * The places of the hosts in the order in which the token visits them: ascending nodeid
 * (docs/facts/corosync.md#ring-and-node-ids); hosts without nodeid come after those that have one, in the order of
 * the file.
 */
export function ringOrder(mesh: Pick<Mesh, "hosts">): number[] {
  const id = (place: number) => mesh.hosts[place]?.nodeid ?? Number.POSITIVE_INFINITY;
  return [...mesh.hosts.keys()].sort((a, b) => (id(a) === id(b) ? a - b : id(a) - id(b)));
}

/**
 * One turn of the token without loss, ms: the sum of one-way delays along the ring. Corosync's own work per host
 * (0.3 to 1 ms in a lab whose relay is part of it, docs/facts/corosync.md#symbols-and-formulas) is not added; a
 * measured RTT holds most of it.
 */
export function rotationMs(mesh: Mesh, order: readonly number[]): number {
  if (order.length < 2) return 0;
  return tourLength(order, (from, to) => linkOf(mesh, from, to).oneWayMs);
}

/** The names along a ring. */
export function ringNames(mesh: Pick<Mesh, "hosts">, order: readonly number[]): string[] {
  return order.map((place) => nameOf(mesh, place));
}

/**
 * The order with the shortest rotation: exact to 12 hosts, beyond that a shorter one than now; it starts with the best connected host,
 * whose id shall be the lowest (it names the ring and holds the idle token, docs/facts/corosync.md#ring-and-node-ids).
 */
export function bestRing(mesh: Mesh): { order: number[]; rotationMs: number; exact: boolean } {
  const cost = (from: number, to: number) => linkOf(mesh, from, to).oneWayMs;
  const count = mesh.hosts.length;
  const exact = count <= EXACT_PLACES;
  const found = exact ? exactTour(count, cost) : searchTour(ringOrder(mesh), cost);
  const there = startingAt(found, bestConnected(mesh));
  const back = startingAt([...found].reverse(), bestConnected(mesh));
  // Where both directions are equal, the one that goes to the near neighbour first, then the one like the file.
  const first = (tour: readonly number[]) => cost(tour[0] ?? 0, tour[1] ?? 0);
  const gains = [tourLength(there, cost) - tourLength(back, cost), first(there) - first(back)];
  const gain = gains.find((difference) => Math.abs(difference) > SAME_MS) ?? (there[1] ?? 0) - (back[1] ?? 0);
  const order = gain > 0 ? back : there;
  return { order, rotationMs: rotationMs(mesh, order), exact };
}

/** The host with the least loss to the others (to a tenth of a per cent), then the shortest mean RTT. */
function bestConnected(mesh: Mesh): number {
  const peers = (place: number) => [...mesh.hosts.keys()].filter((peer) => peer !== place);
  const mean = (place: number, of: (from: number, to: number) => number) =>
    peers(place).reduce((sum, peer) => sum + of(place, peer) + of(peer, place), 0) /
    (2 * peers(place).length);
  const loss = (place: number) =>
    Math.round(mean(place, (from, to) => linkOf(mesh, from, to).loss ?? 0) * 1000);
  const rtt = (place: number) => mean(place, (from, to) => linkOf(mesh, from, to).rttMs);
  return [...mesh.hosts.keys()].reduce((best, place) =>
    loss(place) < loss(best) || (loss(place) === loss(best) && rtt(place) < rtt(best) - SAME_MS)
      ? place
      : best,
  );
}

function startingAt(tour: readonly number[], place: number): number[] {
  const at = tour.indexOf(place);
  return [...tour.slice(at), ...tour.slice(0, at)];
}

/** The round trip between two hosts in ms; undefined where nobody measured it. */
type RttBetween = (a: string, b: string) => number | undefined;

/**
 * The node id at which the joiner makes the ring least longer; at its end where the round trips are not all known.
 * Never below the lowest id, whose host keeps the join lock: two hosts must not take two different ones for it.
 */
export function ringPosition(
  members: readonly ClusterNode[],
  joiner: string,
  rttMs: RttBetween,
): RingPosition {
  const end = idAtTheEnd(members);
  // Up to three hosts are the same ring in any order.
  if (members.length < 3) return { nodeid: end };
  const [from, to] = firstHole([...members.map(({ name }) => name), joiner], rttMs) ?? [];
  if (from !== undefined) {
    return {
      nodeid: end,
      why: `placed last in the ring, because the latency between ${from} and ${to} is unknown`,
    };
  }
  const placed = members.map(({ name, id }) => ({ name, nodeid: id }));
  const matrix = matrixOf([...placed, { name: joiner }], rttMs);
  const { nodeid, after, before } = insertionId(fullMesh(matrix), members.length);
  const mesh = fullMesh({ ...matrix, hosts: [...placed, { name: joiner, nodeid }] });
  const round = `${Math.round(rotationMs(mesh, ringOrder(mesh)))} ms per token rotation`;
  const id = (name: string) => members.find((member) => member.name === name)?.id;
  const where = `between ${after} (${id(after)}) and ${before} (${id(before)})`;
  return { nodeid, why: `placed ${where} for the shortest ring, ${round}` };
}

/** The first free id after all members, with room before it for later ones. */
export function idAtTheEnd(members: readonly ClusterNode[]): number {
  const ids = members.map(({ id }) => id);
  return beyond(Math.min(...ids), Math.max(...ids)) ?? Math.max(...ids) + 1;
}

function firstHole(names: readonly string[], rttMs: RttBetween): readonly [string, string] | undefined {
  for (const [place, a] of names.entries()) {
    for (const b of names.slice(place + 1)) if (rttMs(a, b) === undefined) return [a, b];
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

/** Room for nine later hosts between two neighbours. */
const GAP = 10;
/** Highest nodeid with knet (docs/facts/corosync.md#ring-and-node-ids). */
const MAX_ID = 65_535;
/** The id of the host that founds a cluster. */
export const FIRST_ID = GAP;

/** Ids for a new cluster in ring order: 10, 20, 30, ... */
export function gappedIds(count: number): number[] {
  return Array.from({ length: count }, (_, i) => (i + 1) * GAP);
}

/** Where a host would join the ring of those that have an id. */
export interface InsertionId {
  nodeid: number;
  after: string;
  before: string;
  /** What it adds to the rotation, ms. */
  addsMs: number;
}

/**
 * The id at which a joiner lengthens the ring least. Among equal places the end of the list, because that leaves
 * the gaps to hosts that need them; a place whose gap is used up is passed over.
 * @throws UserError E_NO_NODEID when no id is left anywhere.
 */
export function insertionId(mesh: Mesh, joiner: number): InsertionId {
  const ring = ringOrder(mesh).filter((place) => place !== joiner && mesh.hosts[place]?.nodeid !== undefined);
  const id = (place: number) => mesh.hosts[place]?.nodeid ?? 0;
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

/** After the highest id, or where there is no room left, before the lowest: the same place in the ring. */
function beyond(first: number, last: number): number | undefined {
  if (last + GAP <= MAX_ID) return (Math.floor(last / GAP) + 1) * GAP;
  if (last < MAX_ID) return last + 1;
  return middle(0, first);
}

function middle(low: number, high: number): number | undefined {
  return high - low < 2 ? undefined : Math.floor((low + high) / 2);
}

/** A host that would have to leave and join anew, and the id with which. */
export interface NewId {
  name: string;
  nodeid: number;
}

/**
 * The fewest hosts that need another id for the shortest ring; the others keep theirs. An id cannot change on a
 * member: it has to be removed and joined anew (docs/facts/corosync.md#ring-and-node-ids). Empty where the ring is as
 * short as can be. Where no ids are free between those that stay, all get new ones.
 */
export function newIdsForBestRing(mesh: Mesh): NewId[] {
  const best = bestRing(mesh);
  if (rotationMs(mesh, ringOrder(mesh)) - best.rotationMs < 0.01) return [];
  const backwards = [...best.order].reverse();
  const bothWays = rotationMs(mesh, backwards) - best.rotationMs < 0.01;
  const rings = bothWays ? [best.order, backwards] : [best.order];
  const plans = rings.flatMap((ring) =>
    ring.map((_, i) => planFor(mesh, [...ring.slice(i), ...ring.slice(0, i)])),
  );
  const possible = plans.filter((plan) => plan !== undefined);
  if (possible.length > 0) return possible.reduce((few, plan) => (plan.length < few.length ? plan : few));
  const ids = gappedIds(best.order.length);
  return best.order.map((place, i) => ({ name: nameOf(mesh, place), nodeid: ids[i] ?? 0 }));
}

/** Ids for this order, which keeps as many as it can; undefined where too few are free in between. */
function planFor(mesh: Mesh, order: readonly number[]): NewId[] | undefined {
  const id = (place: number | undefined) => (place === undefined ? undefined : mesh.hosts[place]?.nodeid);
  const stay = new Set(longestAscent(order, (place) => id(place) ?? 0));
  const plan: NewId[] = [];
  let low = 0;
  for (let i = 0; i < order.length; ) {
    const movers: number[] = [];
    for (; i < order.length && !stay.has(order[i] ?? -1); i++) movers.push(order[i] ?? -1);
    const next = id(order[i++]);
    const step = next === undefined ? 10 : Math.floor((next - low) / (movers.length + 1));
    if (movers.length > 0 && step < 1) return undefined;
    for (const [k, place] of movers.entries())
      plan.push({ name: nameOf(mesh, place), nodeid: low + step * (k + 1) });
    low = next ?? low;
  }
  return plan.some(({ nodeid }) => nodeid > 65_535) ? undefined : plan;
}

/** The longest part of the list, in its order, whose values ascend. */
function longestAscent(list: readonly number[], value: (item: number) => number): number[] {
  const best: number[][] = [];
  for (const [i, item] of list.entries()) {
    const before = best.slice(0, i).filter((ascent) => value(ascent.at(-1) ?? 0) < value(item));
    best.push([...before.reduce((long, ascent) => (ascent.length > long.length ? ascent : long), []), item]);
  }
  return best.reduce((long, ascent) => (ascent.length > long.length ? ascent : long), []);
}
