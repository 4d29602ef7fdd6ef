/**
 * The part of make-live.ts that concerns the guest's configuration. The present one is saved before any disk changes, and
 * the new one is derived from saved texts alone, so that a repeated call gives the same result.
 */

import { UserError } from "../../errors.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { updatePveFile } from "../../pve/files/write.ts";
import { type GuestConfig, parseGuestConfig, snapshotNames, volumesOf } from "../../pve/guests/config.ts";
import { sizeOf } from "../../pve/guests/disk-size.ts";
import { withNewGeneration } from "../../pve/guests/generation.ts";
import { configPath, type GuestSetup } from "../../pve/guests/guest.ts";
import { datasetIn } from "../../pve/guests/storage.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { isFileSystem } from "../../storage/volume-names.ts";
import { pointName, pointSnapshot } from "../../storage/zfs/names.ts";
import type { Cluster } from "../cluster.ts";
import { savedName } from "../disks/names.ts";
import { returnNames } from "../disks/zfs/twins.ts";
import { isRecordOf, readAdjustments } from "../records/adjustments.ts";
import { readSavedConfig, saveConfig } from "../records/saved-configs.ts";
import { type DataSwitch, undoCommand } from "../records/switches.ts";
import { configAt, withLock, withoutVolumes, withStoredSettings } from "./config-at.ts";
import { findCorrections, readReplicas, withCorrections } from "./outdated.ts";

export async function savePresentConfig(node: PveNode, guest: GuestSetup, change: DataSwitch): Promise<void> {
  const text = await readPveFile(node, configPath(guest, node.name));
  if (text === undefined) throw gone(change);
  await saveConfig(node, change, withLock(text, undefined));
}

/** The snapshots of the present state have left with it, and so does the memory that they saved. */
export async function switchConfig(cluster: Cluster, node: PveNode, guest: GuestSetup, change: DataSwitch) {
  const config = await cluster.config();
  const present = await readSavedConfig(node, change);
  if (present === undefined) throw gone(change);
  const wanted = await wantedConfig(node, guest, change, present);
  const parsed = parseGuestConfig(wanted);
  await returnNames(cluster, change, parsed);
  await setQuotas(node, config, parsed, change);
  const read = () => readReplicas(node, config.storages, [parsed]);
  const corrected = withCorrections(wanted, findCorrections(parsed, await read()));
  await exchangeMemory(node, config, change, parseGuestConfig(present), parseGuestConfig(corrected));
  const { datasets } = await read();
  // Only a restore brings back settings, which may name a volume that has been deleted or left behind since.
  const text = withoutVolumes(withNewGeneration(corrected), ({ volid, isCdrom }) => {
    const dataset = datasetIn(config.storages, volid);
    return change.restore !== undefined && !isCdrom && dataset !== undefined && !datasets.has(dataset);
  });
  const path = configPath(guest, node.name);
  if ((await readPveFile(node, path)) === withLock(text, "rollback")) return;
  const what = `match the configuration of guest ${guest.id} to its disks`;
  await node.change({ what, undo: "see tailmox help restore" }, (writer) =>
    updatePveFile(writer, path, (old) => old && withLock(text, "rollback")),
  );
}

async function wantedConfig(node: PveNode, guest: GuestSetup, change: DataSwitch, present: string) {
  const { restore, source } = change;
  if (!restore) return present;
  const saved = source === "" ? undefined : await readSavedConfig(node, source);
  if (saved === undefined && restore.snapshot === undefined) return present;
  const now = { ...guest, ...parseGuestConfig(present) };
  const adjusted = (await readAdjustments(node))
    .filter((one) => isRecordOf(one, now) && one.node !== node.name)
    .flatMap(({ adjustments }) => adjustments.flatMap(({ key, section }) => (section ? [] : key)));
  const [then, point] = [saved ?? present, restore.snapshot];
  if (point === undefined || parseGuestConfig(then).sections.has(point))
    return configAt(then, point, present, adjusted);
  if (pointName({ name: pointSnapshot(point) }) !== point) throw gone(change);
  const stored = await readSavedConfig(node, { guest: guest.id, point });
  return configAt(withStoredSettings(then, stored), undefined, present, adjusted);
}

/** A clone of a container's snapshot has got the present quota. A VM's volume has the snapshot's size by itself. */
async function setQuotas(node: PveNode, config: ClusterConfig, wanted: GuestConfig, { disks }: DataSwitch) {
  for (const disk of volumesOf(wanted)) {
    const { volume, from } = disks.find((one) => one.volume === datasetIn(config.storages, disk.volid)) ?? {};
    if (volume === undefined || from === undefined || !isFileSystem(volume)) continue;
    // If the files have outgrown that size since the setting was written, the configuration is corrected instead.
    if (sizeOf(disk) > 0)
      await node.zfs.set(volume, { refquota: String(sizeOf(disk)) }).catch(() => undefined);
  }
}

/** Saves the memory of the snapshots that leave the guest, and brings back that of the snapshots that return. */
async function exchangeMemory(
  node: PveNode,
  config: ClusterConfig,
  change: DataSwitch,
  present: GuestConfig,
  wanted: GuestConfig,
): Promise<void> {
  const onlyIn = (own: GuestConfig, other: GuestConfig) =>
    snapshotNames(own)
      .filter((name) => !other.sections.has(name) || timeOf(own, name) !== timeOf(other, name))
      .flatMap((name) => datasetIn(config.storages, own.sections.get(name)?.get("vmstate") ?? "") ?? []);
  const renames = [
    ...onlyIn(present, wanted).map((memory) => [memory, savedName(change, memory)] as const),
    ...onlyIn(wanted, present).map(
      (memory) => [memory.replace(/(?=[^/]+$)/, `kept-${change.source}-`), memory] as const,
    ),
  ];
  for (const [from, to] of renames) {
    const found = await node.zfs.selected([from, to]);
    if (found.has(from) && !found.has(to)) await node.zfs.rename(from, to);
  }
}

function timeOf({ sections }: GuestConfig, snapshot: string): string | undefined {
  return sections.get(snapshot)?.get("snaptime");
}

function gone(change: DataSwitch): UserError {
  return new UserError("E_GUEST_FAILED", `the configuration for guest ${change.guest} is missing`, {
    likely:
      "the guest, its snapshot or a file in /etc/pve/priv/tailmox-saved was deleted during the exchange",
    fix: `put it back, then run: ${undoCommand(change)}`,
  });
}
