/** The archives on backup storages as versions. `tailmox restore` offers all of them, and a failover takes the newest. */

import { basename } from "node:path/posix";
import type { Cluster } from "../cluster/cluster.ts";
import { obstacleOf, reasonOf } from "../errors.ts";
import { lastLines, timeStamp } from "../format.ts";
import type { Reader } from "../host/host.ts";
import { mapPerNode } from "../host/limit.ts";
import { usableState } from "../host/state-file.ts";
import type { Section } from "../pve/files/section-file.ts";
import type { TargetOptions } from "../pve/guests/backup-target.ts";
import {
  chooseTarget,
  hasSizelessDisk,
  type RestoreTarget,
  readSpace,
  type Space,
} from "../pve/guests/backup-target.ts";
import type { Backup, NodeBackups } from "../pve/guests/backups.ts";
import { extractConfig, listBackups } from "../pve/guests/backups.ts";
import type { GuestConfig } from "../pve/guests/config.ts";
import { parseGuestConfig } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { haveSameMarks, isSameGuest, marksOf } from "../pve/guests/identity.ts";
import { isShared } from "../pve/guests/storage.ts";
import { ARCHIVES_PATH, BACKUP_COPIES_STATE, COPIES_STORAGE } from "../state/records/backup-copies.ts";
import { readNodes } from "../storage/driver.ts";
import { inOrder, type Label, readFolder } from "../storage-tools/rsync/archives.ts";
import type { BackupVersion, Versions } from "./version.ts";

type Guest = Pick<GuestSetup, "id" | "tool" | "name" | "settings">;
type Listing = Awaited<ReturnType<typeof listLabelled>> & { readonly node: string };

/** Proxmox reads an archive's time from its name, in the zone of the node that lists it. A label has the true one. */
async function listLabelled(host: Reader, storages: readonly Section[], guests?: readonly string[]) {
  const { listed, unreadable } = await listBackups(host, storages, { guests });
  let labels = new Map<string, Label>();
  // Without their labels, the archives can still be restored.
  const error = await obstacleOf(async () => {
    if (listed.some(({ storage }) => storage.id === COPIES_STORAGE))
      ({ labels } = await readFolder(host, ARCHIVES_PATH));
  });
  if (error) unreadable.set(COPIES_STORAGE, lastLines(reasonOf(error)));
  const labelled = listed.map((one) => {
    const label = one.storage.id === COPIES_STORAGE ? labels.get(basename(one.volid)) : undefined;
    return { ...one, ...(label && { label, timeMs: label.timeMs }) };
  });
  return { listed: labelled, unreadable };
}

/** Each node has another storage under the name of a local one, so its place is such as "local@pve1". */
export function placeOf(storage: Section, node: string): string {
  return isShared(storage) ? storage.id : `${storage.id}@${node}`;
}

export function backupName(timeMs: number): string {
  return `backup-${timeStamp(timeMs)}`;
}

/** Newest first, including those that have failed their verification. A file that several nodes see is one version. */
function versionsIn(listings: readonly Listing[], guests: readonly Guest[]): BackupVersion[] {
  const all = listings.flatMap(({ node, listed }) => listed.map((archive) => ({ node, archive })));
  const byFile = Map.groupBy(
    all,
    ({ node, archive }) => `${isShared(archive.storage) ? "" : node} ${archive.volid}`,
  );
  const byId = new Map(guests.map((one) => [one.id, one]));
  const versions = [...byFile.values()].flatMap((same): BackupVersion[] => {
    const archive = same[0]?.archive;
    if (!archive?.vmid || !archive.tool) return [];
    const { vmid: guest, tool, timeMs, bytes, storage, label } = archive;
    const nodes = same.map(({ node }) => node);
    const on = [placeOf(storage, nodes[0] ?? "")];
    const name = backupName(timeMs);
    const backup = { ...archive, nodes };
    const present = byId.get(guest);
    const isOfDeleted =
      present?.tool !== tool || (label !== undefined && !haveSameMarks(label.marks, marksOf(present)));
    return [{ guest, name, kind: "backup", timeMs, on, bytes, tool, isOfDeleted, backup }];
  });
  return versions.sort((a, b) => b.timeMs - a.timeMs);
}

/** Lists the backups on each node that is online. With `guests`, it may leave out those of other VMIDs. */
export async function listOnAllNodes(cluster: Cluster, guests?: readonly string[]): Promise<Listing[]> {
  const config = await cluster.config();
  const names = config.members.size > 0 ? [...config.members.keys()] : [await cluster.ownName()];
  const { found, unknown } = await readNodes(cluster, config, names, (node) =>
    listLabelled(node, config.storages, guests),
  );
  return names.map((node) => ({
    node,
    ...(found.get(node) ?? { listed: [], unreadable: new Map([[node, unknown.get(node) ?? ""]]) }),
  }));
}

