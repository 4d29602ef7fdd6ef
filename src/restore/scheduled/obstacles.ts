/** The reasons for which a guest's snapshots are left alone for now. Each completes "It waits, because ...". */

import type { Activity } from "../../activity/activity.ts";
import { findLeftLock, isHarmless } from "../../activity/left-locks.ts";
import { findHindrance } from "../../activity/read.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { poolTitle, snapshotNeeds } from "../../cluster/storages/space.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { REPLICATION_S } from "../../pve/replication/replication.ts";
import { driver } from "../../storage/disks.ts";
import { replicatedVolumes } from "../../storage/names.ts";
import { nearThreshold, planRoom } from "../../storage/thin/thin-space.ts";
import type { PoolSpace } from "../../storage-tools/pool.ts";
import { isThin } from "../../storage-tools/volume-names.ts";

export const BACKUP_RUNS = "a backup is running";
export const IS_BUSY = "it is being replicated or migrated";

export async function guestObstacle(cluster: Cluster, guest: GuestSetup): Promise<string | undefined> {
  const left = await findLeftLock(cluster.here, guest);
  const except = (one: Activity) => isHarmless(one, left);
  const busy = await findHindrance(await cluster.config(), "points", guest, { except });
  if (busy) return busy.why;
  const isIdle = await cluster.replication.isIdle(cluster.here, guest.id, REPLICATION_S);
  return isIdle ? undefined : IS_BUSY;
}

/**
 * Names a pool that has no room for another point of this guest, even if older ones give way. The text has no figure, because
 * it becomes an alert. On ZFS the replicas count too, because Proxmox sends them every point.
 */
export async function lackOfSpace(
  cluster: Cluster,
  guest: GuestSetup,
  volumes: readonly string[],
): Promise<string | undefined> {
  const purpose = "new point";
  if (volumes.some(isThin)) {
    const needs = volumes.map((dataset) => ({ dataset, bytes: 0 }));
    for (const { storage, pool, decision } of await planRoom(cluster.here, needs, {
      purpose,
      guest: guest.id,
    })) {
      if (decision.verdict !== "wait") continue;
      if (decision.shortage.isOfThreshold) return nearThreshold(guest.home, pool);
      return decision.shortage.of === "list"
        ? `the volume group ${pool.vg} on ${guest.home} has too many volumes and snapshots`
        : lacks(guest.home, { name: storage });
    }
    return undefined;
  }
  const all = snapshotNeeds(
    await driver.read(cluster.here, volumes),
    volumes.map((dataset) => ({ dataset })),
  );
  const targets = jobsOf(await cluster.config(), guest.id).map(({ target }) => target);
  for (const node of [guest.home, ...targets]) {
    if (node !== guest.home && !(await cluster.isOnline(node))) continue;
    const needs = all.filter(
      ({ dataset }) => node === guest.home || replicatedVolumes(guest).includes(dataset),
    );
    const [short] = await driver.makeRoom(cluster, { node, purpose, needs, guest: guest.id });
    if (short) return lacks(node, short.pool);
  }
  return undefined;
}

export function lacks(node: string, pool: Pick<PoolSpace, "name">): string {
  return `${poolTitle(node, pool)} has too little free space`;
}
