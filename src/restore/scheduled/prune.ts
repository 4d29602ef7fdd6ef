/** Deletes the scheduled points that the retention no longer keeps, unless something depends on them. */

import type { Cluster } from "../../cluster/cluster.ts";
import { clock } from "../../host/clock.ts";
import { unreached } from "../../host/ssh.ts";
import { routinely } from "../../host/unattended.ts";
import { nodeObstacle } from "../../parts/runner.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { readFailovers } from "../../state/records/failover-file.ts";
import { isOpen } from "../../state/records/failovers.ts";
import { isSending } from "../../state/records/initial-syncs.ts";
import { deleteSavedConfig, listPointConfigs } from "../../state/records/saved-configs.ts";
import type { Retention } from "../../state/settings/retention.ts";
import { driver } from "../../storage/disks.ts";
import { pointOf } from "../../storage/driver.ts";
import { hasIndependentSnapshots } from "../../storage/names.ts";
import { isDue, surplusOf, totalOf } from "../../versions/retention.ts";
import { wantsPoints } from "./eligible.ts";
import { type PointGuest, readAgain, type ScheduledPoint } from "./guests.ts";
import { guestObstacle, IS_BUSY } from "./obstacles.ts";

/** Returns why the rest has to wait, if it does. */
export async function prune(cluster: Cluster, known: PointGuest, retention: Retention | undefined) {
  // Everything is read again for each point, because a deletion can take minutes.
  for (let left = unwantedOf(known, retention).length; left > 0; left--) {
    const obstacle = (await guestObstacle(cluster, known)) ?? (await nodeObstacle(cluster));
    const guest = await readAgain(cluster, known);
    const [point] = guest ? await findPrunable(cluster, guest, retention) : [];
    if (!guest || !point || guest.settings.get("lock") !== known.settings.get("lock")) break;
    const why = guest.points.includes(point)
      ? "the setting restore-points no longer keeps it"
      : "nothing depends on it any more";
    const reason = obstacle ?? (await routinely(why, () => deletePoint(cluster, guest, point)));
    if (reason !== undefined) return reason;
  }
  return undefined;
}

/** Returns why it has to wait, if it does. */
export async function deletePoint(cluster: Cluster, guest: GuestSetup, point: ScheduledPoint) {
  const node = await cluster.node(guest.home);
  for (const part of point.parts) if (!(await driver.deleteSnapshot(cluster, guest, part))) return IS_BUSY;
  await deleteSavedConfig(node, { guest: guest.id, point: point.name });
  return undefined;
}

/** The surplus points, and the snapshots that a restore has left for the sake of a clone or of another snapshot. */
function unwantedOf(guest: PointGuest, retention: Retention | undefined): ScheduledPoint[] {
  const leftovers = guest.onDisks
    .filter(({ kind }) => kind === "helper")
    .map((one) => ({ name: one.name, timeMs: one.timeMs, parts: [one] }));
  const among = (points: readonly ScheduledPoint[]) =>
    retention && wantsPoints(guest)
      ? surplusOf(retention, points, clock.now()).filter(({ name }) => !guest.keptPoints?.includes(name))
      : [];
  // A point that may exist nowhere must not displace one that is here.
  const local = guest.points.filter(({ isElsewhere }) => !isElsewhere);
  const elsewhere = guest.points.filter(({ isElsewhere }) => isElsewhere);
  // Nor does it give way to its substitute of the same period, which may have the damage that has filled the pool.
  const substitutes = guest.points.filter(({ timeMs }) => {
    const earlier = elsewhere.filter((one) => one.timeMs < timeMs);
    return retention && earlier.length > 0 && !isDue(retention, earlier, timeMs);
  });
  const regular = guest.points.filter((one) => !substitutes.includes(one));
  const expired =
    elsewhere.length > 0
      ? [...among(regular), ...among(guest.points).filter((one) => substitutes.includes(one))]
      : [];
  return [...elsewhere.filter((one) => expired.includes(one)), ...among(local), ...leftovers];
}

/** What can be deleted now. It asks no other node while there is no candidate. */
export async function findPrunable(cluster: Cluster, guest: PointGuest, retention: Retention | undefined) {
  const unwanted = unwantedOf(guest, retention);
  const kept = unwanted.length > 0 ? (await driver.zfsUpkeep.readKept(cluster)).get(guest.id) : undefined;
  const points = unwanted.filter(({ name }) => name !== kept?.point);
  return withoutNeeded(cluster, guest, points, retention && totalOf(retention));
}

/**
 * Leaves out the points on which something depends. `count` is how many points a replica usually has, and is undefined if
 * no retention asks for this deletion.
 */
export async function withoutNeeded(
  cluster: Cluster,
  guest: PointGuest,
  points: readonly ScheduledPoint[],
  count?: number,
): Promise<ScheduledPoint[]> {
  if (points.length === 0 || (await isSending(await cluster.node(guest.home), guest.id))) return [];
  const records = await readFailovers(cluster.here, guest.id);
  const origins = records.flatMap(({ savedDisks }) =>
    savedDisks.flatMap(({ dataset, origin }) => (hasIndependentSnapshots(dataset) ? [] : origin)),
  );
  // Any point from before a failover may be the last one that the guest shares with what the failed node has. That
  // node's clock, which may have been ahead, has dated both those points and the last sync.
  const failedMs = Math.max(
    -1,
    ...records.filter(isOpen).flatMap(({ takenMs, copiedMs }) => [takenMs, copiedMs]),
  );
  const free = points.filter(
    ({ timeMs, parts }) =>
      timeMs > failedMs && !parts.some((one) => one.isInUse || origins.includes(one.guid)),
  );
  const needed = free.length > 0 ? await driver.neededSnapshots(cluster, guest, guest.onDisks, count) : [];
  return free.filter(({ parts }) => !parts.some((one) => needed.includes(one)));
}

/**
 * Deletes the stored settings of the points that have gone in another way, as with a rollback or with their guest. A
 * replica or saved data may still have such a point, so this waits until every node can be asked.
 */
export async function deleteUnusedConfigs(cluster: Cluster, guests: readonly PointGuest[]): Promise<void> {
  const [config, records] = await Promise.all([cluster.config(), readFailovers(cluster.here)]);
  const unused = (await listPointConfigs(cluster.here)).filter(({ guest, point }) => {
    // A guest without any point may only be waiting for its pool.
    const points =
      guests.find(({ id }) => id === guest)?.points.filter(({ isElsewhere }) => !isElsewhere) ?? [];
    const isGone =
      !config.homes.has(guest) || (points.length > 0 && !points.some(({ name }) => name === point));
    return isGone && !records.some((one) => one.guest === guest);
  });
  if (unused.length === 0) return;
  const names = config.members.size > 0 ? [...config.members.keys()] : [await cluster.ownName()];
  for (const name of names) if (names.length > 1 && !(await cluster.isOnline(name))) return;
  const { nodes, unknown } = await driver.list(
    cluster,
    names,
    unused.map(({ guest }) => guest),
  );
  for (const [name, why] of unknown) throw unreached(name, why);
  const volumes = [...nodes.values()].flatMap((own) => [...own.values()]);
  for (const one of unused) {
    const own = volumes.filter(({ name }) => name.includes(`-${one.guest}-`));
    if (!own.some(({ snapshots }) => snapshots.map(pointOf).includes(one.point)))
      await deleteSavedConfig(cluster.here, one);
  }
}
