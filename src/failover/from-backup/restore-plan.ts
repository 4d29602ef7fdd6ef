/** Decides how each backup is restored, and says so before the user agrees. */

import { formatOld } from "../../ages.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { changedSettings } from "../../cluster/guests/left-out.ts";
import type { CardReach } from "../../cluster/guests/reach.ts";
import { longTime, size } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import type { Placed } from "../../placement/assess.ts";
import type { Adjustment } from "../../placement/assessment.ts";
import { roomOf, savedDisks } from "../../pve/guests/backup-target.ts";
import { type Backup, backedUpDisks, type NodeBackups } from "../../pve/guests/backups.ts";
import {
  disksOf,
  isCloudInit,
  type Settings,
  snapshotNames,
  systemDiskOf,
  volumesOf,
} from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { listVolumes } from "../../pve/guests/storage.ts";
import { RESTORES_STATE, type RestoreTiming } from "../../state/records/restores.ts";
import { backupRoomNotes, withoutRestorePoints } from "../../versions/backup-room.ts";
import { type BackupOptions, readBackups } from "../../versions/backups.ts";

/** A guest that starts on `node` from a backup. */
interface Wanted {
  readonly guest: GuestSetup;
  readonly node: string;
  readonly backup: Backup;
  readonly adjustments: readonly Adjustment[];
  readonly cards: readonly CardReach[];
}

export interface Restore extends Omit<Wanted, "adjustments" | "cards"> {
  readonly storageId: string;
  /** The disks that come from the backup: the key that each has in the backup, by its present key. */
  readonly disks: ReadonlyMap<string, string>;
  readonly isLive: boolean;
  /** The last restore of this guest from that storage to that node. */
  readonly timing: RestoreTiming | undefined;
  /** What the plan says about the restore points that give way to it. */
  readonly givingWay?: readonly string[];
}

/** Like `readBackups`, but a restore that has begun keeps its storage, whose free space it has used up by now. */
export async function readRestorable(
  cluster: Cluster,
  nodes: readonly Reader[],
  guests: readonly GuestSetup[],
  options: BackupOptions,
): Promise<Map<string, NodeBackups>> {
  if (guests.length === 0) return new Map();
  const found = await readBackups(nodes, (await cluster.config()).storages, guests, {
    ...options,
    ...withoutRestorePoints(cluster),
  });
  const records = (await cluster.state(RESTORES_STATE).read())?.restores ?? [];
  for (const { guest, node, backup: volid, storage, isTest } of records) {
    const own = found.get(node);
    const backup = own?.newest.get(guest);
    if (isTest || !own || backup?.volid !== volid || storage !== (options.restoreTo ?? storage)) continue;
    const target = { storageId: storage, needBytes: 0, freeBytes: Number.POSITIVE_INFINITY };
    found.set(node, { ...own, newest: new Map(own.newest).set(guest, { ...backup, target }) });
  }
  return found;
}

/** `placeGuests` has decided that these guests fit together. */
export async function planRestores(
  cluster: Cluster,
  placed: readonly Placed[],
  isTest: boolean,
): Promise<Restore[]> {
  const wanted = placed.flatMap(({ guest, node, source, adjustments, cards }) =>
    source.kind === "backup" && "storageId" in source.backup.target
      ? { guest, node, backup: source.backup, target: source.backup.target, adjustments, cards }
      : [],
  );
  const timings = wanted.length > 0 ? (await cluster.state(RESTORES_STATE).read())?.timings : [];
  const taken = new Map<string, number>();
  const restores: Restore[] = [];
  for (const one of wanted) {
    const { guest, node, backup } = one;
    const { storageId, needBytes } = one.target;
    const takenBytes = taken.get(`${node} ${storageId}`) ?? 0;
    taken.set(`${node} ${storageId}`, takenBytes + needBytes);
    const host = await cluster.node(node);
    const disks = await disksToRestore(host, one);
    const timing = timings?.find(
      (last) => last.guest === guest.id && last.node === node && last.source === backup.storage.id,
    );
    const isLive = canRestoreLive(one, disks) && !(await hasCloudInitDrive(host, one, storageId));
    const givingWay = isTest ? [] : await backupRoomNotes(cluster, node, storageId, takenBytes + needBytes);
    restores.push({ guest, node, backup, storageId, disks, isLive, timing, givingWay });
  }
  return restores;
}

/**
 * A data disk on a shared storage that the node can still reach stays attached, because its data is current. The
 * assessment has found the system disk lost, even if a test can still reach it.
 */
