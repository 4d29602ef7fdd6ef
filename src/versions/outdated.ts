/**
 * A guest's configuration is always current, because /etc/pve is shared, but its replica is as old as the last sync.
 * This file finds what the configuration says about data that the replica does not have
 * (docs/dev/facts/proxmox.md#a-configuration-that-is-newer-than-its-replica).
 */

import type { Reader } from "../host/host.ts";
import type { Adjustment } from "../placement/assessment.ts";
import type { Section } from "../pve/files/section-file.ts";
import { editPveFile } from "../pve/files/write.ts";
import {
  allVolumesOf,
  type GuestConfig,
  type GuestVolume,
  isCloudInit,
  isImage,
  isPendingSection,
  nextSettings,
  parseGuestConfig,
  sizeOf,
  snapshotNames,
  volumesOf,
  withProperty,
} from "../pve/guests/config.ts";
import { withoutSnapshots, withSettings } from "../pve/guests/edit-config.ts";
import { isOwnGeneration } from "../pve/guests/generation.ts";
import { configPath, type GuestId, type GuestSetup } from "../pve/guests/guest.ts";
import type { ClusterTask } from "../pve/guests/guests.ts";
import { datasetIn, isShared, isThinGuest, storageOf } from "../pve/guests/storage.ts";
import { withStoragesOf } from "../pve/guests/storage-on-node.ts";
import type { ClusterConfig, PveNode } from "../pve/nodes.ts";
import { hasThinJob } from "../pve/replication/jobs.ts";
import type { SettingChange } from "../state/records/adjustments.ts";
import type { FailoverRecord } from "../state/records/failovers.ts";
import { saveConfig } from "../state/records/saved-configs.ts";
import { driver } from "../storage/disks.ts";
import type { Volume } from "../storage/volume.ts";
import { isThin, withoutThin } from "../storage-tools/volume-names.ts";

/** The volumes that a node has of some guests. */
export interface Replicas {
  readonly storages: readonly Section[];
  readonly datasets: ReadonlyMap<string, Pick<Volume, "size" | "snapshots">>;
}

/** With "ZFS only", and for guests on ZFS, trouble with LVM cannot make it fail or wait. */
export async function readReplicas(
  node: Reader,
  storages: readonly Section[],
  guests: readonly GuestConfig[],
  only?: "ZFS only",
) {
  const names = guests.flatMap((guest) => {
    const all = allVolumesOf(guest).flatMap((volume) => nameOf(storages, volume) ?? []);
    return only || !isThinGuest(guest, storages) ? withoutThin(all) : all;
  });
  return { storages, datasets: await driver.read(node, names) };
}

function nameOf(storages: readonly Section[], { volid }: GuestVolume): string | undefined {
  return datasetIn(storages, volid);
}

function replicaOf({ storages, datasets }: Replicas, volume: GuestVolume) {
  return datasets.get(nameOf(storages, volume) ?? "");
}

function isDisk({ role, isCdrom }: GuestVolume): boolean {
  return role !== "unused" && role !== "memory" && !isCdrom;
}

/** What changes for good, because the replica's data is also what a failback takes home. */
export interface Corrections {
  /** The snapshots whose data the replica does not have. */
  readonly snapshots: readonly string[];
  /** The disks whose size differs from the replica's. `value` is the whole corrected setting. */
  readonly sizes: readonly { key: string; value: string; was: string; is: string }[];
}

