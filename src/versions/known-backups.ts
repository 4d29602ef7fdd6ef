/**
 * The age and the place of a backup come from the listing of its storage, and from nothing else. Commands that
 * act on a backup list it themselves (backups.ts). `status`, `doctor` and the monitor use what each node has recorded
 * from the same listing.
 */

import type { ClusterFacts } from "../cluster/guests/cluster-facts.ts";
import type { Reader } from "../host/host.ts";
import type { Section } from "../pve/files/section-file.ts";
import { roomOf } from "../pve/guests/backup-target.ts";
import { type Backup, holdsBackups, type NodeBackups } from "../pve/guests/backups.ts";
import { type GuestConfig, volumeRole } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { haveSameMarks, isSameGuest } from "../pve/guests/identity.ts";
import { isAvailableOn, isShared, storageOf } from "../pve/guests/storage.ts";
import { COPIES_STORAGE } from "../state/records/backup-copies.ts";
import type { BackupListing, ListedArchive } from "../state/records/backup-listings.ts";
import { inOrder } from "../storage-tools/rsync/archives.ts";
import { type BackupOptions, chooseBackups, listOnNodes } from "./backups.ts";

/** Lists a node's storages, and chooses the backups from which it would restore the `dependent` guests. Never throws. */
export async function readListing(
  host: Reader,
  { storages, homes, listings }: ClusterFacts,
  dependent: readonly GuestSetup[],
  options: Pick<BackupOptions, "choose" | "gainOf" | "otherBytes">,
): Promise<Omit<BackupListing, "id" | "occasion">> {
  const listed = await listOnNodes([host], storages);
  const before = listings.find(({ id }) => id === host.name)?.archives ?? [];
  const configs = new Map(
    before.flatMap(({ volid, restore }) => (restore ? [[volid, configOf(restore)]] : [])),
  );
  const found = await chooseBackups(listed, dependent, { ...options, onEveryStorage: true, configs });
  const { newest, older, skipped = [], unreadable = [] } = found.get(host.name) ?? {};
  const restorable = dependent.flatMap(({ id }) =>
    [newest?.get(id) ?? [], older?.get(id) ?? []].flat().map((backup) => restorableArchive(id, backup)),
  );
  // Of deleted guests, it has only what tailmox keeps, because the owner's storages may hold those of many years.
  const own = listed
    .flatMap((one) => one.listed)
    .filter(({ vmid, isCorrupt }) => vmid !== undefined && !isCorrupt)
    .filter(({ vmid = "", storage }) =>
      homes.has(vmid) ? homes.get(vmid) === host.name : storage.id === COPIES_STORAGE,
    );
  const latest = [...Map.groupBy(own, ({ vmid, storage }) => `${vmid} ${storage.id}`).values()]
    .flatMap((same) => inOrder(same).slice(-1))
    .map(({ vmid: guest = "", volid, timeMs, bytes }) => ({ guest, volid, timeMs, bytes }));
  const byPlace = Map.groupBy(
    listed.flatMap((one) => one.listed).filter(({ isCorrupt }) => !isCorrupt),
    ({ vmid, storage }) => `${vmid} ${storage.id}`,
  );
  const withEarlier = (archive: ListedArchive): ListedArchive => {
    const same = inOrder(byPlace.get(`${archive.guest} ${storageOf(storages, archive.volid)?.id}`) ?? []);
    const index = same.findIndex(({ volid }) => volid === archive.volid);
    const marks = same[index]?.label?.marks;
    // A deleted guest may have had the same VMID.
    const earlier = same
      .slice(0, Math.max(0, index))
      .filter(({ label }) => !marks || !label || haveSameMarks(marks, label.marks));
    const earlierMs = earlier.map(({ timeMs }) => timeMs).toSpliced(1, earlier.length - MOST_EARLIER);
    return earlierMs.length > 0 ? { ...archive, earlierMs } : archive;
  };
  return {
    archives: [...restorable, ...latest].map(withEarlier),
    skipped: [...skipped]
      .map(([guest, why]) => ({ guest, why }))
      .sort((a, b) => Number(a.guest) - Number(b.guest)),
    unreadable: [...unreadable].map(([id, why]) => ({ id, why })).sort((a, b) => a.id.localeCompare(b.id)),
  };
}

