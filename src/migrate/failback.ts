/**
 * A migration to a node from which the guest has failed over also restores the settings that the failovers changed
 * (src/state/records/adjustments.ts). They are restored on the target, after the migration and before the start, because
 * Proxmox cannot migrate a guest with a local device, or with a disk that only the target has. The records end last, so
 * that an interrupted run finds the guest on the target with settings still to restore, and continues there.
 */

import type { Cluster } from "../cluster/cluster.ts";
import {
  type DiskMove,
  formerStorages,
  isOffItsStorages,
  movesTo,
  type Places,
} from "../cluster/guests/former-storages.ts";
import {
  afterFailback,
  diskOf,
  failbackNodeOf,
  formatKeys,
  isCurrent,
  leftOutOn,
  presentValue,
} from "../cluster/guests/left-out.ts";
import { UserError } from "../errors.ts";
import { listed } from "../format.ts";
import { plain } from "../host/log.ts";
import { volumeRole, volumesOf } from "../pve/guests/config.ts";
import { findSetup, type GuestSetup, readSetup } from "../pve/guests/guest.ts";
import {
  datasetIn,
  datasetOf,
  datasetsIn,
  isAvailableOn,
  listVolumes,
  ownerOfVolume,
  storageOf,
} from "../pve/guests/storage.ts";
import { putBackUid } from "../pve/guests/taken-uids.ts";
import type { ClusterConfig, PveNode } from "../pve/nodes.ts";
import {
  type AdjustmentRecord,
  changeSettings,
  editAdjustments,
  isRecordOf,
  readAdjustments,
  type SettingChange,
} from "../state/records/adjustments.ts";
import { editFailovers, readFailovers } from "../state/records/failover-file.ts";
import { isOfOutage } from "../state/records/failovers.ts";
import { driver } from "../storage/disks.ts";
import { isThin } from "../storage-tools/volume-names.ts";
import { protectLeftDisks } from "../versions/left-disks.ts";
import { isMovedWhileOff, moveToPlaces } from "./move-disks.ts";

export interface Failback {
  /** The changes that restore the guest's settings. */
  readonly changes: readonly SettingChange[];
  /** One sentence for each setting that is not restored. */
  readonly warnings: readonly string[];
  /** The storages to which the disks of a restored guest return, unless all of them are there. */
  readonly places?: Places | undefined;
  /** One of its disks gets there only by a move on the target, for which the guest has to be off. */
  readonly movesWhileOff?: boolean;
  /** Exchanges the disks of the stopped guest on the target, before its settings are restored. */
  readonly switchData?: (() => Promise<void>) | undefined;
}

/** The part of a migration that matters once the guest is on its target. */
interface Arrival {
  readonly guest: GuestSetup;
  readonly target: PveNode;
  readonly failback?: Failback | undefined;
}

/**
 * Returns undefined if the guest has not failed over from the target. `obstaclesWith` says, by key, why the guest could
 * not start there with these changes.
 */
export async function findFailback(
  config: ClusterConfig,
  records: readonly AdjustmentRecord[],
  guest: GuestSetup,
  target: PveNode,
  obstaclesWith: (changes: readonly SettingChange[]) => ReadonlyMap<string, string>,
): Promise<Failback | undefined> {
  const left = leftOutOn(records, guest, target.name);
  if (!left) return undefined;
  const present = await withPresentDisks(config, target, left.changes);
  const obstacles = obstaclesWith(present);
  const elsewhere = await findLentDisks(config, guest, target.name, left.changes);
  const whyNot = (change: SettingChange) =>
    elsewhere.get(change) ??
    (present.includes(change)
      ? obstacles.get(change.key)
      : `${diskOf(change)} no longer exists on ${target.name}`);
  const blocked = left.changes.filter((one) => whyNot(one) !== undefined);
  const warnings = [
    ...blocked.map(
      (one) =>
        `!! ${guest.title} stays without its original ${one.key}: ${whyNot(one)}. ` +
        `Correct that and run this command again, or give the setting up: tailmox failover --keep-settings ${guest.id}`,
    ),
    ...left.overridden.map((one) => {
      const disk = diskOf(one) ?? "";
      const stays = left.volumes.includes(disk) ? ` The disk stays on ${target.name}.` : "";
      return `!! ${one.key} of ${guest.title} is not restored, because the guest's configuration has changed since the failover. It was "${plain(one.value ?? "not set")}".${stays}`;
    }),
  ];
  const found = {
    changes: left.changes.filter((one) => !blocked.includes(one)),
    warnings: [...new Set(warnings)],
  };
  const places = formerStorages(config, records, guest, target.name);
  const moves = movesTo(places, guest.id, volumesOf(guest));
  return moves.length > 0 ? withMoves({ ...found, places }, guest, moves) : found;
}

