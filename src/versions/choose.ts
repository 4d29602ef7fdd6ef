/** Finds the restore point that the owner means. */

import { formatAgo } from "../ages.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { localTime } from "../format.ts";
import { clock } from "../host/clock.ts";
import { nameOf } from "../state/records/failovers.ts";
import { readVersions, replicaName } from "./list.ts";
import { parseTime } from "./times.ts";
import type { Version, Versions } from "./version.ts";

const MOST_NAMED = 6;

/**
 * `points` are those of one VMID, newest first. A time means the newest point that is not later. With `isExact`, as for a
 * deletion, it has to be the day or the minute of just one point. Throws E_NO_POINT.
 */
export function choosePoint<T extends Version>(
  points: readonly T[],
  guest: string,
  word: string,
  isExact = false,
): T {
  const named = points.find(({ name }) => name === word);
  if (named) return named;
  const refuse = (likely: string, what = `guest ${guest} has no restore point "${word}"`) =>
    new UserError("E_NO_POINT", what, {
      likely,
      fix: `choose one by its name: tailmox restore ${guest} --list`,
    });
  const time = points.some(({ snapshot }) => snapshot === word) ? undefined : parseTime(word);
  const earlier = points.filter(({ timeMs }) => time && timeMs <= time.untilMs);
  const fitting = time
    ? earlier.filter(({ timeMs }) => timeMs >= time.fromMs)
    : points.filter(({ snapshot }) => snapshot === word);
  if (time && time.fromMs > clock.now() && fitting.length === 0)
    throw refuse(`${localTime(time.fromMs)} is in the future`);
  // The VMID may have belonged to another guest at that time.
  const exists = points.some(({ isOfDeleted }) => !isOfDeleted);
  const newest = earlier.find(
    ({ isOfDeleted, saved }) =>
      isOfDeleted !== exists && !saved?.isPartialSync && saved?.cause !== "differed",
  );
  if (newest && !isExact) return newest;
  const [only, other] = fitting;
  if (only && !other) return only;
  if (other) {
    throw refuse(
      `it could mean ${fitting.slice(0, MOST_NAMED).map(describePoint).join(", ")}${fitting.length > MOST_NAMED ? ", and more" : ""}`,
      `"${word}" fits ${fitting.length} restore points of guest ${guest}`,
    );
  }
  if (!time)
    throw refuse(
      'that is neither the name of a point nor a time such as yesterday, 14:05, "2 hours ago" or "2026-12-28 03:00"',
    );
  throw refuse(
    newest
      ? `the last one before that time is ${describePoint(newest)}`
      : `that means ${localTime(time.untilMs)}, and none is that old`,
  );
}

/** Says how a time was understood. It is empty if the point was chosen by its name. */
export function explainChoice(word: string, point: Version): string[] {
  const time = word === point.name || word === point.snapshot ? undefined : parseTime(word);
  if (!time) return [];
  const [until, age] = [localTime(Math.min(time.untilMs, clock.now())), formatAgo(point.timeMs, clock.now())];
  return [`"${word}" means the newest point up to ${until}, which is ${point.name}, from ${age}`];
}

/** Such as "before-update (2026-12-28 08:15)". */
export function describePoint({ name, timeMs }: Pick<Version, "name" | "timeMs">): string {
  return `${name} (${localTime(timeMs)})`;
}

/** Reads the replica or one of the guest's snapshots on one node. Throws E_NO_POINT. */
export async function findVersion(cluster: Cluster, guest: string, node: string, name = replicaName(node)) {
  const found = await readVersions(cluster, [guest], { only: node });
  const point = found.points.find((one) => !one.saved && one.name === name);
  if (point) return { found, point };
  throw new UserError("E_NO_POINT", `${name} of guest ${guest} was not found on ${node}`, {
    likely: found.unknown.get(node) ?? "it was deleted, or no sync has reached all of the guest's disks",
    fix: `tailmox restore ${guest} --list`,
  });
}

/** The state that the record with this name has saved, as opposed to the snapshots inside it. */
export function savedVersion<T extends Version>({ points }: Versions<T>, record: string): T | undefined {
  return points.find(({ saved, snapshot }) => saved && !snapshot && nameOf(saved) === record);
}
