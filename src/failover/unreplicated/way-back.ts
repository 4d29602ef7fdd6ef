/** Keeps what a later failback needs, at the last moment at which the returned node's volumes are as the guest left them. */

import { leftOutOn } from "../../cluster/guests/left-out.ts";
import { readSetup } from "../../pve/guests/guest.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { readAdjustments, recordAdjustments } from "../../state/records/adjustments.ts";
import type { Failover } from "../../state/records/failovers.ts";
import { driver } from "../../storage/disks.ts";

/** Call it once the guest's changes on `failed` are saved. It can be repeated. */
export async function keepWayBack(
  config: ClusterConfig,
  failed: PveNode,
  home: PveNode,
  failover: Failover,
): Promise<void> {
  const guest = await readSetup(config, failover.guest);
  if (guest.ha === undefined) return;
  const old = await driver.volumesOf(failed, failover);
  // HA does not record where a guest came from, and the failover record ends with the saved data.
  const ranThere = guest.disks.some(({ dataset = "" }) => old.get(dataset)?.wasWritten);
  const isRecovered = failover.cause === "failover" || (ranThere && !failover.ranTwice);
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
