/** Notices an unusual change of a guest on ZFS, and keeps the point from before it (src/space/churn.ts). */

import type { Cluster } from "../../../cluster/cluster.ts";
import { clock } from "../../../host/clock.ts";
import type { GuestSetup } from "../../../pve/guests/guest.ts";
import { type Change, isUnusual, pointBefore, USUAL_DAYS } from "../../../space/churn.ts";
import { DAILY_CHANGES_STATE, type KeptPoint } from "../../../state/records/unusual-changes.ts";
import { writtenSince } from "../../../storage-tools/zfs/compare.ts";
import type { Dataset } from "../../../storage-tools/zfs/datasets.ts";
import { readWrittenSince } from "../../../storage-tools/zfs/freed.ts";
import { pointName, pointSnapshot } from "../../../storage-tools/zfs/names.ts";
import { inForce, readKept, updateKept } from "../kept.ts";

interface Point {
  readonly name: string;
  readonly timeMs: number;
  readonly parts: readonly { readonly volume: string }[];
}

export interface GuestWithPoints extends GuestSetup {
  /** Oldest first. */
  readonly points: readonly Point[];
}

export interface ZfsGuest extends GuestWithPoints {
  readonly datasets: readonly Dataset[];
}

export const DAY_MS = 86_400_000;
/** The daily point is taken at about the same time of day, and the samples together with it. */
const SAMPLE_MS = 0.8 * DAY_MS;

/** What has been written since a point. It starts no program, but data that was overwritten again may count twice. */
export function atMostSince({ datasets }: ZfsGuest, point: string): number {
  return datasets.reduce((sum, volume) => {
    const snapshot = volume.snapshots.find((one) => pointName(one) === point);
    return sum + (snapshot ? writtenSince(volume, snapshot) : 0);
  }, 0);
}

function changeOf({ datasets }: ZfsGuest, { timeMs }: Point, bytes: number): Change {
  const guestBytes = datasets.reduce((sum, { snapshots }) => sum + (snapshots.at(-1)?.referenced ?? 0), 0);
  return { bytes, spanMs: Math.max(DAY_MS, clock.now() - timeMs), guestBytes };
}

async function measureSince({ here }: Cluster, guest: ZfsGuest, point: Point): Promise<Change> {
  let bytes = 0;
  for (const { volume } of point.parts)
    bytes += (await readWrittenSince(here, volume, pointSnapshot(point.name))).get(volume) ?? 0;
  return changeOf(guest, point, bytes);
}

/** A guest that has just come to this node has no samples yet, but has brought its points along. */
function samplesInPoints(guest: ZfsGuest): number[] {
  const { points } = guest;
  return points.flatMap((point, index) => {
    const next = points.slice(index).find(({ timeMs }) => timeMs - point.timeMs >= SAMPLE_MS);
    if (!next) return [];
    const bytes = atMostSince(guest, point.name) - atMostSince(guest, next.name);
    return (bytes * DAY_MS) / (next.timeMs - point.timeMs);
  });
}

/** Only a later point that is a day old tells whether a change has ended. That takes two days, or longer in a full pool. */
export function isMeasuredAgain(guest: ZfsGuest, { noticedMs }: KeptPoint): boolean {
  return (pointBefore(guest.points, clock.now())?.timeMs ?? 0) > noticedMs;
}

/** The entries that have to be written. A further change renews the point that is kept, because a later one is not clean. */
export async function findUnusual(cluster: Cluster, guests: readonly ZfsGuest[]): Promise<KeptPoint[]> {
  if (!guests.some(({ points }) => points.length > 0)) return [];
  const [known, daily] = await Promise.all([readKept(cluster), cluster.state(DAILY_CHANGES_STATE).read()]);
  const found: KeptPoint[] = [];
  for (const guest of guests) {
    const [point, kept] = [pointBefore(guest.points, clock.now()), known.get(guest.id)];
    // The owner may have answered that change by deleting its point.
    if (!point || (kept && !isMeasuredAgain(guest, kept))) continue;
    const samples = daily?.guests[guest.id]?.bytes ?? samplesInPoints(guest);
    if (!isUnusual(changeOf(guest, point, atMostSince(guest, point.name)), samples)) continue;
    if (!isUnusual(await measureSince(cluster, guest, point), samples)) continue;
    const isThere = kept?.isGivenUp || guest.points.some(({ name }) => name === kept?.point);
    found.push({ guest: guest.id, point: point.name, ...(isThere && inForce(kept)), noticedMs: clock.now() });
  }
  return found;
}

export async function noteChanges(cluster: Cluster, guests: readonly ZfsGuest[]): Promise<void> {
  for (const kept of await findUnusual(cluster, guests)) {
    await updateKept(cluster, kept.guest, () => kept);
    console.log(
      `Guest ${kept.guest} has changed unusually much, so its restore point ${kept.point} is kept.`,
    );
  }
  const { homes } = await cluster.config();
  for (const kept of (await readKept(cluster)).values()) {
    const points = guests.find(({ id }) => id === kept.guest)?.points;
    const isOver = !inForce(kept) && points?.every(({ timeMs }) => timeMs > kept.noticedMs);
    if (isOver || !homes.has(kept.guest)) await updateKept(cluster, kept.guest, () => undefined);
  }
  await takeSamples(cluster, guests);
}

async function takeSamples(cluster: Cluster, guests: readonly ZfsGuest[]): Promise<void> {
  const state = cluster.state(DAILY_CHANGES_STATE);
  const stored = (await state.read())?.guests ?? {};
  const next: typeof stored = {};
  for (const guest of guests) {
    const known = stored[guest.id];
    if (known) next[guest.id] = known;
    const point = guest.points.findLast(({ timeMs }) => clock.now() - timeMs >= SAMPLE_MS);
    if (!point || Math.abs(clock.now() - (known?.atMs ?? 0)) < SAMPLE_MS) continue;
    const { bytes, spanMs } = await measureSince(cluster, guest, point);
    const all = [...(known?.bytes ?? samplesInPoints(guest)), (bytes * DAY_MS) / spanMs];
    next[guest.id] = { atMs: clock.now(), bytes: all.slice(-USUAL_DAYS).map(Math.round) };
  }
  await state.update({ what: `write ${DAILY_CHANGES_STATE.path}`, undo: "nothing" }, () =>
    Object.keys(next).length > 0 ? { guests: next } : undefined,
  );
}