/** `leftOut` lists the volumes without which the guest starts. A dataset with such a name is not their replica. */
export function findCorrections(
  guest: GuestConfig,
  replicas: Replicas,
  leftOut: readonly string[] = [],
): Corrections {
  const disksIn = (settings: GuestConfig["settings"]) =>
    volumesOf({ settings }).flatMap((volume) => {
      const replica = isDisk(volume) && !leftOut.includes(volume.volid) && replicaOf(replicas, volume);
      return replica ? { volume, replica } : [];
    });
  const snapshots = snapshotNames(guest).filter((name) => {
    const settings = guest.sections.get(name) ?? new Map<string, string>();
    // An older ZFS snapshot with this name belongs to a snapshot that was deleted and taken again after the last sync.
    const takenAt = Number(settings.get("snaptime") ?? 0);
    return disksIn(settings).some(
      ({ replica }) =>
        !replica.snapshots.some((one) => one.name === name && (one.created ?? takenAt) >= takenAt),
    );
  });
  const sizes = disksIn(guest.settings).flatMap(({ volume, replica: { size } }) => {
    const { slot, role, options } = volume;
    const was = options.get("size");
    if (role === "firmware" || was === undefined || !size) return [];
    // Proxmox rounds a volume up to whole mebibytes, and LVM to whole extents, which have 4 MiB by default.
    const surplus = size - sizeOf({ options });
    if (surplus > -MIB && surplus < (isThin(nameOf(replicas.storages, volume) ?? "") ? 4 : 1) * MIB)
      return [];
    const is = formatSize(size);
    return { key: slot, was, is, value: withProperty(guest.settings.get(slot) ?? "", "size", is) };
  });
  return { snapshots, sizes };
}

const MIB = 2 ** 20;

const UNITS = ["", "K", "M", "G", "T"];

/** In the largest unit that gives a whole number, as Proxmox writes it. */
function formatSize(bytes: number): string {
  const power = UNITS.findLastIndex((_, index) => bytes % 1024 ** index === 0);
  return `${bytes / 1024 ** power}${UNITS[power]}`;
}

export function hasCorrections({ snapshots, sizes }: Corrections): boolean {
  return snapshots.length + sizes.length > 0;
}

export function withCorrections(text: string, { snapshots, sizes }: Corrections): string {
  return withSettings(
    withoutSnapshots(text, snapshots),
    new Map(sizes.map(({ key, value }) => [key, value])),
  );
}

/** Corrects the configuration of a guest that has just been reassigned to its replica on this node. */
export async function matchToReplica(
  node: PveNode,
  config: ClusterConfig,
  guest: GuestId,
  undo?: string,
  record?: FailoverRecord,
): Promise<void> {
  const path = configPath(guest, node.name);
  const before = (await node.text(path)) ?? "";
  const current = parseGuestConfig(before);
  const only = hasThinJob(config, guest.id) ? undefined : "ZFS only";
  const corrections = findCorrections(current, await readReplicas(node, config.storages, [current], only));
  // HA moves a configuration as it is, and so does a reassignment that a power failure cuts short.
  const moved = (text: string) => (only ? text : withStoragesOf(text, config.storages, node.name));
  if (!hasCorrections(corrections) && moved(before) === before) return;
  // Those snapshots are saved from the failed node later, and can be restored only with a configuration that names them.
  if (record && corrections.snapshots.length > 0) await saveConfig(node, record, before);
  const what = `match the configuration of guest ${guest.id} to its replica`;
  await editPveFile(node, path, what, (text) => text && moved(withCorrections(text, corrections)), undo);
}

export function formatCorrections({ snapshots, sizes }: Corrections): string[] {
  return [
    ...snapshots.map(
      (name) => `snapshot ${name} is not on the replica, and will be removed from the configuration`,
    ),
    ...sizes.map(
      ({ key, was, is }) => `${key} was resized to ${was} after the last sync, and will have ${is} again`,
    ),
  ];
}

/**
 * The volumes that do not prevent the start, but that the node lacks: unused disks, and those of snapshots and of pending
 * changes. While the configuration names one, Proxmox can neither replicate nor migrate the guest.
 */
