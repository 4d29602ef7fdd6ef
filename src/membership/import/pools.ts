import { listOf } from "../../pve/files/section-file.ts";
import type { People } from "./people.ts";
import { freeId } from "./storages.ts";
import { type Entry, parseUserConfig, rightOf, singleRights } from "./user-config.ts";

export interface PoolNames {
  /** By a pool's name on the joiner: the one that it has in the cluster. A pool inside another one is "parent/child". */
  readonly names: ReadonlyMap<string, string>;
  /** Of these names those that are the cluster's own pools. */
  readonly same: ReadonlySet<string>;
}

interface Joiner {
  readonly node: string;
  /** user.cfg of this very cluster, as it was when this host left it. */
  readonly before: string | undefined;
}

/**
 * A pool that the cluster has, too, is the same one where this host left the cluster with it, or where the cluster's is
 * empty and the same people have the same rights on it. Any other would give people rights on guests that are not theirs.
 */
export function poolNames(
  mine: readonly Entry[],
  theirs: readonly Entry[],
  people: People,
  { node, before }: Joiner,
): PoolNames {
  const own = poolsIn(mine);
  const there = poolsIn(theirs);
  const left = poolsIn(parseUserConfig(before ?? ""));
  const rightsThere = rightsOnPools(theirs);
  const rightsHere = rightsOnPools(mine, people);
  const isEmptyTwin = (name: string) =>
    [...there].every((other) => !other.startsWith(`${name}/`)) &&
    theirs.every(({ kind, name: other, fields }) => {
      const [, , , guests, storages] = fields;
      return kind !== "pool" || other !== name || listOf(guests).length + listOf(storages).length === 0;
    }) &&
    rightsHere(name) === rightsThere(name);
  const names = new Map<string, string>();
  const same = new Set<string>();
  // A parent comes before what is in it.
  for (const name of [...own].sort()) {
    const cut = name.lastIndexOf("/");
    const parent = cut < 0 ? "" : `${names.get(name.slice(0, cut)) ?? name.slice(0, cut)}/`;
    const wanted = parent + name.slice(cut + 1);
    const isSame = there.has(wanted) && wanted === name && (left.has(name) || isEmptyTwin(name));
    const isFree = !there.has(wanted) || isSame;
    const mark = wanted.endsWith(`-${node}`) ? wanted : `${wanted}-${node}`;
    const now = isFree ? wanted : freeId(mark, (id) => there.has(id) || own.has(id));
    names.set(name, now);
    if (isSame) same.add(name);
  }
  return { names, same };
}

/** With those that are named only by what is in them: Proxmox makes them by itself. */
function poolsIn(entries: readonly Entry[]): ReadonlySet<string> {
  return new Set(
    entries.flatMap(({ kind, name }) => {
      const parts = name.split("/");
      return kind === "pool" ? parts.map((_, index) => parts.slice(0, index + 1).join("/")) : [];
    }),
  );
}

/** Who may do what on a pool, in one text; where `people` are given by their names in the cluster. */
function rightsOnPools(entries: readonly Entry[], people?: People): (pool: string) => string {
  const rights = entries.flatMap((entry) => (entry.kind === "acl" ? [rightOf(entry)] : []));
  return (pool) =>
    rights
      .filter(({ path }) => path === `/pool/${pool}`)
      .flatMap(({ who, roles, ...right }) =>
        singleRights({
          ...right,
          who: people ? who.map((one) => people.names.get(one) ?? "somebody else") : who,
          roles: people ? roles.map((role) => people.roleOf(role) ?? "another role") : roles,
        }),
      )
      .sort()
      .join("\n");
}
