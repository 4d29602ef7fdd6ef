/** The reasons for which a guest's snapshots are left alone for now. Each completes "It waits, because ...". */

import { dirname } from "node:path/posix";
import { findHindrance } from "../../../model/activity/read.ts";
import type { Cluster } from "../../../model/cluster.ts";
import { driver } from "../../../model/disks/disks.ts";
import { replicatedVolumes } from "../../../model/disks/names.ts";
import { REPLICATION_S } from "../../../model/disks/zfs/room.ts";
import { isLow, poolTitle, snapshotNeeds } from "../../../model/storages/space.ts";
import type { GuestSetup } from "../../../pve/guests/guest.ts";
import { jobsOf } from "../../../pve/replication/jobs.ts";
import type { PoolSpace } from "../../../storage/pool.ts";

export const BACKUP_RUNS = "a backup is running";
export const IS_BUSY = "it is being replicated or migrated";

export async function guestObstacle(cluster: Cluster, guest: GuestSetup): Promise<string | undefined> {
  const busy = await findHindrance(await cluster.config(), "points", guest);
  if (busy) return busy.why;
  const isIdle = await cluster.replication.isIdle(cluster.here, guest.id, REPLICATION_S);
  return isIdle ? undefined : IS_BUSY;
}

/** The pools of each node and set of storages, which one run reads only once, because the list grows with the number of guests. */
export type KnownSpace = Map<string, ReadonlyMap<string, PoolSpace>>;

/** Names a pool that would be low with another point of this guest. The text has no figure, because it becomes an alert. */
export async function lackOfSpace(
  cluster: Cluster,
  guest: GuestSetup,
  volumes: readonly string[],
  known: KnownSpace,
) {
  const needs = snapshotNeeds(
    await driver.read(cluster.here, volumes),
    volumes.map((dataset) => ({ dataset })),
  );
  const targets = jobsOf(await cluster.config(), guest.id).map(({ target }) => target);
  for (const name of [guest.home, ...targets]) {
    if (name !== guest.home && !(await cluster.isOnline(name))) continue;
    const key = `${name} ${[...new Set(volumes.map(dirname))]}`;
    const spaces = known.get(key) ?? (await driver.space(await cluster.node(name), volumes));
    known.set(key, spaces);
    const own = name === guest.home ? volumes : replicatedVolumes(guest);
    for (const parent of new Set(own.map(dirname))) {
      const space = spaces.get(parent);
      // All storages in one pool share its free space.
      const bytes = needs
        .filter(({ dataset }) => own.includes(dataset) && dataset.split("/")[0] === parent.split("/")[0])
        .reduce((sum, need) => sum + need.bytes, 0);
      if (space && isLow(space, bytes)) return `${poolTitle(name, space)} has too little free space`;
    }
  }
  // The snapshot of a volume without thin provisioning takes its space at once.
  if (needs.some(({ bytes }) => bytes > 0)) known.clear();
  return undefined;
}
