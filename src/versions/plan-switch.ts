/** Decides whether a version can become live, and what that involves. It changes nothing. */

import type { Cluster } from "../cluster/cluster.ts";
import type { UserError } from "../errors.ts";
import { clock } from "../host/clock.ts";
import type { GuestConfig } from "../pve/guests/config.ts";
import { isImage, parseGuestConfig, systemDiskOf, volumesOf } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { settingsAt } from "../pve/guests/snapshots.ts";
import { jobsOf } from "../pve/replication/jobs.ts";
import { readFailovers } from "../state/records/failover-file.ts";
import { freeTime, nameOf } from "../state/records/failovers.ts";
import type { DataSwitch, RestoreSwitch } from "../state/records/switches.ts";
import { refusal } from "../storage/driver.ts";
import { guestOfDisk, isThin } from "../storage-tools/volume-names.ts";
import { withFormerSlots } from "./former-slots.ts";
import { asDiscarding, assertSwitchFits, besideAdvice } from "./switch-room.ts";
import { readAdjustedKeys, untouchedKeys } from "./untouched.ts";
import type { DiskVersion, VersionDisk, Versions } from "./version.ts";

export interface PlannedSwitch<Change extends DataSwitch> {
  readonly change: Change;
  readonly remarks: readonly string[];
  /** The keys of the data disks that the version lacks. */
  readonly missing: readonly string[];
}

/** The record with which a version would become live on `node`. It has those disks for which that is possible. */
export async function draftSwitch(
  cluster: Cluster,
  found: Versions,
  { guest, saved, timeMs, disks }: DiskVersion,
  node: string,
) {
  const change = { guest, node, takenMs: freeTime(await readFailovers(cluster.here), guest, clock.now()) };
  return {
    ...change,
    stage: "planned" as const,
    source: saved && nameOf(saved),
    writtenOn: node,
    sinceMs: timeMs,
    disks: disks.flatMap(
      ({ volume = "", copies }) =>
        (guestOfDisk(volume) === guest && found.replacement(change, volume, copies)) || [],
    ),
    jobs: jobsOf(found.config, guest).flatMap(({ id, isEnabled }) => (isEnabled ? id : [])),
  };
}

/** Asks the driver. `guest` is on its present node, which is a replica's after an undo. Throws as `planSwitch` does. */
export function assertSwitchable(
  found: Versions,
  change: DataSwitch,
  guest: GuestSetup,
  wanted: GuestConfig,
) {
  const targets = jobsOf(found.config, guest.id).flatMap(({ target, isEnabled }) =>
    isEnabled ? target : [],
  );
  return found.assertPossible(
    change,
    wanted,
    [guest.home, ...targets].filter((name) => name !== change.node),
  );
}

/** The attached disks that a switch leaves out. Returns undefined if the guest could not start without them. */
export function lackingDisks(
  { disks, text, section }: DiskVersion,
  isPresent: (disk: VersionDisk) => boolean,
) {
  const lacking = disks.flatMap((disk) =>
    isPresent(disk) || disk.setting?.role === "unused" ? [] : (disk.setting ?? []),
  );
  const system = systemDiskOf({ settings: settingsAt(text, section) });
  if (lacking.some(({ slot }) => slot === system?.slot)) return undefined;
  return { lacking, missing: lacking.flatMap(({ slot, role }) => (role === "firmware" ? [] : slot)) };
}