/**
 * `unreadable` says why each storage that no node could list is missing. An archive without a label counts as that of the
 * guest with its VMID, unless that is among the `examined` ones.
 */
export async function readBackupVersions(
  cluster: Cluster,
  { nodes, guests }: Versions,
  ofAllNodes: readonly Listing[],
  examined: readonly string[] = [],
) {
  const listings = ofAllNodes.filter(({ node }) => nodes.has(node));
  const unreadable = listings
    .flatMap((one) => [...one.unreadable])
    .filter(([id]) => !listings.some(({ listed }) => listed.some(({ storage }) => storage.id === id)));
  const all = versionsIn(listings, [...guests.values()]).filter(({ backup }) => !backup.isCorrupt);
  const ofOthers = new Set<BackupVersion>();
  for (const guest of examined.flatMap((id) => guests.get(id) ?? [])) {
    const unknown = all.filter((one) => one.guest === guest.id && !one.isOfDeleted && !one.backup.label);
    for (const same of Map.groupBy(unknown, ({ on }) => on.join()).values())
      for (const one of await fromBeforeGuest(cluster, guest, same)) ofOthers.add(one);
  }
  const points = all.map((one) => (ofOthers.has(one) ? { ...one, isOfDeleted: true } : one));
  const byName = Map.groupBy(points, ({ guest, name }) => `${guest} ${name}`);
  const backups = [...byName.values()].flatMap((same) =>
    same.map((one, index) => (index === 0 ? one : { ...one, name: `${one.name}-${index + 1}` })),
  );
  return { backups, unreadable };
}

/**
 * The backups of earlier guests with this VMID, among those of one storage with the newest first. Reading a configuration
 * takes a second or two, so this reads the oldest one, and then bisects. A restore checks the one that it unpacks.
 */
async function fromBeforeGuest(cluster: Cluster, guest: Guest, versions: readonly BackupVersion[]) {
  let [own, other] = [0, versions.length];
  for (let index = other - 1; own < other; index = Math.floor((own + other) / 2)) {
    const { volid = "", nodes = [] } = versions[index]?.backup ?? {};
    const config = await readConfig(await cluster.node(nodes[0] ?? ""), volid);
    if (typeof config === "string") break;
    if (isSameGuest(guest, config)) own = index + 1;
    else other = index;
  }
  return versions.slice(other);
}

export interface BackupOptions extends TargetOptions {
  /** For an outage that is only supposed, and that may take the storage of the newest backup along. */
  readonly onEveryStorage?: boolean;
  /** The configurations that have been read from archives before, by volume ID. */
  readonly configs?: ReadonlyMap<string, GuestConfig>;
  /** Such as `chooseWithoutPoints`, which may measure a pool. The default goes by what is free now. */
  readonly choose?: (
    node: string,
    spaces: readonly Space[] | string,
    among: (some: readonly Space[] | string) => RestoreTarget,
  ) => Promise<RestoreTarget>;
  /** What a storage gains if restore points give way. It is asked once for each storage that lacks room for all restores. */
  readonly gainOf?: (node: string, storage: string) => Promise<number>;
  /** What the restores of the guests that are not passed need, at most. */
  readonly otherBytes?: number;
}

/** Reading a backup's configuration starts a large Perl program, so only this many are tried for a guest. */
const MOST_TRIED = 3;

/**
 * Chooses the backups from which each node would start `guests`, and never throws. It runs pvesh for each backup storage of
 * each node, for each guest that has a backup, and for the free space of each node that has one, so pass only the guests
 * that need it.
 */
export async function readBackups(
  nodes: readonly Reader[],
  storages: readonly Section[],
  guests: readonly Guest[],
  options: BackupOptions = {},
): Promise<Map<string, NodeBackups>> {
  return chooseBackups(await listOnNodes(nodes, guests.length > 0 ? storages : []), guests, options);
}

export function listOnNodes(nodes: readonly Reader[], storages: readonly Section[]) {
  return Promise.all(
    nodes.map(async (host) => ({ host, node: host.name, ...(await listLabelled(host, storages)) })),
  );
}

/** It is known only if tailmox copies the guest's backups. Files take whole blocks, and must not fill their storage. */
async function unpackedOf(host: Reader, { id }: Guest): Promise<number> {
  const text = await host.text(BACKUP_COPIES_STATE.path).catch(() => undefined);
  const copy = usableState(BACKUP_COPIES_STATE, text)?.backupCopies.find(({ guest }) => guest === id);
  return Math.round(1.1 * (copy?.unpackedBytes ?? 0));
}

