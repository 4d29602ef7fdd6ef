/** The checks of what can be wrong only with a replica on LVM-thin. */

import { thinFactsOf } from "../../storage/probed.ts";
import { findRenames } from "../../storage/thin/renamed.ts";
import type { Context } from "./context.ts";

export function checkThinReplica(context: Context, volume: string, slot: string): void {
  const { cluster, guest, node, remarks } = context;
  if (thinFactsOf(cluster.storages, node, [guest])?.replicas.get(volume)?.isDamaged)
    remarks.add(
      `its replica on ${node.name} differed from its source in the last test, so its data may be damaged`,
    );
  // The volume's name may have been in another slot at the last sync.
  const thin = thinFactsOf(cluster.storages, node);
  const former = thin?.replicas.get(volume)?.slot ?? slot;
  if (!thin || former === slot) return;
  const renames = findRenames(thin.node, guest);
  if (renames === "unclear") {
    const why = `it was migrated and its disks were changed after the last sync, so ${slot} may not be the disk that was ${former}`;
    const fix = `tailmox replicate ${guest.id} ${node.name}`;
    context.changeHardware({ key: slot, why, fix }, { with: "its disks matched by name" }, {});
  }
  remarks.add(
    renames === "unclear" || renames.length === 0
      ? `${slot} gets the data that ${former} had at the last sync`
      : "its disks have changed names, and each slot gets the data that it had at the last sync",
  );
}
