/** Compares the records of src/state/records/adjustments.ts with the guests as they are now: what can be restored, and where. */

import { listed } from "../../format.ts";
import { isHibernationKey, isPendingSection, volumesOf } from "../../pve/guests/config.ts";
import { type GuestSetup, readSetups } from "../../pve/guests/guest.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { type AdjustmentRecord, isRecordOf, type SettingChange } from "../../state/records/adjustments.ts";
import { type FailoverRecord, isDisplaced } from "../../state/records/failovers.ts";
import { EMPTY_DIRECTORY, EMPTY_SOURCE } from "../../storage-tools/mirror-names.ts";
import { isIsolated } from "./wiring.ts";

type Guest = Pick<GuestSetup, "id" | "tool" | "home" | "settings" | "sections">;
type Adjustment = AdjustmentRecord["adjustments"][number];

/** What a guest had on one node before its failovers, and does not have now. */
export interface LeftOut {
  readonly guest: string;
  readonly node: string;
  /** The node that has the guest. It is undefined if the guest was deleted, even if another one has its VMID now. */
  readonly home: string | undefined;
  /** The changes that restore its settings on `node`. */
  readonly changes: readonly SettingChange[];
  /** The original settings that are not restored, because somebody has changed them since. */
  readonly overridden: readonly SettingChange[];
  /** The disks that stayed on `node`, and that the guest's configuration does not name. */
  readonly volumes: readonly string[];
}

/** The records of a guest, oldest first, without those of earlier guests with its VMID. */
function recordsOf(records: readonly AdjustmentRecord[], guest: Guest): AdjustmentRecord[] {
  return records.filter((one) => isRecordOf(one, guest));
}

/** The node from which a guest first failed over, if it has not failed back since. */
function originOf(records: readonly AdjustmentRecord[], guest: Guest): string | undefined {
  return recordsOf(records, guest).find(({ isStopover }) => !isStopover)?.node;
}

/** The same, also for a guest that HA or an earlier release has moved without a record of its settings. */
export function failbackNodeOf(
  {
    adjustments,
    failovers,
  }: { readonly adjustments: readonly AdjustmentRecord[]; readonly failovers: readonly FailoverRecord[] },
  guest: Guest,
): string | undefined {
  const own = failovers.filter(
    (one) => one.guest === guest.id && one.cause === "failover" && isDisplaced(one),
  );
  // Only the order of the records says which came first, because their times are from the clocks of different nodes.
  return originOf(adjustments, guest) ?? own[0]?.fromNode;
}

/**
 * The settings that failovers have taken from a guest, and that it still lacks. It reads no recorded value, so it also
 * works with the records of `GuestConfigs`.
 */
export function lackingKeys(records: readonly AdjustmentRecord[], guest: Guest): string[] {
  const lacking = recordsOf(records, guest)
    .flatMap(({ adjustments }) => adjustments)
    .filter((one) => isCurrent(one) && !isHibernation(one) && one.was !== undefined)
    .map(({ key }) => ({ key, value: guest.settings.get(key) }))
    .filter((present) => present.value === undefined || isPlaceholder(present));
  return [...new Set(lacking.map(({ key }) => key))];
}

/** Returns undefined if the guest has not failed over from that node, or has failed back since. */
export function leftOutOn(
  records: readonly AdjustmentRecord[],
  guest: Guest,
  node: string,
): LeftOut | undefined {
  const own = recordsOf(records, guest);
  const first = own.findIndex((one) => one.node === node);
  if (first < 0) return undefined;
  const since = own.slice(first).map(withPendingApplied);
  const named = volumesOf(guest).map(({ volid }) => volid);
  const changes: SettingChange[] = [];
  const overridden: SettingChange[] = [];
  const all = since.flatMap(({ adjustments }) => adjustments).filter((one) => !isHibernation(one));
  for (const slot of all.filter((one) => one === all.find((other) => isSameSlot(one, other)))) {
    const original = originalOf(slot, guest, since, node);
    if (!original) continue;
    const change = { key: slot.key, section: slot.section, value: original.value };
    // A disk that was added elsewhere gets the first name that is free there, which may be that of the absent disk.
    const isTaken =
      change.value !== undefined && diskOf(slot) === undefined && named.includes(diskOf(change) ?? "");
    if (original.isUntouched && !isTaken && isPresent(guest, slot)) changes.push(change);
    else if (isCurrent(slot) || isPendingSection(slot.section)) overridden.push(change);
  }
  const volumes = disksOf(since.filter((one) => one.node === node)).filter((volid) => !named.includes(volid));
  return { guest: guest.id, node, home: guest.home, changes, overridden, volumes };
}

/**
 * The disks that a guest left on a node, and whose names it has since given to disks on another one. Only the node can
 * tell whether they are still there.
 */
