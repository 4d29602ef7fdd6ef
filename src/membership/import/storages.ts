import {
  isOn,
  listOf,
  parseSections,
  putSections,
  type Section,
  setting,
  withSetting,
} from "../../pve/files/section-file.ts";
import { named } from "./format.ts";
import {
  isOffered,
  isOnNetwork,
  isSamePlace,
  isSameStorage,
  mountOf,
  NOTHING_SEEN,
  type SeenServers,
} from "./same-storage.ts";
import { idsOf } from "./sections.ts";
import { type StorageIds, withStorageIdsIn } from "./storage-names.ts";

type Files = ReadonlyMap<string, string>;

interface Joiner {
  readonly node: string;
  /** The cluster's members before. */
  readonly members: readonly string[];
  readonly seen?: SeenServers | undefined;
  /** The storage.cfg of this very cluster as it was when this host left it. */
  readonly before?: string | undefined;
}

interface MergedStorages {
  /** The cluster's storage.cfg. */
  readonly text: string;
  /** Passwords and keys of what comes along, by their paths in the cluster. */
  readonly secrets: Files;
  readonly ids: StorageIds;
  /** Ids on the joiner of those that the cluster did not have. */
  readonly added: readonly string[];
  /** All that the joiner can use afterwards, by their ids in the cluster. */
  readonly here: ReadonlySet<string>;
  /** What gets another name, what holds for the joiner from then on, and what stays behind, in words. */
  readonly renamed: readonly string[];
  readonly holds: readonly string[];
  readonly left: readonly string[];
}

/**
 * A storage that both know is one. Another one of the same id gets the joiner's name behind its own, and its old path,
 * where running guests have it. What the joiner does not have is not expected there: the cluster's stays with its members.
 * "local" is each host's /var/lib/vz, whatever the file says.
 * Source: docs/facts/proxmox.md#joining-with-guests.
 */
export function mergeStorages(
  own: Files,
  cluster: Files,
  { node, members, seen = NOTHING_SEEN, before: old = "" }: Joiner,
): MergedStorages {
  const text = cluster.get("storage.cfg") ?? "";
  const before = parseSections(text);
  const after = new Map(before.map((section) => [section.id, section]));
  const shared = parseSections(old).filter((section) => isFor(section, node));
  const mine = parseSections(own.get("storage.cfg") ?? "").filter((storage) => isFor(storage, node));
  const ids = new Map<string, string>();
  const moved: Section[] = [];
  const [secrets, theirSecrets] = [secretsIn(own), secretsIn(cluster)];
  const renamed: string[] = [];
  const holds: string[] = [];
  for (const storage of mine) {
    const { id } = storage;
    const same = after.get(id);
    if (id === "local" && !same) {
      ids.set(id, id);
      continue;
    }
    // What was one for both while this host was a member still is, where neither has changed it.
    const was = shared.find((one) => one.id === id && isSamePlace(one, storage));
    const isTwin =
      same && (id === "local" || (was ? isSamePlace(was, same) : isSameStorage(same, storage, seen)));
    // With another key for its backups it could not read its own any more.
    if (same && isTwin && JSON.stringify(secrets.get(id)) === JSON.stringify(theirSecrets.get(id))) {
      const united = unite(same, storage, node);
      if (setting(united, "content") !== setting(same, "content"))
        holds.push(
          `the cluster's storage "${id}" also allows the content types that it allowed on this host`,
        );
      after.set(id, united);
      ids.set(id, id);
      continue;
    }
    const name = same ? freeId(`${id}-${node}`, (taken) => after.has(taken)) : id;
    const placed = same ? withSetting(storage, "path", mountOf(storage)) : storage;
    const added = withSetting({ ...placed, id: name }, "nodes", node);
    after.set(name, added);
    ids.set(id, name);
    moved.push(added);
    if (same) renamed.push(`storage "${id}" becomes "${name}"`);
  }
  // In storage.cfg itself one storage may name another one.
  for (const storage of moved) after.set(storage.id, withStorageIdsIn(storage, ids));
  const away = before.filter((storage) => {
    if (ids.get(storage.id) === storage.id || setting(storage, "nodes") !== undefined) return false;
    if (storage.id === "local") return false;
    return ids.has(storage.id) || !(isOn(storage, "disable") || isOffered(storage, seen));
  });
  for (const storage of away) after.set(storage.id, withSetting(storage, "nodes", members.join(",")));
  const unknown = away.filter(({ id }) => !ids.has(id));
  for (const [isRemote, all] of Map.groupBy(unknown, isOnNetwork)) {
    const [stay, id] = all.length === 1 ? ["is", all[0]?.id] : ["are", "NAME"];
    const why = isRemote
      ? "tailmox could not confirm that this host reaches the same server"
      : "this host has no storage with that name";
    const what = named("storage", idsOf(all)).join();
    const nodes = [...members, node].join(",");
    holds.push(
      `the cluster's ${what} ${stay} restricted to ${members.join(", ")}: ${why} (to add this host: pvesm set ${id} --nodes ${nodes})`,
    );
  }
  const added = [...ids].flatMap(([id, name]) => (before.some((one) => one.id === name) ? [] : [id]));
  const moving = added.flatMap((id) =>
    (secrets.get(id) ?? []).map(([path, text]): [string, string] => [
      path.replace(`/${id}.`, `/${ids.get(id)}.`),
      text,
    ]),
  );
  const keys = sshKeys(mine, own, cluster);
  return {
    text: putSections(text, [...after.values()]),
    secrets: new Map([...moving, ...keys.added]),
    ...{ ids, added, renamed, holds, left: keys.left },
    here: new Set(["local", ...[...after.values()].filter((one) => isFor(one, node)).map(({ id }) => id)]),
  };
}

