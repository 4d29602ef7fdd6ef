import { type PveFiles, storageOfSecret } from "../../pve/files/pve-files.ts";
import {
  isOn,
  parseSections,
  putSections,
  type Section,
  setting,
  withSetting,
} from "../../pve/files/section-file.ts";
import { parseCronJob } from "../../pve/guests/backup-jobs.ts";
import { holdsBackups } from "../../pve/guests/backups.ts";
import { parseGuestConfig } from "../../pve/guests/config.ts";
import { extendedTo, isConfiguredFor } from "../../pve/guests/storage.ts";
import { isSameLocation, mountOf } from "../../pve/guests/storage-location.ts";
import { type StorageIds, storagesNamedIn, withStorageIdsIn } from "../../pve/guests/storage-names.ts";
import { named, type PlanLines } from "./format.ts";
import { KEEP_ALL, retentionIn, storageRetention } from "./retention.ts";
import { isOffered, isOnNetwork, isSameStorage, NOTHING_SEEN, type SeenServers } from "./same-storage.ts";
import { idsOf } from "./sections.ts";

interface Joiner {
  readonly node: string;
  /** The cluster's nodes before the join. */
  readonly members: readonly string[];
  readonly seen?: SeenServers | undefined;
  /** The cluster's storage.cfg from when this host left it, if it was a node of this cluster before. */
  readonly before?: string | undefined;
  /** The text of the host's /etc/vzdump.conf. */
  readonly defaults?: string | undefined;
}

interface MergedStorages extends Omit<PlanLines, "comes"> {
  /** The cluster's storage.cfg. */
  readonly text: string;
  /** The passwords and keys of the imported storages, by their paths in the cluster. */
  readonly secrets: PveFiles;
  readonly ids: StorageIds;
  /** The host's IDs of the storages that are new to the cluster. */
  readonly added: readonly string[];
  /** The cluster's IDs of all storages that the host can use afterwards. */
  readonly here: ReadonlySet<string>;
}

/**
 * Merges storage.cfg (docs/dev/facts/proxmox.md#joining-with-guests). A storage that both sides have stays one storage. A
 * different storage with the same ID gets the host's name as a suffix, and keeps its path because running guests use
 * it. A cluster storage that the host lacks is restricted to the existing nodes. "local" is always each node's
 * /var/lib/vz.
 */