export function shadowedDisks(records: readonly AdjustmentRecord[], guest: Guest, node: string): string[] {
  if (node === guest.home) return [];
  const left = disksOf(recordsOf(records, guest).filter((one) => one.node === node));
  return left.filter((name) => volumesOf(guest).some(({ volid }) => volid === name));
}

/**
 * A pending change that was left out comes back as a current setting, because the guest's next start on its own node
 * would have applied it, and a migration drops the empty section. Only Proxmox can create or replace a disk.
 */
function withPendingApplied(record: AdjustmentRecord): AdjustmentRecord {
  const { adjustments, original } = record;
  const pending = adjustments.filter(({ key, section, was }) => {
    const [old, next] = [original[key], was].map((value) => diskOf({ key, value }));
    return isPendingSection(section) && (old ?? next) === next && !/:[\d.]+$/.test(next ?? "");
  });
  const replaced = adjustments.filter((one) => isCurrent(one) && pending.some(({ key }) => key === one.key));
  const applied = pending.map(({ key, was, why }) => {
    const current = replaced.find((one) => one.key === key);
    return { key, was, why, value: current ? current.value : original[key] };
  });
  const others = adjustments.filter((one) => !pending.includes(one) && !replaced.includes(one));
  return { ...record, adjustments: [...others, ...applied] };
}

/** The memory of a VM that was hibernated no longer matches its disks once it has run elsewhere. */
function isHibernation(change: SettingChange): boolean {
  return isCurrent(change) && isHibernationKey(change.key);
}

/**
 * Goes back through the failovers, and returns the newest value that a setting had on `node`, if that differs from the
 * present one. It is untouched if failovers alone explain the difference.
 */
function originalOf(slot: Adjustment, guest: Guest, records: readonly AdjustmentRecord[], node: string) {
  const present = presentValue(guest, slot);
  const explained = [present];
  let overridden: Adjustment | undefined;
  for (const record of records.toReversed()) {
    const made = record.adjustments.find((one) => isSameSlot(one, slot));
    if (made && explained.some((one) => isSameValue(one, made.value))) explained.push(made.was);
    if (record.node !== node || !(made || isCurrent(slot))) continue;
    const value = made ? made.was : record.original[slot.key];
    if (isSameValue(value, present)) continue;
    if (explained.some((one) => isSameValue(one, value))) return { value, isUntouched: true };
    overridden ??= made;
  }
  return overridden && { value: overridden.was, isUntouched: false };
}

/**
 * What is worth reporting: settings that can still be restored, and disks that nothing else refers to. `guests` must
 * include every existing guest that has a record.
 */
export function listLeftOut(records: readonly AdjustmentRecord[], guests: readonly Guest[]): LeftOut[] {
  const living = guests.flatMap((guest) =>
    [...new Set(recordsOf(records, guest).map(({ node }) => node))].flatMap((node) => {
      const found = leftOutOn(records, guest, node);
      // Of a node where the guest only stayed between two failovers, nothing but data is of further interest.
      const isItsNode = node === guest.home || node === originOf(records, guest);
      // A guest lacks nothing while it is away and merely starts at boot there.
      const changes = found?.changes.filter(({ key }) => key !== "onboot" || node === guest.home) ?? [];
      return found && (isItsNode || found.volumes.length > 0) ? [{ ...found, changes }] : [];
    }),
  );
  const deleted = records
    .filter((record) => !guests.some((guest) => isRecordOf(record, guest)))
    .map(({ guest, node, adjustments }): LeftOut => {
      const inUse = guests.flatMap((one) => (one.home === node ? volumesOf(one) : []));
      const volumes = disksOf([{ adjustments }]).filter((one) => !inUse.some(({ volid }) => volid === one));
      return { guest, node, home: undefined, changes: [], overridden: [], volumes };
    });
  return [...living, ...deleted].filter(({ changes, volumes }) => changes.length + volumes.length > 0);
}

/** The existing guests that have one of these records. */
export function readRecordedGuests(
  config: ClusterConfig,
  records: readonly { readonly guest: string }[],
): Promise<GuestSetup[]> {
  const ids = [...new Set(records.map(({ guest }) => guest))].filter((id) => config.homes.has(id));
  return readSetups(config, ids);
}

/**
 * The records that are still needed once a guest has had its settings restored on its node. That node's records keep only
 * what could not be restored, and those of later failovers only what was left out on other nodes. With `mustMove`, a
 * restored guest has disks that are not on their former storages yet, which that node's record goes on saying.
 */