/** Throws E_RESTORE_POINT or E_COPY_ROOM. */
export async function planSwitch(
  cluster: Cluster,
  guest: GuestSetup,
  listed: DiskVersion,
  found: Versions,
  mustStart: boolean,
  discards = false,
): Promise<PlannedSwitch<RestoreSwitch> & { readonly deletesPoints: boolean }> {
  assertHasDriver(listed);
  const { point, slots } = await withFormerSlots(cluster.here, guest, listed);
  const then = settingsAt(point.text, point.section);
  // A disk that a failover has left behind returns with the failback, so its name must stay free.
  const leftBehind = (await readAdjustedKeys(cluster.here, guest, guest.home)).filter(
    (key) => !guest.settings.has(key) && point.disks.some(({ setting }) => setting?.slot === key),
  );
  const named = {
    ...point,
    disks: point.disks.filter(({ setting }) => setting && !leftBehind.includes(setting.slot)),
  };
  const draft = await draftSwitch(cluster, found, named, guest.home);
  const isSwitched = (name: string | undefined) => draft.disks.some(({ volume }) => volume === name);
  const untouched = [...new Set([...untouchedKeys(guest, then, found.config, draft.disks), ...leftBehind])];
  const others = guest.disks.filter(({ slot }) => !untouched.includes(slot));
  const gaps = lackingDisks(
    point,
    ({ volume, setting }) => isSwitched(volume) || untouched.includes(setting?.slot ?? ""),
  );
  if (draft.disks.length === 0 || !gaps) throw unusable(guest, point);
  const saving: RestoreSwitch = {
    ...draft,
    kind: "restore",
    ...(slots && { slots }),
    of: guest.id,
    point: point.name,
    snapshot: point.snapshot,
    unswitched: others.flatMap(({ dataset = "" }) =>
      found.nodes.get(guest.home)?.has(dataset) && !isSwitched(dataset) ? dataset : [],
    ),
    mustStart,
    haState: guest.ha,
  };
  const change = discards ? asDiscarding(saving) : saving;
  await assertSwitchable(found, change, guest, parseGuestConfig(point.text));
  const room = await assertSwitchFits(cluster, change);
  const remarks = [
    ...room.remarks,
    ...(point.saved?.isPartialSync
      ? ["!! This is what an interrupted sync has left, so its disks are from different times."]
      : []),
    ...(point.kind === "scheduled" && point.lacksSettings
      ? ["!! The settings of that time are missing, so only the disks go back."]
      : []),
    ...volumesOf(guest)
      .filter(
        ({ slot, role, storageId }) =>
          untouched.includes(slot) || (role === "mount" && storageId === undefined),
      )
      .map(({ slot, volid }) => `${slot} (${volid}) is not part of the point, and keeps its present files.`),
    ...untouched
      .filter((key) => !guest.settings.has(key))
      .map((key) => `${key} is not part of the point, and stays detached.`),
    ...named.disks.flatMap(({ setting, volume }) =>
      setting && isSwitched(volume) && !guest.disks.some(({ dataset }) => dataset === volume)
        ? `${setting.slot} (${setting.volid}) is not attached to the guest now, and comes back with the point.`
        : [],
    ),
    ...gaps.lacking.map(({ slot, volid }) =>
      guest.disks.some((disk) => disk.volid === volid)
        ? `!! ${slot} keeps its present content, because the point does not have it.`
        : `!! ${slot} is left out, because the point does not have it.`,
    ),
    ...others
      .filter(({ volid, storage }) => storage && !point.disks.some(({ setting }) => setting?.volid === volid))
      .filter(
        ({ volid, dataset }) =>
          !isImage({ volid }) && !point.disks.some(({ setting, volume }) => setting && volume === dataset),
      )
      .map(({ slot, volid }) => `${slot} (${volid}) is not part of the point, and becomes an unused disk.`),
  ];
  return { change, remarks, missing: gaps.missing, deletesPoints: room.deletesPoints };
}

/** Proxmox's snapshots of other disks would be forgotten, and those disks would be from another time. */
function assertHasDriver({ guest, name, tool, section, saved, disks }: DiskVersion): void {
  const isOnThin = disks.some(({ volume = "" }) => isThin(volume));
  const other = disks.find(({ volume }) => volume === undefined || isThin(volume) !== isOnThin)?.setting;
  // Proxmox cannot go back to a snapshot that has left the guest, and on LVM-thin no snapshot is forgotten.
  if (!other || section === undefined || (saved && isOnThin)) return;
  throw refusal(
    `${other.volid} is not on the node's own ${isOnThin ? "LVM-thin" : "ZFS"}`,
    saved
      ? `to copy files from the other disks: tailmox restore ${guest} ${name} --mount`
      : `let Proxmox go back, which discards the present state: ${tool} rollback ${guest} ${section}`,
  );
}

function unusable(guest: GuestSetup, { name, on }: DiskVersion): UserError {
  return refusal(
    `${guest.home} does not have the system disk of that point, or it shares no snapshot with the guest's`,
    on.length === 0
      ? `choose another point: tailmox restore ${guest.id} --list`
      : `to see its files on ${on[0]}: tailmox restore ${guest.id} ${name} --mount\nOr ${besideAdvice(guest.id, name)}`,
  );
}