/** A file in /etc/pve can have at most 1 MiB. */
const MOST_EARLIER = 20;

/** The other settings may contain secrets, and the assessment does not need them. */
const isRecorded = (key: string) =>
  volumeRole(key) !== undefined || /^(?:bios|smbios1|name|hostname|net\d+)$/.test(key);

function restorableArchive(guest: string, { volid, timeMs, bytes, config, target }: Backup): ListedArchive {
  const settings = Object.fromEntries([...config.settings].filter(([key]) => isRecorded(key)));
  const where =
    "why" in target
      ? { storage: "", obstacle: target }
      : { storage: target.storageId, needBytes: target.needBytes, roomBytes: roomOf(target) };
  return { guest, volid, timeMs, bytes, restore: { settings, ...where } };
}

function configOf({ settings }: NonNullable<ListedArchive["restore"]>): GuestConfig {
  return {
    name: settings.name ?? settings.hostname,
    settings: new Map(Object.entries(settings)),
    sections: new Map(),
  };
}

/** What `readBackups` has last returned on each of these nodes. */
export function knownBackups(
  { storages, listings }: ClusterFacts,
  guests: readonly GuestSetup[],
  nodes: readonly { readonly name: string }[],
): Map<string, NodeBackups> {
  const byId = new Map(guests.map((guest) => [guest.id, guest]));
  const backupsOn = (node: string): NodeBackups => {
    const offered = storages.filter((one) => holdsBackups(one) && isAvailableOn(one, node));
    const { archives, skipped, unreadable } = listings.find(({ id }) => id === node) ?? notListed(offered);
    const usable = archives.flatMap(({ guest: id, volid, timeMs, bytes, restore }) => {
      const [guest, storage] = [byId.get(id), storageOf(offered, volid)];
      if (!guest || !storage || !restore || !isSameGuest(guest, configOf(restore))) return [];
      const { needBytes = 0, roomBytes: freeBytes = 0 } = restore;
      const target = restore.obstacle ?? { storageId: restore.storage, needBytes, freeBytes };
      const isPbs = storage.type === "pbs";
      return { id, backup: { volid, storage, timeMs, bytes, isPbs, config: configOf(restore), target } };
    });
    const byGuest = [...Map.groupBy(usable, ({ id }) => id)];
    return {
      newest: new Map(byGuest.flatMap(([id, [first]]) => (first ? [[id, first.backup]] : []))),
      older: new Map(byGuest.map(([id, own]) => [id, own.slice(1).map(({ backup }) => backup)])),
      skipped: new Map(skipped.map(({ guest, why }) => [guest, why])),
      unreadable: new Map(unreadable.map(({ id, why }) => [id, why])),
    };
  };
  return new Map(nodes.map(({ name }) => [name, backupsOn(name)]));
}

/** Until a node has recorded its backups, its shared storages may hold any. */
function notListed(offered: readonly Section[]): Omit<BackupListing, "id" | "occasion"> {
  const why = "it has not recorded them yet, but tailmox replicate looks for them";
  return { archives: [], skipped: [], unreadable: offered.filter(isShared).map(({ id }) => ({ id, why })) };
}

/** The newest backup that another node would restore, or else the guest's newest one. */
export function lastBackupOf({ storages, listings }: ClusterFacts, guest: string) {
  const all = listings.flatMap(({ id: node, archives }) =>
    archives.flatMap(({ guest: id, volid, timeMs, restore }) => {
      const storage = id === guest ? storageOf(storages, volid) : undefined;
      return storage ? { storage, node, timeMs, isRestorable: restore !== undefined } : [];
    }),
  );
  return all.sort((a, b) => Number(b.isRestorable) - Number(a.isRestorable) || b.timeMs - a.timeMs)[0];
}