export function mergeStorages(
  own: PveFiles,
  cluster: PveFiles,
  { node, members, seen = NOTHING_SEEN, before: old = "", defaults = "" }: Joiner,
): MergedStorages {
  const text = cluster.get("storage.cfg") ?? "";
  const before = parseSections(text);
  const after = new Map(before.map((section) => [section.id, section]));
  const shared = parseSections(old).filter((section) => isConfiguredFor(section, node));
  const { mine, adopted, dropped } = chooseStorages(own, node);
  const hasGuests = [...own.keys()].some((path) => GUEST_FILE.test(path));
  const ids = new Map<string, string>();
  const moved: Section[] = [];
  const [secrets, theirSecrets] = [secretsIn(own), secretsIn(cluster)];
  const renamed: string[] = [];
  const holds = adopted.map(
    (one) =>
      `storage "${one.id}" is in use, so it becomes available on this host, although it was restricted to ${setting(one, "nodes")}`,
  );
  for (const storage of mine) {
    const { id } = storage;
    const same = after.get(id);
    if (id === "local" && !same) {
      ids.set(id, id);
      continue;
    }
    // A storage that was common to both before the host left still is, unless either side has changed its location.
    const was = shared.find((one) => one.id === id && isSameLocation(one, storage));
    const isTwin =
      same && (id === "local" || (was ? isSameLocation(was, same) : isSameStorage(same, storage, seen)));
    // With a different encryption key the host could no longer read its own backups.
    if (same && isTwin && JSON.stringify(secrets.get(id)) === JSON.stringify(theirSecrets.get(id))) {
      const united = extendedTo(same, node, storage);
      if (setting(united, "content") !== setting(same, "content"))
        holds.push(
          `the cluster's storage "${id}" also allows the content types that it allowed on this host`,
        );
      // Proxmox has one retention for a storage on all nodes, which a backup by hand applies too.
      const theirs = retentionIn(same) ?? KEEP_ALL;
      const wouldPrune =
        hasGuests &&
        holdsBackups(storage) &&
        ![KEEP_ALL, storageRetention(storage, defaults)].includes(theirs);
      if (wouldPrune)
        holds.push(
          `storage "${id}" keeps all backups that are made by hand, because the cluster's retention (${theirs}) would prune this host's archives`,
        );
      const replaced = replacedOptions(storage, same).filter(
        (key) => !(wouldPrune && RETENTION.includes(key)),
      );
      if (replaced.length > 0)
        holds.push(`storage "${id}" gets the cluster's value of ${replaced.join(", ")}`);
      after.set(id, wouldPrune ? keepingAll(united) : united);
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
  // One storage may refer to another.
  for (const storage of moved) after.set(storage.id, withStorageIdsIn(storage, ids));
  const restricted = before.filter((storage) => {
    if (ids.get(storage.id) === storage.id || setting(storage, "nodes") !== undefined) return false;
    if (storage.id === "local") return false;
    return ids.has(storage.id) || !(isOn(storage, "disable") || isOffered(storage, seen));
  });
  for (const storage of restricted) after.set(storage.id, withSetting(storage, "nodes", members.join(",")));
  const unknown = restricted.filter(({ id }) => !ids.has(id));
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
    ...{ ids, added, renamed, holds, left: [...dropped.map(describeDropped), ...keys.left] },
    here: new Set([
      "local",
      ...[...after.values()].filter((one) => isConfiguredFor(one, node)).map(({ id }) => id),
    ]),
  };
}

const GUEST_FILE = /^nodes\/[^/]+\/(?:qemu-server|lxc)\//;
const RETENTION = ["prune-backups", "maxfiles"];

function keepingAll(storage: Section): Section {
  return withSetting(withSetting(storage, "maxfiles", undefined), "prune-backups", KEEP_ALL);
}

/**
 * A storage that is restricted to another node has usually kept the host's former name. It is imported if a guest, a
 * backup job or an imported storage refers to it.
 */
function chooseStorages(own: PveFiles, node: string) {
  const all = parseSections(own.get("storage.cfg") ?? "");
  const guests = [...own].flatMap(([path, text]) => {
    if (!GUEST_FILE.test(path)) return [];
    const { settings, sections } = parseGuestConfig(text);
    return [settings, ...sections.values()].map((one) => ({ settings: [...one] }));
  });
  const cron = (own.get("vzdump.cron") ?? "").split("\n").flatMap((line) => parseCronJob(line) ?? []);
  const used = [...guests, ...parseSections(own.get("jobs.cfg") ?? ""), ...cron].flatMap(storagesNamedIn);
  const wanted = all.filter((one) => isConfiguredFor(one, node) || used.includes(one.id));
  const bases = wanted.flatMap(storagesNamedIn);
  const mine = all.filter((one) => wanted.includes(one) || bases.includes(one.id));
  const adopted = mine.filter((one) => !isConfiguredFor(one, node));
  return { mine, adopted, dropped: all.filter((one) => !mine.includes(one)) };
}

function describeDropped(storage: Section): string {
  return `storage "${storage.id}", which is restricted to ${setting(storage, "nodes")} and is not in use`;
}

function replacedOptions(own: Section, theirs: Section): string[] {
  const keys = new Set([...own.settings, ...theirs.settings].map(([key]) => key));
  return [...keys].filter(
    (key) => !["nodes", "content", "path"].includes(key) && setting(own, key) !== setting(theirs, key),
  );
}

/** Lists the path and text of each secret file, by storage ID. */
function secretsIn(files: PveFiles): Map<string, [path: string, text: string][]> {
  const ids = parseSections(files.get("storage.cfg") ?? "").map(({ id }) => id);
  const found = new Map<string, [string, string][]>();
  for (const secret of [...files].toSorted(([a], [b]) => (a < b ? -1 : 1))) {
    const id = storageOfSecret(secret[0], ids);
    if (id !== undefined) found.set(id, [...(found.get(id) ?? []), secret]);
  }
  return found;
}

/** The SSH keys for ZFS over iSCSI are named after the server's address, not after the storage. */
function sshKeys(mine: readonly Section[], own: PveFiles, cluster: PveFiles) {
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

export function freeId(wanted: string, isTaken: (id: string) => boolean): string {
  let id = wanted;
  for (let number = 2; isTaken(id); number++) id = `${wanted}-${number}`;
  return id;
}