/** `moves` are those that are left once the guest is on the target. */
export function withMoves(failback: Failback, guest: GuestSetup, moves: readonly DiskMove[]): Failback {
  return { ...failback, movesWhileOff: moves.some((one) => isMovedWhileOff(guest, one)) };
}

/**
 * Says of each change why its disk has to wait for the guest that owns it. While that guest uses the disk on another node, the
 * volume of that name on `target` is only a replica, whose next sync would discard what is written to it.
 */
async function findLentDisks(
  config: ClusterConfig,
  guest: GuestSetup,
  target: string,
  changes: readonly SettingChange[],
): Promise<Map<SettingChange, string>> {
  const found = new Map<SettingChange, string>();
  for (const change of changes) {
    const volid = diskOf(change) ?? "";
    const id = ownerOfVolume(volid) ?? guest.id;
    const dataset = id === guest.id ? undefined : datasetIn(config.storages, volid);
    const owner = dataset && (await findSetup(config, id));
    if (owner && owner.home !== target && datasetsIn(config, owner).includes(dataset))
      found.set(change, `${volid} belongs to guest ${id}, which has to fail back from ${owner.home} first`);
  }
  return found;
}

/** A running guest would not notice a restored setting, unless that is "Start at boot", an unused disk or part of a snapshot. */
export function needsRestart(failback: Failback | undefined): boolean {
  if (failback?.switchData || failback?.movesWhileOff) return true;
  return (
    failback?.changes.some(
      (one) => isCurrent(one) && one.key !== "onboot" && volumeRole(one.key) !== "unused",
    ) === true
  );
}

/** Such as "restore its original scsi1 and usb0", or undefined if there is nothing to restore. */
export function formatFailback(failback: Failback | undefined): string | undefined {
  const parts = [...(failback?.switchData ? [{ key: "data" }] : []), ...(failback?.changes ?? [])];
  const phrases = [
    ...(failback?.places ? [`put its disks back on ${listed(new Set(failback.places.values()))}`] : []),
    ...(parts.length > 0 ? [`restore its original ${formatKeys(parts)}`] : []),
  ];
  return phrases.join(" and ") || undefined;
}

/**
 * Makes the planned changes that still apply, once the guest is on the target. Returns the changes that revert them.
 * Throws E_PVE_WRITE.
 */
export async function restoreSettings(
  cluster: Cluster,
  { guest: { id }, target, failback }: Arrival,
): Promise<SettingChange[]> {
  await failback?.switchData?.();
  if (failback?.places)
    await moveToPlaces(
      cluster,
      target,
      await readSetup(viewFrom(target, await cluster.config(), id), id),
      failback.places,
    );
  if (!failback?.changes.length) return [];
  const config = await cluster.config();
  const guest = await readSetup(viewFrom(target, config, id), id);
  const open = leftOutOn(await readAdjustments(cluster.here), guest, target.name)?.changes ?? [];
  const planned = open.filter((one) => failback.changes.some((other) => Bun.deepEquals(one, other)));
  const changes = await withPresentDisks(config, target, planned);
  await changeSettings(target, guest, `restore the configuration of guest ${id}`, () => changes);
  return changes.map((one) => ({ ...one, value: presentValue(guest, one) }));
}

/** Makes the changes that `restoreSettings` has returned, which leaves the guest's disks behind again. */
export async function revertSettings(
  cluster: Cluster,
  { guest, target }: Arrival,
  changes: readonly SettingChange[],
): Promise<void> {
  await changeSettings(target, guest, `adjust the configuration of guest ${guest.id}`, () => changes);
  // A replication run that began while the disks were attached has taken a snapshot of them, or is about to.
  await cluster.replication.isIdle(target, guest.id, 10);
  await protectLeftDisks(viewFrom(target, await cluster.config(), guest.id), guest.id, target);
}

