/** Compares the disks that failovers have left behind with what their nodes really have. */

import type { Cluster } from "../cluster/cluster.ts";
import { diskOf, type LeftOut, shadowedDisks } from "../cluster/guests/left-out.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { datasetOf, isShared, storageOf, zfsPoolOf } from "../pve/guests/storage.ts";
import type { AdjustmentRecord } from "../state/records/adjustments.ts";
import { lookForVolume } from "../storage/look-for-volume.ts";
import { asideName } from "../storage-tools/volume-names.ts";
import type { Finding } from "./finding.ts";

/** Replaces the advice to fail back if that would only restore disks, and the node has none of them. */
export async function checkedAdvice(cluster: Cluster, left: LeftOut, finding: Finding): Promise<Finding> {
  const { guest, node, changes } = left;
  const disks = [...new Set(changes.map(diskOf))];
  if (disks.length === 0) return finding;
  for (const volid of disks)
    if (volid === undefined || (await lookForVolume(cluster, node, volid)) !== "absent") return finding;
  return {
    ...finding,
    why: `${node} does not have ${disks.join(", ")}, so a failback cannot restore that.`,
    fix:
      "look for it in the saved data that tailmox failover lists, and on any node from which HA has moved the guest. " +
      `To keep the guest as it is: tailmox failover --keep-settings ${guest}`,
  };
}

/** Finds the left disks on these nodes whose name the guest now uses for another disk. */
export async function shadowedDiskFindings(
  cluster: Cluster,
  records: readonly AdjustmentRecord[],
  guests: readonly GuestSetup[],
  nodes: readonly string[],
): Promise<Finding[]> {
  const { storages } = await cluster.config();
  const disks = guests.flatMap((guest) =>
    nodes.flatMap((node) => shadowedDisks(records, guest, node).map((volid) => ({ guest, node, volid }))),
  );
  const found = disks.map(async ({ guest: { id, home }, node, volid }): Promise<Finding[]> => {
    const storage = storageOf(storages, volid);
    // On shared storage, one name is one disk.
    if (!storage || isShared(storage)) return [];
    const state = await lookForVolume(cluster, node, volid);
    if (state === "absent" || state === "replica") return [];
    const dataset = zfsPoolOf(storage) && datasetOf(storage, volid);
    return [
      {
        ...{ id: "left-out", level: "danger", guest: id, members: [node] },
        what: `a failover left ${volid} on ${node}, and guest ${id} now has another disk of that name on ${home}`,
        why: "The old disk may be the only copy of its data. It is not backed up, and no failback can attach it.",
        fix: dataset
          ? `set it aside on ${node}: zfs rename ${dataset} ${asideName(dataset)}`
          : `copy what you need from it; on ${node}, pvesm path ${volid} shows where it is. To leave it there: tailmox failover --keep-settings ${id}`,
      },
    ];
  });
  return (await Promise.all(found)).flat();
}
