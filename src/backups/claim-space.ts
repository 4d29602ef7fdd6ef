/** Makes room on a node for an archive, or refuses it. */

import { dirname } from "node:path/posix";
import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { size } from "../format.ts";
import type { Host, Reader } from "../host/host.ts";
import { isThere } from "../pve/backups.ts";
import { ARCHIVES_PATH, COPIES_PATH } from "../state/records/backup-copies.ts";
import { type ArchiveRoom, leastOf, readArchiveRoom } from "../storage/archives/space.ts";
import { type Archive, listArchives, totalBytes } from "../storage-tools/rsync/archives.ts";
import { makeIntake } from "../versions/intake.ts";
import { readCopies } from "./promises.ts";
import { deleteArchive, olderAmong } from "./retention.ts";

/** The directory appears only when Proxmox first uses the storage. */
export async function readRoom(cluster: Cluster, node: Reader, path = COPIES_PATH): Promise<ArchiveRoom> {
  const { storages } = await cluster.config();
  return readArchiveRoom(node, storages, (await isThere(node, path)) ? path : dirname(path));
}

/**
 * Older archives give way, then those of the node's own guests whose copy is at the other site, and then the restore points
 * in the same pool. A guest's newest copy from another site never does. Throws E_COPY_ROOM.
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
  const spare = isBesideArchives ? await spareOn(cluster, node) : [];
  // Nothing is deleted for an archive that would not fit even then.
  for (const archive of bytes <= room.bytes + totalBytes(spare) ? spare : []) {
    await deleteArchive(
      node,
      archive,
      "it or a later one is kept elsewhere, and a newer backup needs the space",
    );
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

/** In the order in which they give way: the older ones, and then the largest of those that have been copied. */
async function spareOn(cluster: Cluster, node: Reader): Promise<Archive[]> {
  const copied = (await readCopies(cluster)).flatMap(
    ({ from, last }) => (from === node.name && last?.archive) || [],
  );
  const archives = await listArchives(node, ARCHIVES_PATH);
  const own = archives
    .filter(({ name, isProtected, isOwners }) => copied.includes(name) && !isProtected && !isOwners)
    .sort((a, b) => b.bytes - a.bytes);
  return [...new Set([...olderAmong(archives).sort((a, b) => a.timeMs - b.timeMs), ...own])];
}
