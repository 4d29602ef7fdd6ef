/** Keeps what a later failback needs, at the last moment at which the returned node's volumes are as the guest left them. */

import { readSaved, readVolumes } from "../../model/disks/zfs/barriers.ts";
import { isOfJob } from "../../model/disks/zfs/compare.ts";
import { savedName } from "../../model/disks/zfs/in-place.ts";
import { leftOutOn } from "../../model/guests/left-out.ts";
import { readAdjustments, recordAdjustments } from "../../model/records/adjustments.ts";
import type { Failover } from "../../model/records/failovers.ts";
import { readSetup } from "../../pve/guests/guest.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { unlessOutOfSpace } from "../../storage/zfs/capacity.ts";
import { hasChangedData } from "../../storage/zfs/changed.ts";
import { commonSnapshot, writtenSince } from "../../storage/zfs/compare.ts";
import type { Dataset } from "../../storage/zfs/datasets.ts";

/** Call it once the guest's changes on `failed` are saved. It can be repeated. */
export async function keepWayBack(
  config: ClusterConfig,
  failed: PveNode,
  home: PveNode,
  failover: Failover,
): Promise<void> {
  const guest = await readSetup(config, failover.guest);
  if (guest.ha === undefined && guest.disks.length < 2) return;
  const old = [...(await readVolumes(failed, failover)).values()];
  const disks = old.filter(({ name }) => guest.disks.some(({ dataset }) => dataset === name));
  if (disks.length > 1) await saveUnchangedDisks(failed, home, failover, disks);
  // HA does not record where a guest came from, and the failover record ends with the saved data.
  const ranThere = disks.some((one) => writtenSince(one, one.snapshots.findLast(isOfJob)) > 0);
  const isRecovered =
    guest.ha !== undefined && (failover.cause === "failover" || (ranThere && !failover.ranTwice));
  if (
    !isRecovered ||
    failover.failedBack ||
    leftOutOn(await readAdjustments(config.here), guest, failed.name)
  )
    return;
  await recordAdjustments(config.here, [
    { guest: { ...guest, home: failed.name }, owner: home.name, adjustments: [], atMs: failover.takenMs },
  ]);
}

/**
 * Saved changes can become live only together with the other disks as they were then. An empty clone keeps that state,
 * which the next replication run would otherwise delete.
 */
async function saveUnchangedDisks(
  failed: PveNode,
  home: PveNode,
  failover: Failover,
  disks: readonly Dataset[],
) {
  const saved = new Map([...(await readSaved(home, failover)), ...(await readSaved(failed, failover))]);
  if (![...saved.values()].some(({ origin }) => origin !== undefined)) return;
  const live = await readVolumes(home, failover);
  for (const disk of disks.filter(({ name }) => !saved.has(savedName(failover, name)))) {
    const base = commonSnapshot(disk, live.get(disk.name));
    if (!base || (await hasChangedData(failed.zfs, disk, base))) continue;
    // The returned node runs none of these disks, so its pool is the less likely one to be full. If it is, --undo
    // refuses later, which is better than a guest that is not replicated.
    await failed.zfs
      .clone(`${disk.name}@${base.name}`, savedName(failover, disk.name), { readonly: "on" })
      .catch(unlessOutOfSpace);
  }
}