export function findAbsentVolumes(
  guest: GuestConfig,
  replicas: Replicas,
  leftOut: readonly string[],
  lostSnapshots: readonly string[],
): (SettingChange & { readonly why: string })[] {
  const isAbsent = (volume: GuestVolume) => {
    const storage = storageOf(replicas.storages, volume.volid);
    if (leftOut.includes(volume.volid)) return true;
    if (!storage || isShared(storage) || volume.isCdrom || isImage(volume)) return false;
    return replicaOf(replicas, volume) === undefined;
  };
  // A pending change that detaches or replaces a disk makes it an unused one at the start.
  const next = volumesOf({ settings: nextSettings(guest) }).map(({ volid }) => volid);
  const unused = volumesOf(guest).filter(({ role, volid }) => role === "unused" || !next.includes(volid));
  const sections = [...guest.sections].filter(
    ([name]) => !lostSnapshots.includes(name) && !name.startsWith("special:"),
  );
  return [
    ...unused.map((volume) => ({ volume, section: undefined })),
    ...sections.flatMap(([section, settings]) =>
      volumesOf({ settings }).map((volume) => ({ volume, section })),
    ),
  ]
    .filter(({ volume }) => isAbsent(volume))
    .map(({ volume: { slot, volid }, section }) => ({ key: slot, section, why: `${volid} has no replica` }));
}

/**
 * Repeats the adjustments in the other sections. Proxmox applies the pending changes at the start, and a rollback would
 * bring back a snapshot's setting, such as a PCI address that means another device on this node.
 */
export function adjustSections(
  guest: GuestConfig,
  adjustments: readonly Adjustment[],
  lostSnapshots: readonly string[],
): (SettingChange & { readonly why: string })[] {
  const snapshots = snapshotNames(guest);
  const original = nextSettings(guest);
  return [...guest.sections].flatMap(([section, settings]) =>
    adjustments.flatMap(({ key, value, why }) => {
      if (!settings.has(key)) return [];
      if (isPendingSection(section)) return { key, section, why };
      const isKept = snapshots.includes(section) && !lostSnapshots.includes(section);
      // A memory state loads only into the hardware that saved it.
      const mayChange = !settings.has("vmstate");
      return isKept && mayChange && settings.get(key) === original.get(key)
        ? { key, section, value, why }
        : [];
    }),
  );
}

/**
 * Proxmox does not replicate a cloud-init drive. It creates a missing one at the start, but only after it has waited 300 s
 * for its device (docs/dev/facts/proxmox.md#cloud-init-drives). On LVM-thin it does not wait, but LVM may refuse it the
 * volume (docs/dev/facts/lvm-thin.md#refused-volumes).
 */
export function absentCloudInitDrives(guest: GuestConfig, { storages, datasets }: Replicas): string[] {
  return volumesOf({ settings: nextSettings(guest) })
    .flatMap((volume) => (isCloudInit(volume) && datasetIn(storages, volume.volid)) || [])
    .filter((name) => !datasets.has(name));
}

export async function createCloudInitDrives(node: PveNode, guest: GuestConfig, replicas: Replicas) {
  for (const name of absentCloudInitDrives(guest, replicas))
    await driver.create(node, name, CLOUD_INIT_BYTES);
}

/** The size that Proxmox gives a cloud-init drive. */
const CLOUD_INIT_BYTES = 4 * 2 ** 20;

/**
 * Says if the guest was rolled back to a snapshot after its last sync. Only the cluster's list of recent tasks has the time
 * of a rollback. Where that list does not reach back far enough, a VM's new generation ID shows that there was one.
 */
export function formatRollback(guest: GuestSetup, syncedMs: number, tasks: readonly ClusterTask[]): string[] {
  const { id, home, settings, sections } = guest;
  const parent = settings.get("parent") ?? "";
  if (!snapshotNames(guest).includes(parent)) return [];
  const own = tasks.filter(({ node }) => node === home);
  const isLater = ({ starttime }: ClusterTask) => starttime * 1000 >= syncedMs;
  const effect = "starts with the data from before that rollback";
  if (own.some((task) => task.id === id && task.type.endsWith("rollback") && isLater(task)))
    return [`it was rolled back to a snapshot after the last sync, and ${effect}`];
  const generation = settings.get("vmgenid");
  const hasNewId = !isOwnGeneration(generation) && generation !== sections.get(parent)?.get("vmgenid");
  return hasNewId && own.every(isLater)
    ? [`it was rolled back to snapshot ${parent}; if that happened after the last sync, it ${effect}`]
    : [];
}
