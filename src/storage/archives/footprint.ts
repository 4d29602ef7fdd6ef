/** The archives and the unfinished copies in tailmox's storage on one node, and how the owner frees them. */

import type { Cluster } from "../../cluster/cluster.ts";
import { type ClusterFacts, readClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import type { Reader } from "../../host/host.ts";
import {
  ARCHIVES_PATH,
  COPIES_PATH,
  COPIES_STORAGE,
  INCOMING_PATH,
  NO_BACKUP_TAG,
} from "../../state/records/backup-copies.ts";
import { type Archive, listArchives } from "../../storage-tools/rsync/archives.ts";
import { advice } from "../advice.ts";
import { readFileSystem } from "../file-system.ts";
import type { FootprintAdvice, FootprintItem } from "../footprint.ts";
import { directoryBytes } from "../measure.ts";
import { lacksArchiveVolume } from "../thin/archive-volume.ts";

/** Throws E_COMMAND_FAILED. */
export async function archiveFootprint(cluster: Cluster, node: Reader): Promise<FootprintItem[]> {
  if ((await node.list(COPIES_PATH)).length === 0) return [];
  const facts = await readClusterFacts(cluster.here);
  const { storage } = await readFileSystem(node, facts.storages, COPIES_PATH);
  const files = { directory: COPIES_PATH, ...(storage !== undefined && { inPool: `${storage}/backup` }) };
  const item = (about: FootprintAdvice, path: string, bytes: number | undefined): FootprintItem => ({
    ...{ ...about, names: [path], files, bytes: bytes ?? 0, isHeld: false },
    ...(bytes !== undefined && { freedBytes: bytes }),
  });
  if (await lacksArchiveVolume(node)) {
    const what = "the archives on a thin volume that is not mounted";
    return [item(advice("archive", what, "mount it", "tailmox setup"), ARCHIVES_PATH, undefined)];
  }
  const items = (await listArchives(node, ARCHIVES_PATH)).map((one) =>
    item(adviceForArchive(facts, node.name, one), one.path, one.bytes),
  );
  for (const id of (await node.list(INCOMING_PATH)).filter((name) => /^\d+$/.test(name))) {
    const [path, what] = [`${INCOMING_PATH}/${id}`, `the unfinished copy of a backup of guest ${id}`];
    const about = advice("unfinished", what, "delete it, so that the copy begins again", `rm -r ${path}`);
    items.push(item(about, path, await directoryBytes(node, path, 20_000)));
  }
  return items;
}

function adviceForArchive(facts: ClusterFacts, node: string, archive: Archive): FootprintAdvice {
  const { guest, name, path, stamp, isProtected } = archive;
  const copy = facts.backupCopies.find((one) => one.guest === guest);
  const subject = `the ${isProtected ? "protected " : ""}backup of guest ${guest} from ${stamp.slice(0, 10).replaceAll("_", "-")}`;
  const isListed = facts.storages.some(({ id }) => id === COPIES_STORAGE);
  const deletion = isListed ? `pvesm free ${COPIES_STORAGE}:backup/${name}` : `rm ${path}`;
  // Proxmox refuses to delete a protected archive.
  const command = isProtected ? `rm ${path}.protected; ${deletion}` : deletion;
  const untilNext = `delete it until the next backup (the Proxmox tag ${NO_BACKUP_TAG} prevents that one)`;
  const isCopied = copy?.last?.archive === name;
  if (copy?.to === node && isCopied)
    return advice("archive", `${subject}, which a failover needs`, untilNext, command);
  if (copy?.from === node && copy.storage === COPIES_STORAGE && !isProtected) {
    const state = isCopied ? `has been copied to ${copy.to}` : "has not been copied to another site";
    return advice("archive", `${subject}, which ${state}`, untilNext, command);
  }
  return advice("archive", `${subject}, whose data may exist nowhere else`, "delete it permanently", command);
}
