import { UserError } from "../../errors.ts";
import type { Cluster } from "../../pve/cluster.ts";
import { isoImagesOf } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import type { Capacity } from "../../pve/guests/placement.ts";
import { isShared, storageOf } from "../../pve/guests/storage.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { FAILOVERS_STATE, type Failover, isOpen, nameOf } from "../../pve/state/failovers.ts";
import { isLinkedClone } from "./live.ts";

/** Throws E_MOVE for a migration that would overwrite data, or would fail only after the guest has been shut down. */
export async function assertMayMigrate(
  cluster: Cluster,
  config: ClusterConfig,
  guest: GuestSetup,
  target: string,
): Promise<void> {
  const { id, tool, settings, home, ha } = guest;
  const open = (await readFailovers(cluster, id)).find(isOpen);
  if (open && (open.lost === target || open.stage !== "away"))
    throw refusal(
      guest,
      `its unreplicated changes on ${open.lost} have not been saved yet`,
      "wait until tailmox failover no longer lists them as waiting or saving",
    );
  if (jobsOf(config, id).some((job) => job.awaitsReversal))
    throw refusal(
      guest,
      `it has only just arrived on ${home}, and its replication job has not been reversed yet`,
      `if the guest left ${target} because that node failed: tailmox failover ${target}. Otherwise wait a minute and try again`,
    );
  if (settings.has("lock"))
    throw refusal(
      guest,
      `it is locked (${settings.get("lock")})`,
      `wait for the task that holds the lock. If there is none, on ${home}: ${tool} unlock ${id}`,
    );
  if (ha !== undefined && isLinkedClone(guest))
    throw refusal(
      guest,
      "HA cannot migrate a linked clone",
      `take it out of HA during the migration: ha-manager set ${id} --state ignored`,
    );
  for (const { slot, volid } of isoImagesOf(guest)) {
    const storage = storageOf(config.storages, volid);
    if (storage && !isShared(storage))
      throw refusal(
        guest,
        `the ISO image in ${slot} is on local storage of ${home}`,
        `eject it on ${home}: qm set ${id} --${slot} none,media=cdrom`,
      );
  }
}

/**
 * Saved unreplicated changes are clones of a snapshot. If the target lacks that snapshot, its replication to the node
 * with the clones would fail. Throws E_MOVE.
 */
export async function assertHasOrigins(
  cluster: Cluster,
  guest: GuestSetup,
  capacity: Capacity,
): Promise<void> {
  const guids = [...capacity.datasets.values()].flatMap(({ snapshots }) => snapshots.map(({ guid }) => guid));
  const dependent = (await readFailovers(cluster, guest.id)).find(({ kept }) =>
    kept.some(({ origin }) => origin && !guids.includes(origin)),
  );
  if (!dependent) return;
  throw refusal(
    guest,
    `its saved unreplicated changes depend on a snapshot that ${capacity.name} does not have`,
    `copy what you need from the unreplicated changes, then delete them permanently: tailmox failover --unreplicated ${nameOf(dependent)} --delete`,
  );
}

async function readFailovers(cluster: Cluster, guest: string): Promise<Failover[]> {
  const records = await cluster.state(FAILOVERS_STATE).read();
  return records?.takeovers.filter((one) => one.guest === guest) ?? [];
}

export function refusal({ title }: GuestSetup, likely: string, fix: string): UserError {
  return new UserError("E_MOVE", `${title} cannot be migrated`, { likely, fix });
}