/** Without a list it is for all nodes. */
export function isFor(storage: Section, node: string): boolean {
  const nodes = listOf(setting(storage, "nodes"));
  return nodes.length === 0 || nodes.includes(node);
}

/** Folders below priv/ whose files have the names of other things. */
const NOT_OF_STORAGES = /^priv\/(?:acme|jobs|ldap|lock|metricserver|realm|zfs)\//;

/**
 * The storage that a file below priv/ belongs to, such as `priv/storage/vault.master.pem` or `priv/ceph/pool.keyring`;
 * undefined for other files. Plugins have folders of their own there, and an id may have dots, too.
 */
export function storageOfSecret(path: string, ids: Iterable<string>): string | undefined {
  const name = /^priv\/[^/]+\/(.+)$/.exec(path)?.[1];
  if (name === undefined || NOT_OF_STORAGES.test(path)) return undefined;
  const fitting = [...ids].filter((id) => name.startsWith(`${id}.`));
  return fitting.toSorted((one, other) => other.length - one.length)[0];
}

/** By the id of its storage: each file's path and text. */
function secretsIn(files: Files): Map<string, [path: string, text: string][]> {
  const ids = parseSections(files.get("storage.cfg") ?? "").map(({ id }) => id);
  const found = new Map<string, [string, string][]>();
  for (const secret of [...files].toSorted(([a], [b]) => (a < b ? -1 : 1))) {
    const id = storageOfSecret(secret[0], ids);
    if (id !== undefined) found.set(id, [...(found.get(id) ?? []), secret]);
  }
  return found;
}

/** ZFS over iSCSI has its ssh keys under the server's address, and not under the storage's id. */
function sshKeys(mine: readonly Section[], own: Files, cluster: Files) {
  const added: [string, string][] = [];
  const left: string[] = [];
  for (const storage of mine.filter(({ type }) => type === "zfs")) {
    const path = `priv/zfs/${setting(storage, "portal")}_id_rsa`;
    const key = own.get(path);
    if (key === undefined || cluster.get(path) === key) continue;
    if (cluster.has(path))
      left.push(`the SSH key of storage "${storage.id}", which does not work without it (/etc/pve/${path})`);
    else added.push([path, key]);
  }
  return { added, left };
}

function unite(theirs: Section, own: Section, node: string): Section {
  const kinds = (storage: Section) => listOf(setting(storage, "content"));
  const content = [...new Set([...kinds(theirs), ...kinds(own)])].filter(
    (kind, _, all) => kind !== "none" || all.length === 1,
  );
  const wider =
    content.length > kinds(theirs).length ? withSetting(theirs, "content", content.join(",")) : theirs;
  return isFor(theirs, node)
    ? wider
    : withSetting(wider, "nodes", [...listOf(setting(theirs, "nodes")), node].join(","));
}

export function freeId(wanted: string, isTaken: (id: string) => boolean): string {
  let id = wanted;
  for (let number = 2; isTaken(id); number++) id = `${wanted}-${number}`;
  return id;
}
