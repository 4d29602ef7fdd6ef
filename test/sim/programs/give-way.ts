import { COMPARE_UNIT, GIVE_WAY_SCRIPT, PROTECT_UNIT } from "../../../src/pve/zfs/protection.ts";
import type { SimNode } from "../world.ts";
import { isActive, startUnit } from "./systemd.ts";
import { promote } from "./zfs.ts";

/*
 * What src/pve/zfs/give-way.pl does with holds and clones. A stream keeps no simulated volume busy, and a task that is
 * interrupted puts nothing back. The script itself is tested in test/unit/pve/zfs.
 */

/** Call this when a task first allocates or frees a volume, and its result when the task has ended. */
export function giveWay(node: SimNode, type: string, guest: string): () => void {
  if (!isActive(node, PROTECT_UNIT) || !node.files.has(GIVE_WAY_SCRIPT)) return () => undefined;
  const undo: (() => unknown)[] = [];
  for (const [name, volume] of node.volumes) {
    if (!new RegExp(`/(?:vm|subvol|base|basevol)-${guest}-[^/]+$`).test(name)) continue;
    const isLeft = () => node.volumes.get(name) === volume;
    for (const { holds } of volume.snapshots)
      if (holds.delete("tailmox")) undo.push(() => isLeft() && holds.add("tailmox"));
    const clones = volume.snapshots.flatMap((snapshot) =>
      [...node.volumes]
        .flatMap(([clone, { origin }]) => (origin === snapshot ? clone : []))
        .sort()
        .reverse(),
    );
    const areOurs = clones.every((clone) => /\/(?:kept|mounted|restoring|vm|subvol)-\d+-[^/]+$/.test(clone));
    if (clones.length === 0 || !areOurs || type === "qmrestore" || name.includes("/base")) continue;
    promote(node, clones.slice(-1));
    undo.push(() => isLeft() && promote(node, [name]));
  }
  return () => {
    for (const step of undo.toReversed()) step();
    if (undo.length > 0) startUnit(node, COMPARE_UNIT);
  };
}
