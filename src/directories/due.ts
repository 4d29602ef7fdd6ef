/** Decides which directories need a pass now. It is pure. */

import { isRecent } from "../ages.ts";
import { contains } from "../placement/directories.ts";
import { isWithin } from "../state/records/initial-syncs.ts";
import { hasLostFiles } from "../state/records/mirrors.ts";
import { REPLICATE_WINDOW } from "../state/settings/keys.ts";
import type { Settings } from "../state/settings/settings.ts";
import type { Wanted } from "./wanted.ts";

/** The timer runs every five minutes, so a pass begins at least once an hour. */
const PAUSE_MS = 55 * 60_000;
/** Listing a directory wakes its disk, which is not worth it for one that has not fitted an hour ago. */
const NO_PLACE_PAUSE_MS = 24 * 3_600_000;

/** The mirror that has the files of this one too, or is getting them. */
export function outerOf(mirror: Wanted, all: readonly Wanted[]): Wanted | undefined {
  // A directory that has a mirror of its own keeps that up to date for as long as the outer one is not.
  const serves = (outer: Wanted) => {
    const { pool, last, obstacle } = outer;
    const isNew = mirror.pool === undefined;
    if (pool === undefined || (last === undefined && !isNew)) return false;
    // If the outer one has lost its files, a new mirror of the inner one would start its guests without them.
    return obstacle === undefined || hasLostFiles(obstacle) || (isNew && hasFailedOnce(outer));
  };
  return all.find((one) => contains(one, mirror) && serves(one));
}

/** The next pass may well succeed, so this is no reason to send and store the inner directories a second time. */
function hasFailedOnce({ obstacle, last, triedMs = 0 }: Wanted): boolean {
  const mayPass = obstacle?.code === "busy" || obstacle?.code === "failed";
  return mayPass && last !== undefined && obstacle.sinceMs >= triedMs;
}

export function dueAmong(all: readonly Wanted[], settings: Settings, nowMs: number): Wanted[] {
  const mayBegin = isWithin(settings.get(REPLICATE_WINDOW) ?? undefined, new Date(nowMs));
  return all.filter((mirror) => {
    const { triedMs = 0, obstacle, pool, last, isRequested } = mirror;
    if (outerOf(mirror, all)) return false;
    const pauseMs = pool === undefined && obstacle?.code === "no-room" ? NO_PLACE_PAUSE_MS : PAUSE_MS;
    return isRequested || ((last !== undefined || mayBegin) && !isRecent(triedMs, nowMs, pauseMs));
  });
}
