/** tailmox-restore-points.service, which src/restore/scheduled/part.ts describes and starts. */

import type { Cluster } from "../cluster/cluster.ts";
import { RoomError } from "../cluster/storages/space.ts";
import { obstacleOf, reasonOf } from "../errors.ts";
import { timeStamp } from "../format.ts";
import { clock } from "../host/clock.ts";
import { waitFor } from "../host/run.ts";
import { because, routinely } from "../host/unattended.ts";
import { attempt, forgetAttempts, nodeObstacle, type Setback } from "../parts/runner.ts";
import { settingsToStore } from "../pve/guests/snapshots.ts";
import { hasCurrentFiles, untilMembershipChanges } from "../quorum/splits/current-files.ts";
import { measureSavedData } from "../restore/saved-space.ts";
import { readDuties, retentionIn } from "../restore/scheduled/duties.ts";
import { expire, listExpired, mayExpire } from "../restore/scheduled/expiry.ts";
import {
  needsPoint,
  type PointGuest,
  readAgain,
  readGuests,
  volumesToTake,
} from "../restore/scheduled/guests.ts";
import { guestObstacle, IS_BUSY, lackOfSpace, lacks } from "../restore/scheduled/obstacles.ts";
import { deleteUnusedConfigs, prune } from "../restore/scheduled/prune.ts";
import { repair } from "../restore/scheduled/repair.ts";
import { POINT_RETRIES } from "../restore/scheduled/troubles.ts";
import { nameOf } from "../state/records/failovers.ts";
import { type Trouble, taskName } from "../state/records/restore-points.ts";
import { deleteSavedConfig, readSavedConfig, saveConfig } from "../state/records/saved-configs.ts";
import { readSettings } from "../state/settings/settings.ts";
import { driver } from "../storage/disks.ts";

/** The command that has chosen the setting is still running when the unit starts. */
const COMMAND_MS = 60_000;

/** Does once what is due on this node. The timer starts it again for whatever had to wait. */
export async function runScheduledPoints(unguarded: Cluster): Promise<void> {
  if (!(await hasCurrentFiles(unguarded)))
    return console.log("The restore points wait, because /etc/pve is read-only or still being synchronised.");
  const cluster = untilMembershipChanges(unguarded);
  const node = await cluster.ownName();
  const duties = await readDuties(cluster, node, await readSettings(cluster.here));
  // A locked guest comes first, and does not wait for commands, which may be failing at that very lock.
  for (const guest of duties.damaged) await repairGuest(cluster, guest);
  // A full root file system must not cost the guests their points.
  await obstacleOf(() => measureSavedData(cluster, node));
  const isQuiet = await waitFor(COMMAND_MS, 5_000, async () => (await nodeObstacle(cluster)) === undefined);
  // This comes before the retention, which would delete a point that has yet to be kept.
  if (isQuiet) {
    const read = async () => readGuests(await cluster.config(), node, cluster.here);
    const failure = await obstacleOf(() =>
      driver.zfsUpkeep.keepUp(cluster, node, read, duties.retention !== undefined),
    );
    if (failure) console.log(`The space on ZFS could not be looked after: ${reasonOf(failure)}`);
  }
  if (duties.due.length + duties.untidy.length + duties.expired.length === 0) return;
  // What a shorter retention frees may be the space for the next points.
  for (const guest of duties.untidy) await tidy(cluster, guest);
  const name = `auto-${timeStamp(clock.now())}`;
  // All points are taken before their predecessors go, so that those of one run are as close together as possible.
  for (const guest of duties.due)
    await runTask(cluster, guest.id, "take", () => takePoint(cluster, guest, name));
  const { untidy, guests } = await readDuties(cluster, node, await readSettings(cluster.here));
  for (const guest of untidy) await tidy(cluster, guest);
  for (const saved of duties.expired.map(nameOf))
    await runTask(cluster, saved, "expire", () => expireNow(cluster, saved));
  const failure = await obstacleOf(() => deleteUnusedConfigs(cluster, guests));
  if (failure) console.log(`The settings of former points stay for now: ${reasonOf(failure)}`);
}

