import { unix } from "../../host/unix-text.ts";
import { listOf } from "../../pve/files/section-file.ts";
import {
  type Entry,
  editUserConfig,
  parseUserConfig,
  placeOf,
  rightOf,
  singleRights,
  withoutGone,
} from "../../pve/files/user-config.ts";
import type { PlanLines } from "./format.ts";
import { type Joiner, type People, type UserFiles, whoIsWho } from "./people.ts";
import { type PoolNames, poolNames } from "./pools.ts";

interface MergedUsers extends UserFiles, Omit<PlanLines, "comes"> {
  /** The host's users, groups and tokens that the cluster has afterwards. */
  readonly known: ReadonlySet<string>;
  /** Maps the names of the host's pools to their names in the cluster. */
  readonly pools: ReadonlyMap<string, string>;
  /** The kind of each imported entry, such as "user" or "token". */
  readonly added: readonly string[];
}

/**
 * Imports the host's users, groups, roles, pools, tokens and permissions. Nobody gains access to anything that the
 * cluster already had: the same name may belong to two people, and a permission is imported only if it covers nothing
 * but the host's own guests, pools and storages (docs/dev/facts/proxmox.md#joining-with-guests).
 */
export function mergeUsers(own: UserFiles, cluster: UserFiles, joiner: Joiner): MergedUsers {
  const ownStorages = new Set(joiner.storages.values());
  // Permissions that remain from an earlier guest or storage of the same ID would apply to the imported one.
  const theirs = withoutGone(cluster.users, {
    guest: (id) => joiner.guests.has(id),
    storage: (id) => ownStorages.has(id),
    node: () => false,
  });
  const [mine, there] = [parseUserConfig(own.users), parseUserConfig(theirs)];
  const people = whoIsWho({ ...own, entries: mine }, { ...cluster, entries: there }, joiner);
  const pools = poolNames(mine, there, people, joiner);
  const rights = mergeRights({ mine, there, people, pools, joiner });
  const poolLines = mergePools(mine, there, pools, joiner);
  const added = [...people.added, ...poolLines.added];
  const lines = [...added.map(({ fields }) => fields.join(":")), ...rights.lines];
  const newUsers = new Set(people.added.flatMap(({ kind, name }) => (kind === "user" ? [name] : [])));
  const newTokens = new Set(people.added.flatMap(({ kind, name }) => (kind === "token" ? [name] : [])));
  return {
    users: append(editUserConfig(theirs, poolLines.united), lines),
    passwords: append(cluster.passwords, passwordsOf(own.passwords, newUsers)),
    tokens: append(
      cluster.tokens,
      own.tokens.split("\n").filter((line) => newTokens.has(line.split(" ")[0] ?? "")),
    ),
    known: new Set(["root@pam", ...people.names.keys()]),
    pools: pools.names,
    added: added.map(({ kind }) => kind),
    renamed: people.renamed,
    holds: there.flatMap(({ kind, name }) => {
      const account = unix(/^(.+)@pam$/).exec(name)?.[1];
      const isStranger = kind === "user" && account !== "root" && !joiner.before?.includes(`user:${name}:`);
      return isStranger && account !== undefined && joiner.accounts.has(account)
        ? [
            `the local account "${account}" can log in on this host as the cluster's ${name}, with that user's permissions`,
          ]
        : [];
    }),
    left: [...people.left, ...rights.left],
  };
}

interface MergedPools {
  readonly added: readonly Pick<Entry, "kind" | "name" | "fields">[];
  /** Adds the returning guests and storages to the cluster's existing pools. */
  readonly united: (entry: Entry) => readonly string[];
}

