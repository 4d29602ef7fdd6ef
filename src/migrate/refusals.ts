import { dirname } from "node:path/posix";
import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { disksOf, isSet, snapshotNames, volumesOf } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { datasetIn, otherPoolsOf } from "../pve/guests/storage.ts";
import type { ClusterConfig, PveNode } from "../pve/nodes.ts";
import { jobsOf, type ReplicationJob } from "../pve/replication/jobs.ts";
import { readProxmoxStart } from "../start-guests/boot-order.ts";
import { readFailovers } from "../state/records/failover-file.ts";
import { isRestorePoint, nameOf, type SavedDisk } from "../state/records/failovers.ts";
import { driver } from "../storage/disks.ts";
import { hasIndependentSnapshots } from "../storage/names.ts";
import { isThin } from "../storage-tools/volume-names.ts";
import { isLinkedClone } from "./live.ts";

/** Throws E_MOVE for a migration that would overwrite data, or would fail only after the guest has been shut down. */
export function assertMayMigrate(config: ClusterConfig, guest: GuestSetup, target: string): void {
  const { id, home, ha } = guest;
  if (jobsOf(config, id).some((job) => job.awaitsReversal))
    throw refusal(
      guest,
      `it has only just arrived on ${home}, and its replication job has not been reversed yet`,
      `if the guest left ${target} because that node failed: tailmox failover ${target}. Otherwise wait a minute and try again`,
    );
  if (ha !== undefined && isLinkedClone(guest))
    throw refusal(
      guest,
      "HA cannot migrate a linked clone",
      `take it out of HA during the migration: ha-manager set ${id} --state ignored`,
    );
}

/**
 * An unused disk that only the guest's old node has makes every replication run fail, and so the migration. That happens
 * after HA or the owner has moved the guest. Throws E_MOVE.
 */
export async function assertHasUnusedDisks(
  config: ClusterConfig,
  guest: GuestSetup,
  source: PveNode,
): Promise<void> {
  const errors: UserError[] = [];
  for (const { slot, volid } of volumesOf(guest).filter(({ role }) => role === "unused")) {
    const dataset = datasetIn(config.storages, volid);
    if (dataset === undefined) continue;
    const found = await driver.read(source, [dataset]);
    if (found.has(dirname(dataset)) && !found.has(dataset))
      errors.push(
        refusal(
          guest,
          `its unused disk ${volid} does not exist on ${source.name}, because it was never replicated there`,
          `remove the entry on ${source.name}, which does not touch the disk on any other node: ${guest.tool} set ${guest.id} --delete ${slot}`,
        ),
      );
  }
  refuseAll(guest, errors);
}

/**
 * A guest that is off only because its node has yet to start it would stay off on the target, which starts its guests only
 * at its own boot. Throws E_MOVE.
 */
export async function assertNotAwaitingStart(guest: GuestSetup, source: PveNode): Promise<void> {
  if (guest.ha !== undefined || !isSet(guest, "onboot") || (await readProxmoxStart(source)) !== "pending")
    return;
  throw refusal(
    guest,
    `${source.name} has booted, and has yet to start it`,
    `wait until it runs, and try again. To see what it waits for, on ${source.name}: systemctl list-jobs`,
  );
}

/** A handover takes the snapshots from the guest, and a restore can go back only to thin disks. Throws E_MOVE. */
export function assertKeepsSnapshots({ storages }: ClusterConfig, guest: GuestSetup): void {
  const errors = snapshotNames(guest).map((name) => {
    const other = disksOf({ settings: guest.sections.get(name) ?? new Map() }).find(
      ({ volid }) => !isThin(datasetIn(storages, volid) ?? ""),
    );
    return (
      other &&
      refusal(
        guest,
        `its snapshot ${name} can neither move nor be restored later, because ${other.volid} is not on LVM-thin`,
        `if you no longer need it, on ${guest.home}: ${guest.tool} delsnapshot ${guest.id} ${name}`,
      )
    );
  });
  refuseAll(guest, errors);
}

export function disabledJob(guest: GuestSetup, job: ReplicationJob | undefined): UserError | undefined {
  if (!job || job.isEnabled) return undefined;
  return refusal(
    guest,
    `replication job ${job.id} is disabled`,
    job.kind === "thin"
      ? `tailmox replicate ${guest.id} ${job.target}`
      : `only if the guest has not run on ${job.target} since the last sync: pvesr enable ${job.id}. The next run overwrites the disks there, including any unreplicated changes`,
  );
}

/**
 * On ZFS, saved unreplicated changes are clones of a snapshot. If the target lacks that snapshot, its replication to the node
 * with the clones would fail. Throws E_MOVE.
 */
export async function assertHasOrigins(cluster: Cluster, guest: GuestSetup, target: PveNode): Promise<void> {
  const failovers = (await readFailovers(cluster.here, guest.id)).filter(({ savedDisks }) =>
    savedDisks.some(({ origin, dataset }) => origin && !isThin(dataset)),
  );
  if (failovers.length === 0) return;
  // Unused disks and those of snapshots are replicated too.
  const otherPools = otherPoolsOf(await cluster.config(), []);
  const volumes = await driver.volumesOf(target, { guest: guest.id, otherPools });
  const guids = [...volumes.values()].flatMap(({ snapshots }) => snapshots.map(({ guid }) => guid));
  const isInTheWay = async ({ node, dataset, origin }: SavedDisk) => {
    if (!origin || hasIndependentSnapshots(dataset) || guids.includes(origin)) return false;
    const saved = (await driver.list(cluster, [node], [guest.id])).nodes.get(node)?.get(dataset);
    // Data of a deleted guest with this VMID is no clone of this guest's volumes.
    return !saved || saved.fork !== undefined;
  };
  const found = failovers.map(async (one) => {
    if (!(await Promise.all(one.savedDisks.map(isInTheWay))).includes(true)) return undefined;
    return isRestorePoint(one)
      ? refusal(
          guest,
          `its saved state from before a restore depends on a snapshot that ${target.name} does not have`,
          `replicate the guest to ${target.name} first, or delete that state: tailmox restore ${guest.id} --list`,
        )
      : refusal(
          guest,
          `its saved unreplicated changes depend on a snapshot that ${target.name} does not have`,
          `copy what you need from the unreplicated changes, then delete them permanently: tailmox failover --unreplicated ${nameOf(one)} --delete`,
        );
  });
  refuseAll(guest, await Promise.all(found));
}

/** Throws one E_MOVE with all the reasons. `throwAll` would keep only the first, because they have the same message. */
export function refuseAll(guest: GuestSetup, found: readonly (UserError | undefined)[]): void {
  const errors = found.filter((error) => error !== undefined);
  const failure = errors.find(({ code }) => code !== "E_MOVE");
  if (failure) throw failure;
  const all = (field: "likely" | "fix") => [...new Set(errors.map((error) => error[field]))];
  if (errors.length > 0) throw refusal(guest, all("likely").join("; "), all("fix").join(". Also, "));
}

export function refusal({ title }: GuestSetup, likely: string, fix: string): UserError {
  return new UserError("E_MOVE", `${title} cannot be migrated`, { likely, fix });
}