async function disksToRestore(host: Reader, { guest, node, backup, adjustments }: Wanted) {
  const disks = backedUpDisks(guest, backup);
  for (const { key, value, mirrors } of adjustments) if (value === undefined || mirrors) disks.delete(key);
  for (const { slot, volid, storage, isShared } of guest.disks) {
    if (!isShared || !storage || !disks.has(slot) || slot === systemDiskOf(guest)?.slot) continue;
    const volumes = await listVolumes(host, node, storage.id);
    if (typeof volumes !== "string" && volumes.has(volid)) disks.delete(slot);
  }
  return disks;
}

/** A live restore boots the VM with the configuration inside the backup, so that has to be the one that it should have. */
function canRestoreLive({ guest, backup, adjustments, cards }: Wanted, disks: Restore["disks"]): boolean {
  if (!backup.isPbs || guest.tool !== "qm" || guest.sections.has("PENDING")) return false;
  if (cards.some(({ isRewired }) => isRewired)) return false;
  // If the restore failed, HA would start the VM on its incomplete disks.
  if (guest.ha !== undefined) return false;
  const saved = savedDisks(backup.config).map(({ slot }) => slot);
  const restored = new Map(backup.config.settings);
  // The restore drops only the disks with backup=0. An EFI disk that the backup lacks keeps its old volume.
  for (const { slot, options } of disksOf(backup.config))
    if (options.has("backup") && !saved.includes(slot)) restored.delete(slot);
  const wanted = changedSettings(guest.settings, adjustments);
  return disks.size === saved.length && differingKeys(wanted, restored).length === 0;
}

/** A cloud-init drive has a fixed name, so a live restore fails every time if the storage may have that one already. */
async function hasCloudInitDrive(host: Reader, { guest, node }: Wanted, storageId: string): Promise<boolean> {
  if (!volumesOf(guest).some(isCloudInit)) return false;
  const volumes = await listVolumes(host, node, storageId);
  return typeof volumes === "string" || [...volumes].some((one) => one.includes(`vm-${guest.id}-cloudinit`));
}

/** Leaves out the keys that a backup does not contain, that every restore changes, or that only Proxmox sets. */
function differingKeys(one: Settings, other: Settings): string[] {
  return [...new Set([...one.keys(), ...other.keys()])].filter(
    (key) => one.get(key) !== other.get(key) && !/^(?:lock|meta|parent|unused\d+|vmgenid)$/.test(key),
  );
}

const ASSUMED_MBIT = 100;

/** Says whether the figure was measured or assumed. */
export function formatExpectedTime({ backup: { bytes }, timing }: Restore): string {
  const format = (ms: number) => (ms < 60_000 ? "under 1 min" : `about ${longTime(ms)}`);
  if (timing) return `${format((timing.ms * bytes) / timing.bytes)}, judging by its last restore`;
  return `${format((bytes * 8) / ASSUMED_MBIT / 1000)} at an assumed ${ASSUMED_MBIT} Mbit/s (not measured)`;
}

/** Follows "starts on pve2". */
export function formatBackup({ backup }: Restore): string {
  return `from a backup on ${backup.storage.id} that is ${formatOld(backup.timeMs, clock.now())} (${size(backup.bytes)})`;
}

/** What the user must know about a restore before agreeing. */
export function restoreRemarks(restore: Restore): string[] {
  const { guest, node, backup, storageId, disks, isLive, givingWay = [] } = restore;
  const changed = differingKeys(guest.settings, backup.config.settings);
  const snapshots = snapshotNames(guest);
  const shared = guest.disks.filter(({ isShared }) => isShared);
  const mayNotFit = "needBytes" in backup.target && backup.target.needBytes > roomOf(backup.target);
  return [
    `the restore takes ${formatExpectedTime(restore)}`,
    ...givingWay,
    ...(isLive ? ["it runs during the restore, but loses what it writes if the restore fails"] : []),
    ...(changed.length > 0
      ? [`it keeps its present configuration, which differs from the backup's in ${changed.join(", ")}`]
      : []),
    ...(backup.isPbs && guest.tool === "qm" && !isLive
      ? [
          `it is not restored live, because ${guest.ha ? "HA manages it" : "that would not give it the configuration and the disks that it needs"}`,
        ]
      : []),
    ...(snapshots.length > 0
      ? [`a backup has no snapshots, so these are removed from its configuration: ${snapshots.join(", ")}`]
      : []),
    ...shared.map(({ slot, volid }) =>
      disks.has(slot)
        ? `${slot} is restored because ${node} cannot reach ${volid} in this outage. That volume is left as it is, with the newer data`
        : `${slot} is on shared storage and keeps its present data, which is newer than the backup`,
    ),
    ...(mayNotFit ? [`its disks may fill ${storageId}, which would stop or damage every guest on it`] : []),
  ];
}
