/** Makes room on a node for an archive, or refuses it. */

import { dirname } from "node:path/posix";
import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { size } from "../format.ts";
import type { Host, Reader } from "../host/host.ts";
import { routinely } from "../host/unattended.ts";
import { PROXMOX_MS } from "../pve/ask.ts";
import { isThere } from "../pve/backups.ts";
import { ARCHIVES_PATH, COPIES_PATH, COPIES_STORAGE } from "../state/records/backup-copies.ts";
import { type ArchiveRoom, leastOf, readArchiveRoom } from "../storage/archives/space.ts";
import { changeStorage } from "../storage-tools/command.ts";
import { type Archive, listArchives, totalBytes } from "../storage-tools/rsync/archives.ts";
import { makeIntake } from "../versions/intake.ts";
import { readCopies } from "./promises.ts";

/** The directory appears only when Proxmox first uses the storage. */
export async function readRoom(cluster: Cluster, node: Reader, path = COPIES_PATH): Promise<ArchiveRoom> {
  const { storages } = await cluster.config();
  return readArchiveRoom(node, storages, (await isThere(node, path)) ? path : dirname(path));
}

/**
 * The archives of the node's own guests give way once their copy is at the other site, and after them the restore points
 * in the same pool. A copy from another site never does. Throws E_COPY_ROOM.
 */
export async function claimRoom(
  cluster: Cluster,
  node: Host,
  bytes: number,
  path = COPIES_PATH,
): Promise<void> {
  let room = await readRoom(cluster, node, path);
  if (bytes <= leastOf(room)) return;
  const isBesideArchives = room.source === (await readRoom(cluster, node)).source;
  const spare = isBesideArchives ? await copiedFrom(cluster, node) : [];
  // Nothing is deleted for an archive that would not fit even then.
  for (const archive of bytes <= room.bytes + totalBytes(spare) ? spare : []) {
    await deleteArchive(node, archive, "its copy is at the other site, and a newer backup needs the space");
    room = await readRoom(cluster, node, path);
    if (bytes <= leastOf(room)) return;
  }
  if (bytes > room.bytes || !room.pool) {
    throw new UserError(
      "E_COPY_ROOM",
      `${node.name} lacks ${size(bytes - room.bytes)} in ${path} for a backup`,
      {
        likely: `the backup may take ${size(bytes)}, and a part of the file system has to stay free`,
        fix: "tailmox doctor",
      },
    );
  }
  const needs = [{ dataset: room.pool.dataset, bytes }];
  await makeIntake(cluster, { node: node.name, purpose: "backup", needs }, { what: "a backup" });
}

/** The largest comes first. */
async function copiedFrom(cluster: Cluster, node: Reader): Promise<Archive[]> {
  const copied = (await readCopies(cluster)).flatMap(
    ({ from, last }) => (from === node.name && last?.archive) || [],
  );
  return (await listArchives(node, ARCHIVES_PATH))
    .filter(({ name, isProtected, isOwners }) => copied.includes(name) && !isProtected && !isOwners)
    .sort((a, b) => b.bytes - a.bytes);
}

/** Proxmox also deletes its log and its notes. */
export function deleteArchive(node: Host, { name }: Archive, why: string): Promise<void> {
  const argv = ["pvesm", "free", `${COPIES_STORAGE}:backup/${name}`] as const;
  return routinely(why, () => changeStorage(node, argv, { timeoutMs: PROXMOX_MS }));
}
