/**
 * A guest's disks may have been added, moved, replaced, detached or removed since its failover, and a backup that was
 * restored over it has replaced all of them. This decides what an undo does with each, and checks the result.
 */

import { basename } from "node:path/posix";
import type { Cluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import { disksOf, isImage, systemDiskOf, volumeRole, volumesOf } from "../../pve/guests/config.ts";
import { readSetup } from "../../pve/guests/guest.ts";
import { datasetIn, volumeName } from "../../pve/guests/storage.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import type { AdjustmentRecord } from "../../state/records/adjustments.ts";
import {
  type DataSwitch,
  readOpenSwitches,
  switchFailure,
  undoCommand,
} from "../../state/records/switches.ts";
import { refusal } from "../../storage/driver.ts";
import { isThin } from "../../storage-tools/volume-names.ts";
import { listOwnVolumes } from "../../versions/switch.ts";
import type { DiskVersion } from "../../versions/version.ts";
import type { Returning } from "./find.ts";

interface DiskPlan {
  /** The settings that give the disks which go back their former slots. */
  readonly slots: Record<string, string>;
  readonly remarks: readonly string[];
}

/**
 * `departure` has the settings from before the failover, and `otherWay` says how else to reach the saved disks. Throws
 * E_RESTORE_POINT if the guest would run on disks from both histories, other than those that were added since.
 */
export function planDisks(
  { storages }: ClusterConfig,
  returning: Returning,
  { disks }: Pick<DataSwitch, "disks">,
  departure: AdjustmentRecord | undefined,
  otherWay: string,
): DiskPlan {
  const { guest } = returning;
  const then = { settings: new Map(Object.entries(departure?.original ?? {})) };
  // The nodes may have different names for their thin storages.
  const isNamed = (volid: string, dataset = "") =>
    isThin(dataset)
      ? basename(datasetIn(storages, volid) ?? volumeName(volid)) === basename(dataset)
      : datasetIn(storages, volid) === dataset;
  const goesBack = (dataset: string | undefined) => disks.some(({ volume }) => volume === dataset);
  const slots: Record<string, string> = {};
  const remarks: string[] = [];
  for (const { slot, volid, role, storageId } of disksOf(then)) {
    // The failback itself returns a disk that the failover has left out.
    const isLeftOut = departure?.adjustments.some((one) => one.key === slot && !one.section && !one.value);
    if (storageId === undefined || isImage({ volid }) || isLeftOut) continue;
    const present = guest.disks.find((one) => one.slot === slot);
    if (present && (present.volid === volid || isNamed(volid, present.dataset))) continue;
    const returned = volumesOf(guest).find((one) => {
      const dataset = datasetIn(storages, one.volid);
      return goesBack(dataset) && isNamed(volid, dataset);
    });
    if (returned) {
      slots[slot] = then.settings.get(slot) ?? "";
      remarks.push(`!! ${slot} of ${guest.title} is ${volid} again, which is ${returned.slot} now.`);
    } else if (role !== "firmware" && (present || slot === systemDiskOf(then)?.slot)) {
      throw refusal(
        `${slot} has been moved or replaced since the failover, and the disk that it had before (${volid}) cannot go back`,
        `${keepPresent(returning)}. ${otherWay}`,
      );
    } else if (!present && !volumesOf(guest).some((one) => one.volid === volid && one.role !== "unused"))
      remarks.push(`!! ${slot} was taken from ${guest.title} after the failover, and does not come back.`);
  }
  for (const { slot, volid, dataset } of guest.disks.filter((one) => !goesBack(one.dataset))) {
    const keeps = `!! ${slot} of ${guest.title} keeps its present content, because`;
    const isNew =
      departure && !volumesOf(then).some((one) => one.volid === volid || isNamed(one.volid, dataset));
    if (slot in slots) remarks.push(`${volid} keeps its present content, and becomes an unused disk.`);
    else if (isNew) remarks.push(`${keeps} the disk was added after the failover.`);
    else if (volumeRole(slot) === "firmware") remarks.push(`${keeps} its earlier state is not saved.`);
    else {
      const detach = `. If ${slot} may keep its present content, detach it, run this command again, and attach it afterwards`;
      throw refusal(
        `the state of ${slot} from before the failover is not saved, so its disks would be from different times`,
        `${keepPresent(returning)}${slot === systemDiskOf(guest)?.slot ? `. ${otherWay}` : detach}`,
      );
    }
  }
  // A disk that was added since may have become the one from which the guest boots.
  const system = systemDiskOf(then)?.slot;
  if (system && guest.tool === "qm" && (system in slots || system !== systemDiskOf(guest)?.slot))
    slots.boot = then.settings.get("boot") ?? `order=${system}`;
  return { slots, remarks };
}

/** An undo exchanges volumes by name, but Proxmox's live migration renumbers those on LVM-thin. */
export function assertSameNames(returning: Returning, { disks }: DiskVersion, otherWay: string): void {
  const { guest } = returning;
  const attached = guest.disks.filter(({ slot }) => volumeRole(slot) !== "unused");
  for (const { setting, volume = "", copies } of disks) {
    if (!setting || !isThin(volume) || copies.length === 0) continue;
    const other = attached.find(({ slot, dataset }) => (slot === setting.slot) !== (dataset === volume));
    if (other)
      throw refusal(
        `${other.slot} has another volume than before the failover, as after a live migration, a restore or the move of a disk, so the saved disks might get into the wrong slots`,
        `${keepPresent(returning)}. ${otherWay}`,
      );
  }
}

export function keepPresent({ guest, target }: Returning): string {
  return `to fail back with its present data: tailmox failback ${target} ${guest.id}`;
}

/** Reads the record, the volumes and the configuration again after the exchange. Throws E_GUEST_FAILED. */
export async function verifyUndo(cluster: Cluster, change: DataSwitch): Promise<void> {
  const config = await cluster.config();
  const record = (await readOpenSwitches(config)).find(({ guest }) => guest === change.guest);
  if (record?.node !== change.node || record.stage !== "switched")
    throw switchFailure(change, `the exchange on ${change.node} has not taken place`);
  const [volumes, guest] = await Promise.all([
    listOwnVolumes(cluster, change),
    readSetup(config, change.guest),
  ]);
  const left = change.disks.find(({ volume, saved }) => volumes.has(saved) || !volumes.has(volume));
  if (left) throw switchFailure(change, `${left.volume} on ${change.node} does not have the saved data`);
  const system = systemDiskOf(guest);
  const { dataset = "" } = guest.disks.find(({ slot }) => slot === system?.slot) ?? {};
  const names = change.disks.map(({ volume }) => basename(volume));
  if (names.includes(basename(dataset))) return;
  throw new UserError(
    "E_GUEST_FAILED",
    `${guest.title} does not boot from the data that it had on ${change.node}`,
    {
      likely: `its configuration was changed during the undo. The original data is on ${names.join(", ")}`,
      fix: `attach the original system disk, make it the first in the boot order, and restart the guest. Then run: ${undoCommand(change)}`,
    },
  );
}
