/**
 * The saved changes of a failover on ZFS usually have no configuration, so they are listed with the present one. But a disk
 * may have lost its slot since, because it was detached, moved or replaced, or a backup was restored over the guest.
 */

import type { Reader } from "../host/host.ts";
import { disksOf, parseGuestConfig, systemDiskOf, volumesOf } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { isRecordOf, RECORDING_MS, readAdjustments } from "../state/records/adjustments.ts";
import { readSavedConfig } from "../state/records/saved-configs.ts";
import { refusal } from "../storage/driver.ts";
import { withSlots } from "./config-at.ts";
import type { DiskVersion } from "./version.ts";

interface Placed {
  readonly point: DiskVersion;
  /** The settings that give its disks the slots that they had before the failover. */
  readonly slots?: Record<string, string>;
}

/** Throws E_RESTORE_POINT if a saved disk has probably lost its slot, and no record tells which one that was. */
export async function withFormerSlots(here: Reader, guest: GuestSetup, point: DiskVersion): Promise<Placed> {
  if (point.kind !== "unreplicated" || (await readSavedConfig(here, point.saved)) !== undefined)
    return { point };
  const { fromNode, takenMs } = point.saved;
  const departure = (await readAdjustments(here)).findLast(
    (one) => one.node === fromNode && isRecordOf(one, guest) && Math.abs(one.atMs - takenMs) < RECORDING_MS,
  );
  if (!departure) {
    assertAttached(guest, point);
    return { point };
  }
  const then = { settings: new Map(Object.entries(departure.original)) };
  const saved = point.disks.flatMap(({ setting, copies }) => (setting && copies.length > 0 ? setting : []));
  const slots = Object.fromEntries(
    disksOf(then)
      .filter(({ slot, volid }) => saved.some((one) => one.volid === volid && one.slot !== slot))
      .map(({ slot }) => [slot, then.settings.get(slot) ?? ""]),
  );
  if (Object.keys(slots).length === 0) return { point };
  const system = systemDiskOf(then)?.slot;
  if (system && system in slots && guest.tool === "qm")
    slots.boot = then.settings.get("boot") ?? `order=${system}`;
  const text = withSlots(point.text, slots);
  const placed = volumesOf(parseGuestConfig(text));
  const disks = point.disks
    .filter(({ setting, copies }) => copies.length > 0 || !(setting && setting.slot in slots))
    .map((disk) => ({ ...disk, setting: placed.find(({ volid }) => volid === disk.setting?.volid) }));
  return { point: { ...point, text, disks }, slots };
}

/** The failback ends the record of the former settings, and only the owner knows the slots from then on. */
function assertAttached({ id, title }: GuestSetup, { name, disks }: DiskVersion): void {
  const settingsOf = (isSaved: boolean, isUnused: boolean) =>
    disks.flatMap(({ setting, copies }) =>
      setting && copies.length > 0 === isSaved && (setting.role === "unused") === isUnused ? setting : [],
    );
  const [detached, newer] = [settingsOf(true, true), settingsOf(false, false)];
  if (detached.length === 0 || (newer.length === 0 && settingsOf(true, false).length > 0)) return;
  throw refusal(
    `it has the data of ${detached.map(({ volid }) => volid).join(", ")}, which ${title} does not use now, and the former slots are not recorded`,
    `shut the guest down, attach each of these unused disks in its former slot, and run this command again. To only copy files: tailmox restore ${id} ${name} --mount`,
  );
}