/** The second half of `readBackups`. */
export async function chooseBackups(
  listings: Awaited<ReturnType<typeof listOnNodes>>,
  guests: readonly Guest[],
  options: BackupOptions,
): Promise<Map<string, NodeBackups>> {
  const byGuest = Map.groupBy(
    versionsIn(listings, guests).filter(({ isOfDeleted }) => !isOfDeleted),
    ({ guest }) => guest,
  );
  const configs = new Map<BackupVersion["backup"], GuestConfig | Promise<GuestConfig | string>>();
  const chosen = listings.map(async ({ host, node, unreadable }): Promise<[string, NodeBackups]> => {
    const newest = new Map<string, Backup>();
    const older = new Map<string, Backup[]>();
    const skipped = new Map<string, string>();
    let spaces: ReturnType<typeof readSpace> | undefined;
    const firstUsable = async (guest: Guest, own: readonly BackupVersion[]): Promise<Backup[]> => {
      for (const { backup } of own.slice(0, MOST_TRIED)) {
        const { volid, storage, timeMs, bytes, isPbs, isCorrupt } = backup;
        if (!isCorrupt && !configs.has(backup))
          configs.set(backup, options.configs?.get(volid) ?? readConfig(host, volid));
        const config = (await configs.get(backup)) ?? "failed its verification";
        if (typeof config !== "string" && isSameGuest(guest, config)) {
          spaces ??= readSpace(host);
          const leastBytes = Math.max(bytes, hasSizelessDisk(config) ? await unpackedOf(host, guest) : 0);
          const among = (some: readonly Space[] | string) =>
            chooseTarget(guest, { bytes: leastBytes, config }, node, some, options);
          const target = (await options.choose?.(node, await spaces, among)) ?? among(await spaces);
          return [{ volid, storage, timeMs, bytes, isPbs, config, target }];
        }
        const why = typeof config === "string" ? config : "belongs to another guest that had the same VMID";
        if (!skipped.has(guest.id)) skipped.set(guest.id, `the backup ${volid} ${why}`);
      }
      return [];
    };
    await mapPerNode(guests, async (guest) => {
      const own = newestFirst(
        byGuest.get(guest.id)?.filter(({ backup }) => backup.nodes.includes(node)) ?? [],
      );
      const usable: Backup[] = [];
      for (const group of Map.groupBy(
        own,
        ({ backup }) => options.onEveryStorage && backup.storage.id,
      ).values())
        usable.push(...(await firstUsable(guest, group)));
      const [first, ...rest] = usable.sort((a, b) => b.timeMs - a.timeMs);
      if (first) newest.set(guest.id, first);
      older.set(guest.id, rest);
    });
    return [node, await withGains(node, { newest, older, skipped, unreadable }, options)];
  });
  return new Map(await Promise.all(chosen));
}

/** The placement adds up the restores, and cannot measure a pool itself. */
async function withGains(
  node: string,
  found: Required<NodeBackups>,
  { gainOf, otherBytes = 0 }: BackupOptions,
): Promise<NodeBackups> {
  const all = [...found.newest.values(), ...found.older.values()].flat();
  const targets = all.flatMap(({ target }) => ("why" in target ? [] : target));
  const gains = new Map<string, number>();
  for (const [id, same] of Map.groupBy(targets, ({ storageId }) => storageId)) {
    const bytes = same.reduce((sum, { needBytes }) => sum + needBytes, otherBytes);
    if (gainOf && same.some(({ freeBytes }) => bytes > freeBytes)) gains.set(id, await gainOf(node, id));
  }
  const withGain = (backup: Backup): Backup => {
    const { target } = backup;
    if ("why" in target) return backup;
    const gainBytes = gains.get(target.storageId);
    return gainBytes ? { ...backup, target: { ...target, gainBytes } } : backup;
  };
  return {
    ...found,
    newest: new Map([...found.newest].map(([id, backup]) => [id, withGain(backup)])),
    older: new Map([...found.older].map(([id, backups]) => [id, backups.map(withGain)])),
  };
}

/** Sorts a guest's backups on one node. In tailmox's storage, one that has arrived later is newer, whatever its time. */
function newestFirst(versions: readonly BackupVersion[]): BackupVersion[] {
  const isCopied = ({ backup }: BackupVersion) => backup.storage.id === COPIES_STORAGE;
  const dated = versions.map((version) => ({ version, timeMs: version.timeMs, label: version.backup.label }));
  const ours = inOrder(dated.filter(({ version }) => isCopied(version))).map((one, index, all) => ({
    ...one,
    timeMs: Math.min(...all.slice(index).map(({ timeMs }) => timeMs)),
  }));
  return [...ours.reverse(), ...dated.filter(({ version }) => !isCopied(version))]
    .sort((a, b) => b.timeMs - a.timeMs)
    .map(({ version }) => version);
}

/** Returns the reason if the configuration cannot be read, for example without the encryption key. */
function readConfig(node: Reader, volid: string): Promise<GuestConfig | string> {
  return extractConfig(node, volid).then(
    parseGuestConfig,
    (error: unknown) => `could not be read: ${lastLines(reasonOf(error))}`,
  );
}
