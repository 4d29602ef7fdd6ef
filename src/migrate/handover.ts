/**
 * Moves a stopped guest whose replica Proxmox does not know, because it is on LVM-thin:
 *
 * 1. The migration's record announces the handover, so that the services leave the guest's volumes alone.
 * 2. The last changes are replicated, and the target makes the guest's disks from that version.
 * 3. The disks on the source are proven to be equal to it, and the guest is reassigned.
 * 4. The proof is repeated, now that nothing can start the guest on the source. If it fails, the guest goes back.
 * 5. `settleHandover` leaves only a replica on the node that does not have the guest, and ends the announcement. A guest
 *    that was running is started before that, to shorten its downtime.
 *
 * The guest is never locked, and its node has current disks at every moment. After an interruption it can therefore be
 * started where it is, and the next run begins with step 5.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { clock } from "../host/clock.ts";
import { readPveFile } from "../pve/files/pve-files.ts";
import { editPveFile } from "../pve/files/write.ts";
import {
  allVolumesOf,
  isCloudInit,
  parseGuestConfig,
  snapshotNames,
  volumesOf,
} from "../pve/guests/config.ts";
import { withoutSnapshots } from "../pve/guests/edit-config.ts";
import { configPath, type GuestSetup, readSetup } from "../pve/guests/guest.ts";
import { datasetIn } from "../pve/guests/storage.ts";
import { withStoragesOf } from "../pve/guests/storage-on-node.ts";
import type { ClusterConfig, PveNode } from "../pve/nodes.ts";
import { syncNode } from "../pve/publish-address.ts";
import { findJob } from "../pve/replication/jobs.ts";
import { readFailovers, readOpenFailovers } from "../state/records/failover-file.ts";
import { freeTime, nameOf } from "../state/records/failovers.ts";
import { type Handover, migrationState } from "../state/records/migration.ts";
import { deleteSavedConfig, readSavedConfig, saveConfig } from "../state/records/saved-configs.ts";
import { readSwitches } from "../state/records/switches.ts";
import { driver } from "../storage/disks.ts";
import { demote, isCurrent } from "../storage/thin/handover.ts";
import { removeOldCloudInit } from "./cloud-init.ts";
import type { Migration } from "./plan.ts";
import { mayRun } from "./shutdown.ts";

/** Throws if the guest stays on the source, or if it has moved but step 5 has failed. `startsFirst` leaves that to the caller. */
export async function handOver(cluster: Cluster, migration: Migration, startsFirst = false): Promise<void> {
  const { guest, source, target } = migration;
  await settleHandover(cluster, guest.id);
  // An undo has chosen the name of its own saved state already.
  const named = [...(await readFailovers(cluster.here, guest.id)), ...(await readSwitches(cluster.here))];
  const savedMs = freeTime(named, guest.id, clock.now());
  await announce(cluster, guest.id, { from: source.name, to: target.name, savedMs });
  await changeOwner(cluster, migration, savedMs).catch(async (error: unknown) => {
    // The first error says what matters. If this fails too, the record stays for the next run.
    await settleHandover(cluster, guest.id).catch(() => undefined);
    throw error;
  });
  if (!startsFirst) return settleHandover(cluster, guest.id);
  const arrived = await readSetup(await cluster.config(), guest.id);
  await adaptConfig(cluster, target, arrived);
}

function announce(cluster: Cluster, guest: string, handover: Handover | undefined): Promise<void> {
  const what = `record the ${handover ? "start" : "end"} of the handover of guest ${guest}`;
  return cluster
    .state(migrationState(guest))
    .update({ what, undo: "nothing" }, (old) => old && { ...old, handover });
}

