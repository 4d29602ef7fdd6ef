/** The archives on backup storages as restore points. */

import { reasonOf } from "../../errors.ts";
import { timeStamp } from "../../format.ts";
import { listBackups } from "../../pve/guests/backups.ts";
import { isShared } from "../../pve/guests/storage.ts";
import type { Cluster } from "../cluster.ts";
import type { BackupVersion, Versions } from "./version.ts";

/** `unreadable` says why each storage that no node could list is missing. */
export async function readBackupVersions(cluster: Cluster, { nodes, guests, config }: Versions) {
  const answers = await Promise.all(
    [...nodes.keys()].map(async (node) => {
      const unanswered = (error: unknown) => ({ listed: [], unreadable: new Map([[node, reasonOf(error)]]) });
      const list = async () => listBackups(await cluster.node(node), config.storages);
      return { node, ...(await list().catch(unanswered)) };
    }),
  );
  const all = answers.flatMap(({ node, listed }) => listed.map((archive) => ({ node, archive })));
  const unreadable = answers
    .flatMap((one) => [...one.unreadable])
    .filter(([id]) => !all.some(({ archive }) => archive.storage.id === id));
  const byFile = Map.groupBy(
    all,
    ({ node, archive }) => `${isShared(archive.storage) ? "" : node} ${archive.volid}`,
  );
  const points = [...byFile.values()].flatMap((same): BackupVersion[] => {
    const archive = same[0]?.archive;
    if (!archive?.vmid || !archive.tool || archive.isCorrupt) return [];
    const { vmid: guest, tool, timeMs, bytes, storage } = archive;
    const nodes = same.map(({ node }) => node);
    const on = [isShared(storage) ? storage.id : `${storage.id}@${nodes[0]}`];
    const name = `backup-${timeStamp(timeMs)}`;
    const backup = { ...archive, nodes };
    const isOfDeleted = guests.get(guest)?.tool !== tool;
    return [{ guest, name, kind: "backup", timeMs, on, bytes, tool, isOfDeleted, backup }];
  });
  const byName = Map.groupBy(points, ({ guest, name }) => `${guest} ${name}`);
  const backups = [...byName.values()].flatMap((same) =>
    same.map((one, index) => (index === 0 ? one : { ...one, name: `${one.name}-${index + 1}` })),
  );
  return { backups, unreadable };
}
