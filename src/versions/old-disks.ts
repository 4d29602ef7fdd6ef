/**
 * The disks that a guest had on the failed node before it was restored from a backup elsewhere. Those on ZFS, and those on
 * LVM-thin of a guest with a job, are renamed like any whole disk. The others keep their names, and only the record's
 * `oldDisks` says that they are saved data. That includes a disk on a NAS that was lost together with the node.
 */

import { UserError } from "../errors.ts";
import type { Reader } from "../host/host.ts";
import { readPveFile } from "../pve/files/pve-files.ts";
import { allVolumesOf, type GuestConfig, parseGuestConfig } from "../pve/guests/config.ts";
import { configPath, type GuestSetup, readConfigFiles } from "../pve/guests/guest.ts";
import {
  datasetIn,
  isConfiguredFor,
  isShared,
  listVolumes,
  storageOf,
  zfsPoolOf,
} from "../pve/guests/storage.ts";
import { snapshotsOf } from "../pve/guests/storage-on-node.ts";
import type { ClusterConfig, PveNode } from "../pve/nodes.ts";
import { type FailoverRecord, oldDisksOf } from "../state/records/failovers.ts";
import { readSavedConfig, saveConfig } from "../state/records/saved-configs.ts";
import type { DiskSnapshot } from "../storage/driver.ts";
import { readLeftVolumes } from "../storage/unreplicated.ts";
import { changeStorage, storageFailure } from "../storage-tools/command.ts";
import { isCloudInitName } from "../storage-tools/volume-names.ts";

/**
 * Returns the record's disks that are not on ZFS, still exist, and that no guest uses or waits for. Throws E_TAKEOVER if
 * a local storage cannot be listed, including one on ZFS whose pool is not imported yet.
 */
export async function readOldDisks(
  config: ClusterConfig,
  node: Reader,
  { guest, oldDisks: disks = [] }: FailoverRecord,
): Promise<string[]> {
  if (disks.length === 0) return [];
  const isOnShared = (volid: string) =>
    config.storages.some((one) => isShared(one) && volid.startsWith(`${one.id}:`));
  const users = disks.some(isOnShared) ? new Set([node.name, ...config.homes.values()]) : [node.name];
  const [files, left] = await Promise.all([
    Promise.all([...users].map((name) => readConfigFiles(config.here, name))).then((all) => all.flat()),
    readLeftVolumes(config, guest, node.name),
  ]);
  const inUse = files.flatMap(({ text }) => allVolumesOf(parseGuestConfig(text))).map(({ volid }) => volid);
  const found = [...Map.groupBy(disks, (volid) => storageOf(config.storages, volid))].map(
    async ([storage, own]) => {
      if (!storage || !isConfiguredFor(storage, node.name)) return [];
      const listed = await listVolumes(node, node.name, storage.id);
      // A NAS may return long after the node, or never, and nothing on it has to be saved.
      if (typeof listed === "string" && isShared(storage)) return own;
      if (typeof listed === "string") {
        throw new UserError("E_TAKEOVER", `the storage "${storage.id}" on ${node.name} cannot be read`, {
          likely: listed,
          fix: `on ${node.name}: pvesm status`,
        });
      }
      return zfsPoolOf(storage) ? [] : own.filter((volid) => listed.has(volid));
    },
  );
  return (await Promise.all(found)).flat().filter((volid) => !inUse.includes(volid) && !left.includes(volid));
}

/** Returns the disks to keep. An old cloud-init drive is deleted, because it would make Proxmox refuse the failback. */
export async function keepOldDisks(
  config: ClusterConfig,
  node: PveNode,
  failover: FailoverRecord,
): Promise<string[]> {
  const disks = await readOldDisks(config, node, failover);
  for (const volid of disks.filter(isCloudInitName)) await freeVolume(node, volid);
  return disks.filter((volid) => !isCloudInitName(volid));
}

/** A restored guest loses its snapshots, so this keeps the configuration that names those which no driver can list. */
export async function saveOldSnapshots(
  { storages }: ClusterConfig,
  node: PveNode,
  guest: GuestSetup,
  record: FailoverRecord,
): Promise<void> {
  if (snapshotsIn(storages, guest, record.oldDisks ?? []).length === 0) return;
  const text = await readPveFile(node, configPath(guest, guest.home));
  if (text) await saveConfig(node, record, text);
}

/** The owner's snapshots of the old disks that are neither on ZFS nor on LVM-thin, such as those inside a qcow2 image. */
export async function readOldSnapshots(
  config: ClusterConfig,
  record: FailoverRecord,
): Promise<DiskSnapshot[]> {
  const then = parseGuestConfig((await readSavedConfig(config.here, record)) ?? "");
  return snapshotsIn(config.storages, then, oldDisksOf(record));
}

function snapshotsIn(storages: ClusterConfig["storages"], guest: GuestConfig, volids: readonly string[]) {
  return volids
    .filter((volid) => datasetIn(storages, volid) === undefined)
    .flatMap((volume) =>
      snapshotsOf(guest, volume).map((name): DiskSnapshot => {
        const timeMs = 1000 * Number(guest.sections.get(name)?.get("snaptime") ?? 0);
        return { volume, name, timeMs, kind: "other", guid: `${volume}@${name}` };
      }),
    );
}

/** Destroys a volume on any kind of storage. Throws E_COPY_FAILED. */
export async function freeVolume(node: PveNode, volid: string): Promise<void> {
  const argv = ["pvesm", "free", volid] as const;
  await changeStorage(node, argv);
  // The command exits with 0 even if it could not delete the volume.
  const listed = await listVolumes(node, node.name, volid.split(":")[0] ?? "");
  if (typeof listed === "string" || listed.has(volid)) {
    const stderr = typeof listed === "string" ? listed : `${volid} still exists; it may be open or mounted`;
    throw storageFailure(node.name, argv, { exitCode: 1, stderr });
  }
}
