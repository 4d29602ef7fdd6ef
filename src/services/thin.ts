/**
 * tailmox-thin.service runs on the nodes of a cluster that replicates LVM-thin. The timer of the settings would be too slow
 * for a schedule of a minute, and for a pool that is filling. Its loops are independent, because /etc/pve and LVM can each hang.
 */

import { reasonOf } from "../errors.ts";
import { clock } from "../host/clock.ts";
import { removeService } from "../host/service.ts";
import type { Cluster } from "../model/cluster.ts";
import { poolSampler } from "../model/disks/thin/service/sample.ts";
import { Scheduler } from "../model/disks/thin/service/scheduler.ts";
import { PoolWatcher } from "../model/disks/thin/service/watch.ts";
import { hasThinWork, THIN_SERVICE } from "../model/parts/thin.ts";
import { replaceState } from "../model/records/access.ts";
import { THIN_POOLS_STATE } from "../model/records/thin-pools.ts";
import { readMembers } from "../pve/membership.ts";

/** A command installs the service before there is anything to watch. */
const UNUSED_MS = 60 * 60_000;

export async function serveThinPools(cluster: Cluster): Promise<void> {
  const { here } = cluster;
  const [scheduler, watcher] = [new Scheduler(cluster), new PoolWatcher(cluster)];
  let usedMs = clock.monotonic();
  let isNeeded = true;
  const repeat = async (round: () => Promise<number>) => {
    let last = "";
    while (isNeeded) {
      const pauseMs = await round().catch((error: unknown) => {
        if (reasonOf(error) !== last) console.error(reasonOf(error));
        last = reasonOf(error);
        return 10_000;
      });
      await clock.sleep(pauseMs);
    }
  };
  await Promise.all([
    repeat(() => watcher.checkSpace()),
    repeat(() => watcher.checkHealth()),
    repeat(poolSampler(here)),
    repeat(async () => {
      await scheduler.round();
      if (watcher.hasVolumes || (await hasThinWork(here)) || !(await readMembers(here)))
        usedMs = clock.monotonic();
      isNeeded = clock.monotonic() - usedMs < UNUSED_MS;
      return 500;
    }),
  ]);
  await replaceState(here, THIN_POOLS_STATE, undefined);
  await removeService(here, THIN_SERVICE);
}
