/** The checks of whether the storages that a guest needs outlive its node or its site. */

import { isSameSite } from "../../cluster/sites/sites.ts";
import {
  type Backing,
  backingOf,
  backingOfPath,
  isAtSiteOf,
  type Machine,
  serverSetting,
} from "../../cluster/storages/locate.ts";
import { size } from "../../format.ts";
import type { Section } from "../../pve/files/section-file.ts";
import { type RestoreTarget, roomOf } from "../../pve/guests/backup-target.ts";
import type { Backup } from "../../pve/guests/backups.ts";
import { isRecoveredByHa } from "../../pve/ha/rules.ts";
import { fateOf } from "../storage-fate.ts";
import type { Context } from "./context.ts";

/** Returns why the storage is lost in the supposed outage. Anything else that the user must know is reported. */
export function whyStorageIsLost(context: Context, storage: Section | undefined): string | undefined {
  if (!storage || !context.options.lost) return undefined;
  const backing = backingOf(context.cluster, storage, context.node.name);
  return whyLost(context, `the storage ${storage.id}`, backing, howToLocate(storage));
}

/** A storage that the supposed outage takes along does not matter, whatever it holds. */
export function isLostInOutage({ cluster, node, options }: Context, id: string): boolean {
  const storage = cluster.storages.find((one) => one.id === id);
  return !!storage && fateOf(cluster, backingOf(cluster, storage, node.name), options).kind === "lost";
}

/** `whyStorageIsLost` for a directory that is marked as shared. Without a known mount, each node may have a copy of it. */
export function whyPathIsLost(context: Context, path: string): string | undefined {
  return whyLost(context, path, backingOfPath(context.cluster, path, false, context.node.name), "");
}

function howToLocate({ id }: Section): string {
  return ` (to name it: tailmox config set ${serverSetting(id).key} SITE)`;
}

function whyLost(context: Context, name: string, backing: Backing, advice: string): string | undefined {
  const { cluster, guest, options, remarks, unknowns } = context;
  const { kind, why } = fateOf(cluster, backing, options);
  if (kind === "lost") return `${name} ${why}`;
  if (kind === "doubtful") unknowns.add(`${name} ${why}`);
  // HA starts its guests in no particular order.
  if (kind === "returns") (isRecoveredByHa(cluster.ha, guest.id) ? unknowns : remarks).add(`${name} ${why}`);
  // A node usually recognizes itself and its own guests, so an unknown server is more likely to share only its site.
  if (kind === "unlocated")
    (options.lostSite === undefined ? remarks : unknowns).add(`${name} ${why}${advice}`);
  return undefined;
}

/** A failover does not wait for the server of a CD, and a doubt about it does not keep the guest from starting. */
export function whyCdIsLost({ cluster, node, options }: Context, storage: Section): string | undefined {
  const outage = { ...options, restarted: new Map() };
  const { kind, why } = fateOf(cluster, backingOf(cluster, storage, node.name), outage);
  return kind === "lost" ? `the storage ${storage.id} ${why}` : undefined;
}

/** Returns the newest backup that outlives the outage, or else why the newest one does not. */
export function survivingBackup(context: Context): Backup | string | undefined {
  const { cluster, guest, node, options } = context;
  const found = options.backups?.get(node.name);
  const all = [found?.newest.get(guest.id) ?? [], found?.older?.get(guest.id) ?? []].flat().map((backup) => {
    const backing = backingOf(cluster, backup.storage, node.name);
    return { backup, backing, ...fateOf(cluster, backing, options) };
  });
  // A failover goes by the storages that answer, before it waits for one.
  const best = all.find(({ kind }) => kind === "remains") ?? all.find(({ kind }) => kind !== "lost");
  if (!best) return all[0] && `its backup is on ${all[0].backup.storage.id}, which ${all[0].why}`;
  const { backup, kind } = best;
  const isNodeLoss = options.lost !== undefined && options.lostSite === undefined;
  if (!isNodeLoss || kind !== "unlocated") whyStorageIsLost(context, backup.storage);
  const isAtHome = ({ backing }: typeof best) =>
    backing.machines.map((one) => isAtSiteOf(cluster, one, guest.home));
  if (!isNodeLoss || all.some((one) => isAtHome(one).every((is) => is === false))) return backup;
  const { id } = backup.storage;
  context.remarks.add(
    isAtHome(best).every(Boolean)
      ? `its backup is on ${id}, at the same site as ${guest.home}, and is lost if the whole site is`
      : `it is not known whether its backup on ${id} is at another site than ${guest.home}${howToLocate(backup.storage)}`,
  );
  return backup;
}

/** A test sees the storages that answer now, and may have chosen one that the outage takes along. */
export function checkRestoreTarget(context: Context, key: string, { target }: Backup): void {
  const { cluster, node } = context;
  if ("why" in target) context.block({ key, ...target });
  else checkRoomLeft(context, key, target);
  const storage = cluster.storages.find(({ id }) => "storageId" in target && id === target.storageId);
  const lost = whyStorageIsLost(context, storage);
  if (lost)
    context.block({
      key,
      why: `no storage of ${node.name} itself has room for its disks, and ${lost}`,
      fix: `free space on ${node.name}, or add a storage to it`,
    });
}

/**
 * `chooseTarget` has found room for the guest by itself, but the guests that were placed before it take theirs first. That
 * also holds for a test, which deletes each clone, because it must not pass where the failover would fail.
 */
function checkRoomLeft(
  context: Context,
  key: string,
  target: Extract<RestoreTarget, { storageId: string }>,
): void {
  const { node, options } = context;
  const { storageId, needBytes } = target;
  const takenBytes = node.restoredBytes?.get(storageId) ?? 0;
  const leftBytes = Math.max(0, roomOf(target) - takenBytes);
  if (takenBytes === 0 || needBytes <= leftBytes || options.mayNotFit) return;
  context.block({
    key,
    why: `its disks take up to ${size(needBytes)}, but the guests that are restored before it leave only ${size(leftBytes)} on ${storageId} of ${node.name}`,
    fix: `free space on ${storageId} of ${node.name}, or enlarge it`,
    override: "mayNotFit",
  });
}

/**
 * Whether the outage of the guest's node explains why a storage does not answer. If its server is known to be
 * elsewhere, the owner should rather bring it back than continue from an older backup.
 */
export function mayFailWithGuest({ cluster, guest, node }: Context, storage: Section): boolean {
  const { machines } = backingOf(cluster, storage, guest.home);
  const isSiteUp = isSameSite(cluster.settings, guest.home, node.name) === true;
  const mayBeDown = (machine: Machine) =>
    isSiteUp
      ? machine.kind !== "other" && machine.node === guest.home
      : isAtSiteOf(cluster, machine, guest.home) !== false;
  return machines.some(mayBeDown);
}

/** The advice for something on a storage that is lost. */
export function moveAdvice({ guest, options }: Context, what: string): string {
  const lost = options.lostSite === undefined ? guest.home : `site ${options.lostSite}`;
  return `move ${what} to a storage that does not depend on ${lost}`;
}

/** In a real failover, a storage is lost if the node cannot list it. */
export function whyStorageIsSilent(
  { node, isPlanned }: Context,
  storage: Section | undefined,
): string | undefined {
  const listed = storage && !isPlanned ? node.volumes.get(storage.id) : undefined;
  return typeof listed === "string"
    ? `${node.name} cannot list the storage ${storage?.id}: ${listed}`
    : undefined;
}
