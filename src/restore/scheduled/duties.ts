/** What a node has to do now. The part and its unit both ask this, so that they cannot disagree. */

import type { Cluster } from "../../cluster/cluster.ts";
import { clock } from "../../host/clock.ts";
import { mayRetry } from "../../parts/runner.ts";
import { kindOfJob } from "../../pve/replication/jobs.ts";
import { type FailoverRecord, nameOf } from "../../state/records/failovers.ts";
import { POINTS_STATE, type Trouble, taskName, troublesIn } from "../../state/records/restore-points.ts";
import { RESTORE_POINTS } from "../../state/settings/keys.ts";
import type { Retention } from "../../state/settings/retention.ts";
import type { Settings } from "../../state/settings/settings.ts";
import { driver } from "../../storage/disks.ts";
import { listExpired, mayExpire } from "./expiry.ts";
import { needsPoint, type PointGuest, readGuests } from "./guests.ts";
import { findPrunable } from "./prune.ts";
import { findDamage } from "./repair.ts";
import { POINT_RETRIES } from "./troubles.ts";

/** Returns undefined if no points are scheduled. A value that cannot be read stops no repair; the part reports it. */
export function retentionIn(settings: Settings): Retention | undefined {
  const value = settings.peek(RESTORE_POINTS);
  return value === "off" ? undefined : value;
}

/** It only reads. While nothing is due or waits to be pruned, it starts no program but one `zfs list` or `lvs`. */
export async function readDuties(cluster: Cluster, node: string, settings: Settings) {
  const retention = retentionIn(settings);
  const runs = await cluster.state(POINTS_STATE).read();
  // A repair is always tried, because the guest may be locked.
  const mayTry = (subject: string, task: Trouble["task"]) =>
    mayRetry(runs?.attempts[taskName({ task, subject })], POINT_RETRIES);
  const config = await cluster.config();
  // A job alone is no reason to run lvs while no points are scheduled.
  const jobs = config.jobs.filter(({ id }) => retention || kindOfJob(id) !== "thin");
  const guests = await readGuests({ ...config, jobs }, node, cluster.here);
  const damaged: PointGuest[] = [];
  for (const guest of guests) if (await findDamage(cluster, guest)) damaged.push(guest);
  const untidy: PointGuest[] = [];
  for (const guest of guests) if (await isUntidy(cluster, guest, retention)) untidy.push(guest);
  const due = guests.filter((guest) => retention && needsPoint(guest, retention, clock.now()));
  const old = (await listExpired(cluster, settings)).filter(({ fromNode }) => fromNode === node);
  const expired: FailoverRecord[] = [];
  for (const one of old)
    if (mayTry(nameOf(one), "expire") && (await mayExpire(cluster, one))) expired.push(one);
  const ids = (list: readonly PointGuest[]) => list.map(({ id }) => id);
  const subjects: Record<Trouble["task"], readonly string[]> = {
    take: ids(due),
    prune: ids(untidy),
    repair: ids(damaged),
    start: [],
    expire: old.map(nameOf),
  };
  const troubles = troublesIn(runs).filter(({ task, subject }) => subjects[task].includes(subject));
  return {
    retention,
    runs,
    /** The recorded troubles that still matter. */
    troubles,
    guests,
    damaged,
    due: due.filter(({ id }) => mayTry(id, "take")),
    untidy: untidy.filter(({ id }) => mayTry(id, "prune")),
    expired,
  };
}

/** A replica that cannot be read is left for the unit to report. */
async function isUntidy(cluster: Cluster, guest: PointGuest, retention: Retention | undefined) {
  if (await driver.zfsUpkeep.isUntidy(cluster, guest, guest.onDisks)) return true;
  return findPrunable(cluster, guest, retention).then(
    ({ length }) => length > 0,
    () => true,
  );
}

export type Duties = Awaited<ReturnType<typeof readDuties>>;
