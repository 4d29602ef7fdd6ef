/**
 * Which archives a node keeps in tailmox's storage. Only a later archive of the same guest replaces one, so the last one
 * of a deleted guest stays. The older ones are history, like restore points, and stay only where there is room.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { obstacleOf } from "../errors.ts";
import type { Host, Reader } from "../host/host.ts";
import { routinely } from "../host/unattended.ts";
import type { PartStep } from "../parts/part.ts";
import { PROXMOX_MS } from "../pve/ask.ts";
import { setting } from "../pve/files/section-file.ts";
import { savedDisks } from "../pve/guests/backup-target.ts";
import { sizeOf } from "../pve/guests/config.ts";
import { readSetups } from "../pve/guests/guest.ts";
import { allowsContent, isAvailableOn } from "../pve/guests/storage.ts";
import { GUEST_DISKS } from "../pve/traits/content-types.ts";
import { type Claim, decideSpace, type Pool } from "../space/decide.ts";
import {
  ARCHIVES_PATH,
  type BackupCopy,
  COPIES_PATH,
  COPIES_STORAGE,
} from "../state/records/backup-copies.ts";
import { readArchiveRoom } from "../storage/archives/space.ts";
import { changeStorage } from "../storage-tools/command.ts";
import { type Archive, listArchives, parseArchiveName } from "../storage-tools/rsync/archives.ts";
import { haveSameGuest } from "./labels.ts";

/** The third archive is kept for as long as it is among this many, which is a week of nightly backups. */
const WEEK = 7;

/** The archives that are neither their guest's newest nor the owner's. `archives` have the oldest first, and so has this. */
export function olderAmong(archives: readonly Archive[]): Archive[] {
  return archives.filter((one, index) => {
    const later = archives.slice(index + 1);
    return (
      !one.isProtected && !one.isOwners && later.some((other) => !other.isOwners && haveSameGuest(one, other))
    );
  });
}

/** What is left over beside the newest two archives of each guest and one from the week before. */
export function surplusAmong(archives: readonly Archive[]): Archive[] {
  const older = olderAmong(archives);
  return older.filter((one) => {
    const newest = archives.findLast((other) => haveSameGuest(one, other))?.serial ?? 0;
    const earlier = older.filter((other) => haveSameGuest(one, other)).slice(0, -1);
    const weekly = earlier.find(({ serial }) => newest - serial < WEEK) ?? earlier.at(-1);
    return earlier.includes(one) && one !== weekly;
  });
}

/** Proxmox also deletes its log and its notes. Its label goes when the next archive with that VMID gets one. */
export function deleteArchive(node: Host, { name }: Archive, why: string): Promise<void> {
  const argv = ["pvesm", "free", `${COPIES_STORAGE}:backup/${name}`] as const;
  return routinely(why, () => changeStorage(node, argv, { timeoutMs: PROXMOX_MS }));
}

/** Deletes the older archives for which this node has no room. `received` are the promises of copies to it. */
export async function upkeepSteps(cluster: Cluster, received: readonly BackupCopy[]): Promise<PartStep[]> {
  let crowding: Archive[] = [];
  // A storage that cannot be read is reported with the copies that need it.
  await obstacleOf(async () => {
    const vmids = (await cluster.here.list(ARCHIVES_PATH)).flatMap(
      (name) => parseArchiveName(name)?.guest ?? [],
    );
    if (new Set(vmids).size < vmids.length)
      crowding = await findCrowding(cluster, cluster.here, await cluster.ownName(), received);
  });
  return crowding.map((archive) => ({
    title: `delete the older backup ${archive.name}`,
    do: (here) => deleteArchive(here, archive, CROWDED),
  }));
}

const CROWDED = "the guest has a newer backup here, and room is short";

/**
 * Does the upkeep on a node that has just got a copy. The archive that the copy replaces has become history, and a failover
 * before the next run of that node's timer would lack its room. If this fails, the timer makes up for it.
 */
export async function deleteCrowding(
  cluster: Cluster,
  to: Host,
  received: readonly BackupCopy[],
): Promise<void> {
  await obstacleOf(async () => {
    for (const archive of await findCrowding(cluster, to, to.name, received))
      await deleteArchive(to, archive, CROWDED);
  });
}

async function findCrowding(
  cluster: Cluster,
  host: Reader,
  node: string,
  received: readonly BackupCopy[],
): Promise<Archive[]> {
  const older = olderAmong(await listArchives(host, ARCHIVES_PATH));
  if (older.length === 0) return [];
  const config = await cluster.config();
  const { space, pool } = await readArchiveRoom(host, config.storages, COPIES_PATH);
  const hasGuestsOnRoot = config.storages.some(
    (one) =>
      setting(one, "path") === "/var/lib/vz" &&
      isAvailableOn(one, node) &&
      GUEST_DISKS.some((content) => allowsContent(one, content)),
  );
  const ofGuests = pool ? pool.space : hasGuestsOnRoot ? space : undefined;
  const claims: [Pool, Claim][] = [[space, { purpose: "older archives" }]];
  if (ofGuests) {
    // A failover restores each disk at its full size, and deletes no archive for that.
    const ids = received.map(({ guest }) => guest);
    const disks = (await readSetups(config, ids)).flatMap(savedDisks);
    const bytes = disks.reduce((sum, disk) => sum + sizeOf(disk), 0);
    claims.push(
      [ofGuests, { purpose: "older archives", bytes }],
      [ofGuests, { purpose: "archives beside guests" }],
    );
  }
  // The position stands for the time, which may be wrong.
  const holdings = older.map((one, timeMs) => ({ ...one, kind: "point", timeMs, archive: one }) as const);
  const first = claims.flatMap(([capacity, claim]) => {
    const decision = decideSpace(capacity, claim, holdings);
    return decision.verdict === "free" ? decision.first.map(({ archive }) => archive) : [];
  });
  return [...new Set(first)];
}