/** Ends the records of a guest that is on the target, except for what it still lacks. */
export async function endFailback(
  cluster: Cluster,
  { guest: { id }, target, failback }: Arrival,
): Promise<void> {
  const config = await cluster.config();
  const guest = await readSetup(viewFrom(target, config, id), id);
  // Until now the guest might have gone back without its disks, which would then have been unprotected.
  if (failback) await driver.zfsGuard.reattach(target, datasetsIn(config, guest));
  if (failback) await restoreUid(cluster, guest, target);
  await (failback ? endRecords : markFailedBack)(cluster, guest);
}

/** An older node drops the uid, and the guest's backups would no longer match the one that it gets here. */
async function restoreUid({ here }: Cluster, guest: GuestSetup, target: PveNode): Promise<void> {
  const record = (await readAdjustments(here)).findLast(
    (one) => one.node === target.name && isRecordOf(one, guest),
  );
  await putBackUid(target, guest, { settings: new Map(Object.entries(record?.original ?? {})) });
}

/** The part of `endFailback` that needs only /etc/pve. */
export async function endRecords(cluster: Cluster, guest: GuestSetup): Promise<void> {
  await markFailedBack(cluster, guest);
  const config = await cluster.config();
  await endAdjustments(cluster, guest, (records) => isOffItsStorages(config, records, guest, guest.home));
}

/**
 * HA or the owner may have brought a guest back without tailmox. If it now leaves that node on purpose, and lacks nothing
 * there, no failback may return it.
 */
export async function forgetOrigin(cluster: Cluster, guest: GuestSetup): Promise<void> {
  const left = leftOutOn(await readAdjustments(cluster.here), guest, guest.home);
  if (left?.changes.length || !(await markFailedBack(cluster, guest))) return;
  await endAdjustments(cluster, guest, () => false);
}

/** Returns whether the guest is on the node from which it first failed over. */
async function markFailedBack(cluster: Cluster, guest: GuestSetup): Promise<boolean> {
  const [adjustments, failovers] = await Promise.all([
    readAdjustments(cluster.here),
    readFailovers(cluster.here),
  ]);
  if (failbackNodeOf({ adjustments, failovers }, guest) !== guest.home) return false;
  await editFailovers(cluster.here, `record the failback of guest ${guest.id}`, (all) =>
    all.map((one) => (one.guest === guest.id && isOfOutage(one) ? { ...one, failedBack: true } : one)),
  );
  return true;
}

function endAdjustments(
  { here }: Cluster,
  guest: GuestSetup,
  mustMove: (records: readonly AdjustmentRecord[]) => boolean,
): Promise<void> {
  return editAdjustments(here, `end the adjustments of guest ${guest.id}`, (records) =>
    afterFailback(records, guest, mustMove(records)),
  );
}

/** The list of guests may lag behind the migration, so the configuration is read where it must be by now. */
export function viewFrom(node: PveNode, config: ClusterConfig, id: string): ClusterConfig {
  return { ...config, here: node, homes: new Map([[id, node.name]]) };
}

async function withPresentDisks(
  config: ClusterConfig,
  node: PveNode,
  changes: readonly SettingChange[],
): Promise<SettingChange[]> {
  const volids = [...new Set(changes.flatMap((one) => diskOf(one) ?? []))];
  const present = await Promise.all(volids.map((volid) => hasVolume(config, node, volid)));
  return changes.filter((one) => present[volids.indexOf(diskOf(one) ?? "")] ?? true);
}

/** Throws E_MOVE if the storage cannot be read. */
export async function hasVolume({ storages }: ClusterConfig, node: PveNode, volid: string): Promise<boolean> {
  const storage = storageOf(storages, volid);
  if (!storage || !isAvailableOn(storage, node.name)) return false;
  const dataset = datasetOf(storage, volid);
  // The driver knows a thin pool by only one of its storages.
  if (dataset !== undefined && !isThin(dataset)) return (await driver.read(node, [dataset])).has(dataset);
  const volids = await listVolumes(node, node.name, storage.id);
  if (typeof volids !== "string") return volids.has(volid);
  throw new UserError("E_MOVE", `the storage "${storage.id}" on ${node.name} cannot be read`, {
    likely: volids,
    fix: `if a guest serves that storage, run the same command again once that guest is back. Otherwise, on ${node.name}: pvesm status`,
  });
}
