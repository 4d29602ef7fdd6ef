/** The archives on backup storages as restore points. */

import { isShared } from "../../pve/guests/storage.ts";
import { timeStamp } from "../../storage/zfs/names.ts";
import type { Archive, Point, Points } from "./version.ts";

export function backupPoints(
  answers: readonly { readonly name: string; readonly listed: readonly Archive[] }[],
  guests: Points["guests"],
): Point[] {
  const all = answers.flatMap(({ name, listed }) => listed.map((archive) => ({ node: name, archive })));
  const byFile = Map.groupBy(
    all,
    ({ node, archive }) => `${isShared(archive.storage) ? "" : node} ${archive.volid}`,
  );
  const points = [...byFile.values()].flatMap((same): Point[] => {
    const archive = same[0]?.archive;
    if (!archive?.vmid || !archive.tool || archive.isCorrupt) return [];
    const { vmid: guest, tool, timeMs, bytes, storage } = archive;
    const nodes = same.map(({ node }) => node);
    const on = [isShared(storage) ? storage.id : `${storage.id}@${nodes[0]}`];
    const name = `backup-${timeStamp(timeMs)}`;
    const backup = { ...archive, nodes };
    const isOfDeleted = guests.get(guest)?.tool !== tool;
    return [
      { guest, name, kind: "backup", timeMs, on, bytes, tool, text: "", disks: [], isOfDeleted, backup },
    ];
  });
  const byName = Map.groupBy(points, ({ guest, name }) => `${guest} ${name}`);
  return [...byName.values()].flatMap((same) =>
    same.map((one, index) => (index === 0 ? one : { ...one, name: `${one.name}-${index + 1}` })),
  );
}
