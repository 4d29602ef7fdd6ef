import { UserError } from "../../errors.ts";
import type { LatencyMatrix, Link, MatrixHost } from "./matrix.ts";

/** A matrix in which every link is known and works. */
export type Mesh = LatencyMatrix;

/**
 * Checks that the matrix is a full mesh, because nothing less can be forecast: among five hosts, one broken link caused
 * 23 membership changes in 25 s and the cluster never settled (docs/dev/facts/corosync.md#what-breaks-a-cluster). Throws
 * E_MATRIX, E_DEAD_PAIR or E_MATRIX_HOLES.
 */
export function fullMesh(matrix: LatencyMatrix): Mesh {
  const [only] = matrix.hosts;
  if (matrix.hosts.length < 2) {
    throw new UserError(
      "E_MATRIX",
      `The matrix has ${only ? `only one host, ${only.name}` : "no hosts"}, but a forecast needs at least two.`,
      {
        likely: "only one host has been measured, or the others were excluded",
        fix: "measure at least two hosts",
      },
    );
  }
  const dead = pairsWhere(matrix, (link) => link !== undefined && (link.loss ?? 0) >= 1);
  if (dead.length > 0) {
    throw new UserError(
      "E_DEAD_PAIR",
      `No packets get through between ${pairList(dead)}. Corosync needs a full mesh: in a test with five nodes, one broken link caused 23 membership changes in 25 s, and the cluster never stabilized.`,
      { likely: "a firewall, the tailnet policy or a router blocks the traffic", fix: fixFor(matrix, dead) },
    );
  }
  const holes = pairsWhere(matrix, (link) => link === undefined);
  if (holes.length > 0) {
    throw new UserError("E_MATRIX_HOLES", `The matrix has no measurement between ${pairList(holes)}.`, {
      likely: "the link was not measured from either end",
      fix: fixFor(matrix, holes),
    });
  }
  return matrix;
}

export function linkOf(mesh: Mesh, from: number, to: number): Link {
  const link = mesh.links[from]?.[to];
  if (link === undefined) throw new RangeError(`no link from host ${from} to host ${to}`);
  return link;
}

/** Lists each direction of each link, with the indexes of its hosts. */
export function linksOf(mesh: Mesh): { from: number; to: number; link: Link }[] {
  const links = [];
  const { length } = mesh.hosts;
  for (let from = 0; from < length; from++) {
    for (let to = 0; to < length; to++)
      if (from !== to) links.push({ from, to, link: linkOf(mesh, from, to) });
  }
  return links;
}

export function nameOf(mesh: Pick<Mesh, "hosts">, index: number): string {
  return mesh.hosts[index]?.name ?? `host ${index}`;
}

/** Removes hosts from the matrix. Throws E_MATRIX for an unknown name. */
export function without(matrix: LatencyMatrix, names: readonly string[]): LatencyMatrix {
  const same = (name: string) => (other: string) => other.toLowerCase() === name.toLowerCase();
  for (const name of names) {
    if (!matrix.hosts.some((host) => same(name)(host.name))) {
      throw new UserError("E_MATRIX", `The matrix has no host ${name}.`, {
        likely: "a typo",
        fix: `use one of these names: ${matrix.hosts.map((host) => host.name).join(", ")}`,
      });
    }
  }
  const kept = matrix.hosts.map(({ name }) => !names.some(same(name)));
  return {
    hosts: matrix.hosts.filter((_, index) => kept[index]),
    links: matrix.links.filter((_, from) => kept[from]).map((row) => row.filter((_, to) => kept[to])),
  };
}

/** Adds hosts that could not be measured, and assumes that their links equal the slowest measured one. */
export function withUnmeasured(matrix: LatencyMatrix, more: readonly MatrixHost[]): LatencyMatrix {
  const [slowest] = matrix.links
    .flatMap((row) => row.flatMap((link) => link ?? []))
    .sort((a, b) => b.rttMs - a.rttMs);
  const hosts = [...matrix.hosts, ...more];
  const link = (from: number, to: number) =>
    Math.max(from, to) < matrix.hosts.length ? matrix.links[from]?.[to] : from === to ? undefined : slowest;
  return { hosts, links: hosts.map((_, from) => hosts.map((_, to) => link(from, to))) };
}

type Pair = readonly [string, string];

function pairsWhere(matrix: LatencyMatrix, test: (link: Link | undefined) => boolean): Pair[] {
  return matrix.hosts.flatMap((a, i) =>
    matrix.hosts.flatMap((b, j): Pair[] =>
      i < j && (test(matrix.links[i]?.[j]) || test(matrix.links[j]?.[i])) ? [[a.name, b.name]] : [],
    ),
  );
}

function pairList(pairs: readonly Pair[]): string {
  const shown = pairs.slice(0, 6).map(([a, b]) => `${a} and ${b}`);
  if (pairs.length > shown.length) shown.push(`${pairs.length - shown.length} more`);
  return shown.join(", ");
}

/** Advises repairing the links, or excluding a small set of hosts (chosen greedily) that covers these pairs. */
function fixFor(matrix: LatencyMatrix, pairs: readonly Pair[]): string {
  const out: string[] = [];
  let left = pairs;
  while (left.length > 0) {
    const counts = matrix.hosts.map(({ name }) => left.filter((pair) => pair.includes(name)).length);
    const worst = nameOf(matrix, counts.indexOf(Math.max(...counts)));
    out.push(worst);
    left = left.filter((pair) => !pair.includes(worst));
  }
  const rest = matrix.hosts.length - out.length;
  const instead =
    rest < 2
      ? ""
      : `, or limit the forecast to the other ${rest} hosts: ${out.map((name) => `--without ${name}`).join(" ")}`;
  return `repair or measure ${pairs.length === 1 ? "that link" : "those links"}${instead}`;
}