function mergePools(
  mine: readonly Entry[],
  there: readonly Entry[],
  { names, same }: PoolNames,
  { guests, storages }: Joiner,
): MergedPools {
  const written = new Set(there.flatMap(({ kind, name }) => (kind === "pool" ? [name] : [])));
  const moved = mine.flatMap(({ kind, name, fields: [, , comment = "", ids, stores] }) => {
    if (kind !== "pool") return [];
    const members = {
      guests: listOf(ids).filter((id) => guests.has(id)),
      storages: listOf(stores).flatMap((id) => storages.get(id) ?? []),
    };
    return [
      { name: names.get(name) ?? name, isSame: same.has(name) && written.has(name), comment, ...members },
    ];
  });
  const back = new Map(moved.flatMap((pool) => (pool.isSame ? [[pool.name, pool]] : [])));
  return {
    added: moved
      .filter(({ isSame }) => !isSame)
      .map(({ name, comment, ...members }) => ({
        kind: "pool",
        name,
        fields: ["pool", name, comment, members.guests.join(","), members.storages.join(","), ""],
      })),
    united: ({ kind, name, fields }) => {
      const pool = kind === "pool" ? back.get(name) : undefined;
      return pool ? withMembers(withMembers(fields, 3, pool.guests), 4, pool.storages) : fields;
    },
  };
}

/** The members are sorted, as Proxmox writes them. */
function withMembers(fields: readonly string[], index: number, more: readonly string[]): readonly string[] {
  const before = listOf(fields[index]);
  const all = [...new Set([...before, ...more])];
  if (all.length === before.length) return fields;
  const long = [...fields, ...Array<string>(Math.max(0, index + 2 - fields.length)).fill("")];
  return long.with(index, all.sort().join(","));
}

interface Both {
  readonly mine: readonly Entry[];
  readonly there: readonly Entry[];
  readonly people: People;
  readonly pools: PoolNames;
  readonly joiner: Joiner;
}

function mergeRights({ mine, there, people, pools, joiner }: Both): { lines: string[]; left: string[] } {
  const known = new Set(there.flatMap((entry) => (entry.kind === "acl" ? singleRights(rightOf(entry)) : [])));
  const lines = new Set<string>();
  const left: string[] = [];
  for (const entry of mine) {
    if (entry.kind !== "acl") continue;
    const right = rightOf(entry);
    const who = right.who.flatMap((one) => people.names.get(one) ?? []);
    const roles = right.roles.flatMap((role) => people.roleOf(role) ?? []);
    if (who.length === 0 || roles.length === 0) continue;
    const { path, why } = pathInCluster(right.path, pools, joiner);
    if (why === undefined) {
      lines.add(["acl", right.spreads ? "1" : "0", path, who.join(","), roles.join(","), ""].join(":"));
    } else if (!singleRights({ ...right, path, who, roles }).every((one) => known.has(one))) {
      left.push(`permission of ${who.join(", ")} on ${right.path}: ${why}`);
    }
  }
  return { lines: [...lines], left };
}

/** Returns a permission's path in the cluster, or why it is not imported. */
function pathInCluster(
  path: string,
  { names, same }: PoolNames,
  { node, guests, storages }: Joiner,
): { readonly path: string; readonly why?: string } {
  const { kind, name } = placeOf(path);
  if (kind === "pool" && name !== "") {
    const pool = names.get(name);
    if (pool === undefined) return { path, why: "there is no such pool" };
    if (!same.has(name)) return { path: `/pool/${pool}` };
    return {
      path: `/pool/${pool}`,
      why: "the pool belongs to the cluster, which keeps its own permissions on it",
    };
  }
  if (kind === "vms" && guests.has(name)) return { path };
  if (kind === "nodes" && name.split("/")[0] === node) return { path };
  const storage = kind === "storage" ? storages.get(name) : undefined;
  if (storage !== undefined) return { path: `/storage/${storage}` };
  if (kind === "storage" && name !== "") return { path, why: "it would apply to this storage on every node" };
  return { path, why: "it would apply to the whole cluster" };
}

/** Selects these users' lines from shadow.cfg. */
function passwordsOf(text: string, users: ReadonlySet<string>): string[] {
  return text.split("\n").filter((line) => users.has(`${line.split(":")[0]}@pve`));
}

function append(text: string, lines: readonly string[]): string {
  if (lines.length === 0) return text;
  return `${text === "" || text.endsWith("\n") ? text : `${text}\n`}${lines.join("\n")}\n`;
}
