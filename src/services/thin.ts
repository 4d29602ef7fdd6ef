/**
 * tailmox-thin.service runs on the nodes of a cluster that replicates LVM-thin. The timer of the settings would be too slow
 * for a schedule of a minute, and for a pool that is filling. Its loops are independent, because /etc/pve and LVM can each hang.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { reasonOf } from "../errors.ts";
import { clock } from "../host/clock.ts";
import { removeService } from "../host/service.ts";
import { readMembers } from "../pve/membership.ts";
import { replaceState } from "../state/records/access.ts";
import { THIN_POOLS_STATE } from "../state/records/thin-pools.ts";
import { hasThinWork, THIN_SERVICE } from "../storage/thin/part.ts";
import { poolSampler } from "../storage/thin/service/sample.ts";
import { Scheduler } from "../storage/thin/service/scheduler.ts";
import { PoolWatcher } from "../storage/thin/service/watch.ts";

/** The service removes itself only after this long without work, because a command installs it before there is any. */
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
