/** The archives on backup storages as versions. `tailmox restore` offers all of them, and a failover takes the newest. */

import type { Cluster } from "../cluster/cluster.ts";
import { reasonOf } from "../errors.ts";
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
import { isSameGuest } from "../pve/guests/identity.ts";
import { isShared } from "../pve/guests/storage.ts";
import { BACKUP_COPIES_STATE } from "../state/records/backup-copies.ts";
import type { BackupVersion, Versions } from "./version.ts";

type Guest = Pick<GuestSetup, "id" | "tool" | "name" | "settings">;
type Listing = Awaited<ReturnType<typeof listBackups>> & { readonly node: string };

/** Each node has another storage under the name of a local one, so its place is such as "local@pve1". */
export function placeOf(storage: Section, node: string): string {
  return isShared(storage) ? storage.id : `${storage.id}@${node}`;
}

/** Newest first, including those that have failed their verification. A file that several nodes see is one version. */
function versionsIn(listings: readonly Listing[], guests: readonly Guest[]): BackupVersion[] {
  const all = listings.flatMap(({ node, listed }) => listed.map((archive) => ({ node, archive })));
  const byFile = Map.groupBy(
    all,
    ({ node, archive }) => `${isShared(archive.storage) ? "" : node} ${archive.volid}`,
  );
  const tools = new Map(guests.map(({ id, tool }) => [id, tool]));
  const versions = [...byFile.values()].flatMap((same): BackupVersion[] => {
    const archive = same[0]?.archive;
    if (!archive?.vmid || !archive.tool) return [];
    const { vmid: guest, tool, timeMs, bytes, storage } = archive;
    const nodes = same.map(({ node }) => node);
    const on = [placeOf(storage, nodes[0] ?? "")];
    const name = `backup-${timeStamp(timeMs)}`;
    const backup = { ...archive, nodes };
    const isOfDeleted = tools.get(guest) !== tool;
    return [{ guest, name, kind: "backup", timeMs, on, bytes, tool, isOfDeleted, backup }];
  });
  return versions.sort((a, b) => b.timeMs - a.timeMs);
}

/** `unreadable` says why each storage that no node could list is missing. */
export async function readBackupVersions(cluster: Cluster, { nodes, guests, config }: Versions) {
  const listings = await Promise.all(
    [...nodes.keys()].map(async (node) => {
      const unanswered = (error: unknown) => ({ listed: [], unreadable: new Map([[node, reasonOf(error)]]) });
      const list = async () => listBackups(await cluster.node(node), config.storages);
      return { node, ...(await list().catch(unanswered)) };
    }),
  );
  const unreadable = listings
    .flatMap((one) => [...one.unreadable])
    .filter(([id]) => !listings.some(({ listed }) => listed.some(({ storage }) => storage.id === id)));
  const points = versionsIn(listings, [...guests.values()]).filter(({ backup }) => !backup.isCorrupt);
  const byName = Map.groupBy(points, ({ guest, name }) => `${guest} ${name}`);
  const backups = [...byName.values()].flatMap((same) =>
    same.map((one, index) => (index === 0 ? one : { ...one, name: `${one.name}-${index + 1}` })),
  );
  return { backups, unreadable };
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
    nodes.map(async (host) => ({ host, node: host.name, ...(await listBackups(host, storages)) })),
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
      const own = byGuest.get(guest.id)?.filter(({ backup }) => backup.nodes.includes(node)) ?? [];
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
    return [node, { newest, older, skipped, unreadable }];
  });
  return new Map(await Promise.all(chosen));
}

/** Returns the reason if the configuration cannot be read, for example without the encryption key. */
function readConfig(node: Reader, volid: string): Promise<GuestConfig | string> {
  return extractConfig(node, volid).then(
    parseGuestConfig,
    (error: unknown) => `could not be read: ${lastLines(reasonOf(error))}`,
  );
}
