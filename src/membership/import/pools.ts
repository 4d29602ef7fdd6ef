import { listOf } from "../../pve/files/section-file.ts";
import { type Entry, parseUserConfig, rightOf, singleRights } from "../../pve/files/user-config.ts";
import type { Joiner, People } from "./people.ts";
import { freeId } from "./storages.ts";

export interface PoolNames {
  /** Maps the host's pools to their names in the cluster. A nested pool is named "parent/child". */
  readonly names: ReadonlyMap<string, string>;
  /** The pools that are merged with the cluster's pool of the same name. */
  readonly same: ReadonlySet<string>;
}

/**
 * Two pools of the same name are merged only if the host left the cluster with that pool, or if the cluster's pool is
 * empty and has the same permissions. Any other merge would give users access to guests that are not theirs.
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
  // Sorting puts each parent before its children.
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

/** The result includes parents that have no line of their own, because Proxmox creates them implicitly. */
function poolsIn(entries: readonly Entry[]): ReadonlySet<string> {
  return new Set(
    entries.flatMap(({ kind, name }) => {
      const parts = name.split("/");
      return kind === "pool" ? parts.map((_, index) => parts.slice(0, index + 1).join("/")) : [];
    }),
  );
}

/** Serializes the permissions on a pool for comparison. With `people`, users and roles get their names in the cluster. */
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