async function changeOwner(cluster: Cluster, { guest: planned, source, target }: Migration, takenMs: number) {
  const { guests } = cluster;
  const config = await cluster.config();
  const guest = await readSetup(config, planned.id);
  const text = await readPveFile(source, configPath(guest, source.name));
  const job = findJob(config, { guest: guest.id, target: target.name });
  if (text === undefined || !job || !isAsPlanned(config, text, planned))
    throw changed(guest, "it has been locked, or its disks, snapshots or replication differ from the plan");
  const snapshots = snapshotNames(parseGuestConfig(text));
  await driver.sync(cluster, source, job.id, "for a move");
  await driver.promote(cluster, target, guest, { wasStopped: true });
  if (snapshots.length > 0) await saveConfig(cluster.here, { guest: guest.id, takenMs }, text);
  // The sync may have recorded aliases.
  const isUnchanged = async () => isCurrent(await cluster.config(), guest, source, target);
  const [hasProcess, isEqual] = await Promise.all([mayRun(source, guest.id), isUnchanged()]);
  if (!isEqual || (hasProcess && (await guests.isRunning(source, guest)))) throw changed(guest, WRITTEN);
  await guests.reassign(target, guest, (present) => {
    if (present !== text) throw changed(guest, "its configuration was edited after the last sync");
    return withoutSnapshots(text, snapshots);
  });
  await guests.hasArrived(guest.id, target.name);
  if ((await isUnchanged()) || (await guests.isRunning(target, guest))) return;
  await guests.reassign(source, { ...guest, home: target.name }, () => text);
  await guests.hasArrived(guest.id, source.name);
  throw changed(guest, WRITTEN);
}

/** The plan has found a replica for each volume, and has named the snapshots that leave the guest. */
function isAsPlanned({ storages }: ClusterConfig, text: string, planned: GuestSetup): boolean {
  const present = parseGuestConfig(text);
  const [now = [], then = []] = [present, planned].map((one) => [
    ...snapshotNames(one),
    ...allVolumesOf(one).flatMap(({ volid, isCdrom }) =>
      isCdrom ? [] : (datasetIn(storages, volid) ?? volid),
    ),
  ]);
  return !present.settings.has("lock") && now.every((name) => then.includes(name));
}

export const WRITTEN = "it was started, or its disk was written to, during the migration";

export function changed({ title }: GuestSetup, likely: string): UserError {
  return new UserError("E_GUEST_FAILED", `${title} has changed since its last sync, and was not migrated`, {
    likely,
    fix: "run the same command again",
  });
}

/** Completes or reverts the guest's handover, if it has one, depending on which node has the guest now. */
export async function settleHandover(cluster: Cluster, id: string): Promise<void> {
  const { handover, way } = (await cluster.state(migrationState(id)).read()) ?? {};
  if (!handover) return;
  const { from, to, savedMs: takenMs } = handover;
  const saved = { guest: id, takenMs };
  const config = await cluster.config();
  const guest = await readSetup(config, id);
  const isListed = (await readFailovers(cluster.here, id)).some((one) => nameOf(one) === nameOf(saved));
  if (guest.home === from && !isListed) await deleteSavedConfig(cluster.here, saved);
  const owner = await cluster.node(guest.home);
  if (guest.home === to) {
    await adaptConfig(cluster, owner, guest, await readSavedConfig(owner, saved));
    await driver.promote(cluster, owner, guest);
  }
  // A failover has taken over the volumes of its failed node.
  const failed = (await readOpenFailovers(cluster.here, id)).map(({ fromNode }) => fromNode);
  for (const name of [from, to]) {
    if (name === guest.home || failed.includes(name) || !config.members.has(name)) continue;
    const node = await cluster.node(name);
    // Otherwise the node could boot after a power failure with the guest, but without its disks.
    await Promise.all([node, owner].map(syncNode));
    await demote(cluster, node, guest, { savedMs: takenMs, hasLeft: name === from });
    await removeOldCloudInit(cluster, guest, node);
  }
  // A start generates the drive, but a backup or a clone of the stopped guest needs it before that.
  if (way === "off" && guest.home === to && volumesOf(guest).some(isCloudInit))
    await cluster.guests.generateCloudInit(owner, guest).catch(() => undefined);
  await announce(cluster, id, undefined);
}

/** A power failure may have come between the move of the configuration and its change. */
async function adaptConfig(cluster: Cluster, node: PveNode, guest: GuestSetup, before = ""): Promise<void> {
  const { storages } = await cluster.config();
  const path = configPath(guest, node.name);
  const adapt = (text: string) =>
    withStoragesOf(withoutSnapshots(text, text === before ? snapshotNames(guest) : []), storages, node.name);
  const text = await readPveFile(node, path);
  if (text !== undefined && adapt(text) !== text)
    await editPveFile(
      node,
      path,
      `match the configuration of guest ${guest.id} to its disks`,
      (old) => old && adapt(old),
    );
}