export function afterFailback(
  records: readonly AdjustmentRecord[],
  guest: Guest,
  mustMove = false,
): AdjustmentRecord[] {
  const own = recordsOf(records, guest);
  const first = own.findIndex(({ node }) => node === guest.home);
  return records.flatMap((record) => {
    if (first < 0 || own.indexOf(record) < first) return [record];
    const { changes = [], volumes = [] } = leftOutOn(records, guest, record.node) ?? {};
    const disks = [...volumes, ...shadowedDisks(records, guest, record.node)];
    const adjustments = withPendingApplied(record).adjustments.filter(
      (one) =>
        disks.includes(diskOf({ ...one, value: one.was }) ?? "") ||
        (changes.some((change) => isSameSlot(change, one)) &&
          (record.node === guest.home || one.value === undefined || isPlaceholder(one))),
    );
    const isStopover = record.node !== guest.home;
    const isRestored = (mustMove && record === own[first]) || undefined;
    return adjustments.length > 0 || isRestored
      ? [{ ...record, adjustments, isRestored, ...(isStopover && { isStopover }) }]
      : [];
  });
}

/** Such as "guest 104 is without scsi1 and usb0, which it had on pve1", and the command that ends this. */
export function describeLeftOut({ guest, node, home, changes, volumes }: LeftOut) {
  const forget = `tailmox failover --keep-settings ${guest}`;
  if (changes.length > 0) {
    const where = home === node ? `is back on ${node}, but` : `is on ${home} and`;
    return {
      message: `guest ${guest} ${where} lacks its original ${formatKeys(changes)}`,
      fix: `tailmox failback ${node} ${guest}`,
    };
  }
  const disks = `${volumes.join(", ")} on ${node}`;
  return home === undefined
    ? {
        message: `guest ${guest} has been deleted, but a failover left its disk behind: ${disks}`,
        fix: `${forget}; the disk stays until you delete it on ${node} with pvesm free`,
      }
    : {
        message: `guest ${guest} cannot get this disk back, because its place has been taken: ${disks}`,
        fix: `with the guest on ${node}, qm rescan or pct rescan adds the disk as unused. To leave it: ${forget}`,
      };
}

/** Such as "mp0 and usb0". A disk that is also restored in snapshots is named once. */
export function formatKeys(changes: readonly SettingChange[]): string {
  return listed(new Set(changes.map(({ key }) => key)));
}

/** Whether an empty directory takes the place of a mount point that is left out. */
function isPlaceholder({ value }: SettingChange): boolean {
  return [`${EMPTY_DIRECTORY},`, `${EMPTY_SOURCE} `].some((mark) => value?.includes(mark));
}

/** The storage volume that a setting names, unless it is an ISO image. */
export function diskOf({ key, value }: SettingChange): string | undefined {
  const [volume] = volumesOf({ settings: new Map(value === undefined ? [] : [[key, value]]) });
  return volume?.storageId !== undefined && !volume.isCdrom ? volume.volid : undefined;
}

export function disksOf(records: readonly Pick<AdjustmentRecord, "adjustments">[]): string[] {
  const removed = records
    .flatMap(({ adjustments }) => adjustments)
    // The mirror of a container's volume takes its place as a bind mount.
    .filter((one) => diskOf(one) === undefined && !isHibernation(one));
  return [...new Set(removed.flatMap(({ key, was }) => diskOf({ key, value: was }) ?? []))];
}

/** The guest with these changes to its current settings. Its disks and its memory are not derived again. */
export function withChangedSettings(guest: GuestSetup, changes: readonly SettingChange[]): GuestSetup {
  return { ...guest, settings: changedSettings(guest.settings, changes.filter(isCurrent)) };
}

export function changedSettings(
  before: ReadonlyMap<string, string>,
  changes: readonly Pick<SettingChange, "key" | "value">[],
): Map<string, string> {
  const settings = new Map(before);
  for (const { key, value } of changes) {
    if (value === undefined) settings.delete(key);
    else settings.set(key, value);
  }
  return settings;
}

export function presentValue({ settings, sections }: Guest, { key, section }: SettingChange) {
  return (section === undefined ? settings : sections.get(section))?.get(key);
}

/** Whether this is about a current setting, and not about a snapshot or a pending change. */
export function isCurrent({ section }: SettingChange): boolean {
  return section === undefined;
}

function isPresent({ sections }: Guest, { section }: SettingChange): boolean {
  return section === undefined || sections.has(section);
}

function isSameSlot(one: SettingChange, other: SettingChange): boolean {
  return one.key === other.key && one.section === other.section;
}

/** Proxmox may write the options of a setting in another order. An isolated bridge stands for the card's own. */
function isSameValue(one: string | undefined, other: string | undefined): boolean {
  const isOffsite = isIsolated(one) || isIsolated(other);
  const partsOf = (value: string | undefined) =>
    value
      ?.split(",")
      .filter((part) => !(isOffsite && /^(?:bridge|tag)=/.test(part)))
      .sort()
      .join();
  return partsOf(one) === partsOf(other);
}