async function tidy(cluster: Cluster, known: PointGuest): Promise<void> {
  const cause = await runTask(cluster, known.id, "prune", async () => {
    const guest = await readAgain(cluster, known);
    if (!guest) return undefined;
    if (await driver.zfsUpkeep.isUntidy(cluster, guest, guest.onDisks)) {
      const obstacle = (await guestObstacle(cluster, guest)) ?? (await nodeObstacle(cluster));
      if (obstacle !== undefined) return waiting(obstacle);
      await routinely("the replicas have caught up with a restore", () =>
        driver.zfsUpkeep.tidy(cluster, guest.id),
      );
    }
    return waiting(await prune(cluster, guest, retentionIn(await readSettings(cluster.here))));
  });
  if (cause !== "failed" || (await readAgain(cluster, known))?.settings.get("lock") !== "snapshot-delete")
    return;
  // What is left of a failed deletion is the repair's to finish and to report.
  await forgetAttempts(cluster.here, taskName({ task: "prune", subject: known.id }), POINT_RETRIES);
  await repairGuest(cluster, known);
}

async function takePoint(cluster: Cluster, known: PointGuest, point: string) {
  const { here } = cluster;
  // A run over many guests takes minutes, in which the owner may have changed anything.
  const guest = await readAgain(cluster, known);
  const retention = retentionIn(await readSettings(here));
  if (!guest || !retention || !needsPoint(guest, retention, clock.now())) return undefined;
  const id = { guest: guest.id, point };
  if (guest.sections.has(point) || (await readSavedConfig(here, id)) !== undefined)
    return waiting(`the name ${point} is taken`);
  const obstacle = (await guestObstacle(cluster, guest)) ?? (await nodeObstacle(cluster));
  if (obstacle !== undefined) return waiting(obstacle);
  const volumes = volumesToTake(await cluster.config(), guest);
  const shortage = await lackOfSpace(cluster, guest, volumes);
  if (shortage !== undefined) return { cause: "space", warning: shortage } as const;
  await saveConfig(here, id, settingsToStore(guest.text));
  const outcome = await driver.takePoint(cluster, guest, volumes, point).catch(async (error: unknown) => {
    await deleteSavedConfig(here, id);
    if (error instanceof RoomError) return error.place;
    throw error;
  });
  // What older points free of a thin pool's metadata shows only when they are gone.
  if (typeof outcome !== "string")
    return { cause: "space", warning: lacks(outcome.node, { name: outcome.pool }) } as const;
  if (outcome !== "taken") {
    await deleteSavedConfig(here, id);
    return waiting(outcome === "busy" ? IS_BUSY : "its configuration is being changed");
  }
  console.log(`Took the restore point ${point} of ${guest.title}.`);
  return undefined;
}

async function expireNow(cluster: Cluster, name: string): Promise<Setback | undefined> {
  const obstacle = await nodeObstacle(cluster);
  if (obstacle !== undefined) return waiting(obstacle);
  const expired = await listExpired(cluster, await readSettings(cluster.here));
  const record = expired.find((one) => nameOf(one) === name);
  if (record && (await mayExpire(cluster, record))) await expire(cluster, record);
  return undefined;
}

function repairGuest(cluster: Cluster, guest: PointGuest) {
  const why = "a snapshot task had failed at a restore point, a hold or a clone of tailmox";
  return runTask(cluster, guest.id, "repair", async () =>
    waiting(await because(why, () => repair(cluster, guest))),
  );
}

function waiting(reason: string | undefined): Setback | undefined {
  return reason === undefined ? undefined : { cause: "waiting", warning: reason };
}

async function runTask(
  cluster: Cluster,
  subject: string,
  task: Trouble["task"],
  work: () => Promise<Setback | undefined>,
) {
  const setback = await attempt(cluster.here, taskName({ task, subject }), work, POINT_RETRIES);
  if (setback) console.log(`The task "${task}" of ${subject} is not done: ${setback.warning}`);
  return setback?.cause;
}
