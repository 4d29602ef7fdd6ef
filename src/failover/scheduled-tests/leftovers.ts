/** What a scheduled test leaves on its node if it is killed, or loses quorum or power. */

import { isScheduledVmid } from "../../activity/test-failovers.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { routinely } from "../../host/unattended.ts";
import { readGuestNumbers } from "../../pve/files/pve-files.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { stopInstance } from "../../pve/guests/instance.ts";
import { isAvailableOn, thinPoolsOf, zfsPoolOf } from "../../pve/guests/storage.ts";
import { listRunning } from "../../pve/membership.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { driver } from "../../storage/disks.ts";
import { isClone, testGuestOf } from "../../versions/clone-config.ts";
import { discardRestore } from "../from-backup/restore.ts";
import { deleteClone } from "../test-failover/test-failover.ts";
import { findTestRestores } from "./backups.ts";

export async function findLeftovers(cluster: Cluster, node: string): Promise<GuestSetup[]> {
  const ids = [...(await readGuestNumbers(cluster.here)).keys()].filter(isScheduledVmid);
  return ids.length === 0 ? [] : (await cluster.guests.list(node, ids)).filter(isClone);
}

/** It cannot wait for the next round, because a clone of an outdated snapshot makes replication fail. */
export function deleteLeftovers(cluster: Cluster): Promise<void> {
  return routinely("an interrupted test failover has left it behind", () => deleteClones(cluster));
}

async function deleteClones(cluster: Cluster): Promise<void> {
  const { here } = cluster;
  for (const record of await findTestRestores(cluster, here.name)) {
    // Proxmox may refuse the stop without quorum.
    await stopInstance(here, record.vmid);
    await discardRestore(cluster, record);
  }
  for (const clone of await findLeftovers(cluster, here.name)) await deleteClone(cluster, here, clone);
  const { running, volumes } = await findOrphans(cluster);
  for (const id of running) await stopInstance(here, id);
  await driver.delete(cluster, volumes);
}

/** A power failure, a merge or a restore of /etc/pve may have discarded a clone's configuration. */
export async function findOrphans(cluster: Cluster) {
  const { here } = cluster;
  const config = await cluster.config();
  const { homes, storages } = config;
  const isOrphan = (id = "") => isScheduledVmid(id) && !homes.has(id);
  const pools = storages.flatMap((one) => (isAvailableOn(one, here.name) && zfsPoolOf(one)) || []);
  if (jobsOf(config).some(({ kind, target }) => kind === "thin" && target === here.name))
    pools.push(...thinPoolsOf(config));
  const names = await driver.names(here, pools);
  return {
    running: (await listRunning(here)).filter(isOrphan),
    volumes: names.flatMap((volume) => (isOrphan(testGuestOf(volume)) ? { node: here.name, volume } : [])),
  };
}
