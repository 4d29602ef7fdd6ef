/** The work of the unit that part.ts starts. Its output goes to the journal. */

import { reasonOf, UserError } from "../../../errors.ts";
import { clock } from "../../../host/clock.ts";
import { waitFor } from "../../../host/run.ts";
import type { Cluster } from "../../../pve/cluster.ts";
import { takeSnapshot } from "../../../pve/guests/snapshot-tasks.ts";
import { SCHEDULED_DESCRIPTION } from "../../../pve/guests/snapshots.ts";
import { readSettings } from "../../../pve/settings/settings.ts";
import { nameOf } from "../../../pve/state/failovers.ts";
import { POINTS_STATE, type Trouble } from "../../../pve/state/restore-points.ts";
import { timeStamp } from "../../../pve/zfs/names.ts";
import { hasCurrentFiles, untilMembershipChanges } from "../../failover/records.ts";
import { readDuties, retentionIn } from "./duties.ts";
import { expire, listExpired, mayExpire } from "./expiry.ts";
import { needsPoint, type PointGuest, readAgain } from "./guests.ts";
import { BACKUP_RUNS, guestObstacle, type KnownSpace, lackOfSpace, nodeObstacle } from "./obstacles.ts";
import { prune } from "./prune.ts";
import { repair, startMissed } from "./repair.ts";
import { isResting, recordTrouble, type Setback } from "./troubles.ts";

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
  const troubles = (await cluster.state(POINTS_STATE).read())?.troubles ?? [];
  for (const guest of duties.guests)
    if (troubles.some(({ subject, task }) => subject === guest.id && task === "start"))
      if (!isResting(troubles, guest.id, "start"))
        await attempt(cluster, guest.id, "start", async () => waiting(await startMissed(cluster, guest)));
  if (duties.due.length + duties.expired.length === 0) return;
  await waitFor(COMMAND_MS, 5_000, async () => (await nodeObstacle(cluster)) === undefined);
  await takePoints(cluster, duties.due);
  for (const name of duties.expired.map(nameOf))
    await attempt(cluster, name, "expire", () => expireNow(cluster, name));
}

/** All points are taken before any is deleted, so that those of one run are as close together as possible. */
async function takePoints(cluster: Cluster, due: readonly PointGuest[]): Promise<void> {
  const name = `auto-${timeStamp(clock.now())}`;
  const space: KnownSpace = new Map();
  for (const guest of due)
    if ((await attempt(cluster, guest.id, "take", () => takePoint(cluster, guest, name, space))) === "failed")
      await repairGuest(cluster, guest);
  for (const known of due) {
    const guest = await readAgain(cluster, known);
    const retention = retentionIn(await readSettings(cluster.here));
    const isTaken = guest?.snapshots.some((one) => one.name === name && one.isScheduled && !one.state);
    if (!guest || !retention || !isTaken) continue;
    const cause = await attempt(cluster, guest.id, "prune", () =>
      prune(cluster, guest, retention).then(() => undefined),
    );
    if (cause !== "failed") continue;
    // What is left of a failed deletion is the repair's to finish and to report.
    if ((await readAgain(cluster, guest))?.settings.get("lock") === "snapshot-delete")
      await recordTrouble(cluster, guest.id, "prune");
    await repairGuest(cluster, guest);
  }
}

async function takePoint(cluster: Cluster, known: PointGuest, name: string, space: KnownSpace) {
  // A run over many guests takes minutes, in which the owner may have changed anything.
  const guest = await readAgain(cluster, known);
  const retention = retentionIn(await readSettings(cluster.here));
  if (!guest || !retention || !needsPoint(guest, retention, clock.now())) return undefined;
  if (guest.sections.has(name)) return waiting(`it has a snapshot named ${name} already`);
  const obstacle = (await guestObstacle(cluster, guest)) ?? (await nodeObstacle(cluster));
  if (obstacle !== undefined) return waiting(obstacle);
  const shortage = await lackOfSpace(cluster, guest, space);
  if (shortage !== undefined) return { cause: "space", reason: shortage } as const;
  // A migration that has just been waited for has taken the guest away.
  if ((await readAgain(cluster, guest))?.text !== guest.text)
    return waiting("its configuration is being changed");
  if ((await takeSnapshot(cluster.here, guest, name, SCHEDULED_DESCRIPTION)) === "backup")
    return waiting(BACKUP_RUNS);
  console.log(`Took the restore point ${name} of ${guest.title}.`);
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
  return attempt(cluster, guest.id, "repair", async () => waiting(await repair(cluster, guest)));
}

function waiting(reason: string | undefined): Setback | undefined {
  return reason === undefined ? undefined : { cause: "waiting", reason };
}

/**
 * Records how one task went, so that one guest does not hold up the others. After a change of the membership the record
 * is refused like any other change, which ends the run without blaming the guest.
 */
async function attempt(
  cluster: Cluster,
  subject: string,
  task: Trouble["task"],
  work: () => Promise<Setback | undefined>,
): Promise<Trouble["cause"] | undefined> {
  const setback = await work().catch((error: unknown): Setback => {
    if (!(error instanceof UserError)) throw error;
    return { cause: "failed", reason: reasonOf(error) };
  });
  if (setback) console.log(`The task "${task}" of ${subject} is not done: ${setback.reason}`);
  await recordTrouble(cluster, subject, task, setback);
  return setback?.cause;
}
