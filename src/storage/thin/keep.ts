/**
 * Keeps the point from before an unusual change, so that ransomware cannot push out a guest's last clean version. The
 * guest's node records what each sync has changed. A tag on the point tells the other node, which trims its pool alone.
 */

import { randomBytes } from "node:crypto";
import { RoomError } from "../../cluster/storages/space.ts";
import { size, timeStamp, utcTime } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import { settingsToStore } from "../../pve/guests/snapshots.ts";
import type { SyncChanges } from "../../pve/replication/thin-state.ts";
import { type Change, isLarge, isUnusual, KEPT_MS, pointBefore, USUAL_DAYS } from "../../space/churn.ts";
import { readSavedConfig, saveConfig } from "../../state/records/saved-configs.ts";
import { RESTORE_POINTS } from "../../state/settings/keys.ts";
import { readSettings } from "../../state/settings/settings.ts";
import { snapshotLvs, tagLv } from "../../storage-tools/lvm/lvm.ts";
import { unsharedBytes } from "../../storage-tools/lvm/transfer.ts";
import { asPool } from "./holdings.ts";
import { DISPUTED_TAG, KEPT_PREFIX, keptUntilMs, versionName, versionTags } from "./layout.ts";
import { type Pair, readSide, type Side } from "./pair.ts";
import { lvOf, readVersionConfig, type StoredVersion } from "./store.ts";
import { dataBytes, poolFor } from "./thin-space.ts";

const MINUTE_MS = 60_000;
const HOUR_MS = 60 * MINUTE_MS;
const DAY_MS = 24 * HOUR_MS;

export interface Judgement {
  /** Whether the sync has to wait rather than displace a kept version. */
  readonly isGuarded: boolean;
  /** The record of the guest's changes to store until this sync has arrived, and the record to store afterwards. */
  readonly before: SyncChanges;
  readonly after: SyncChanges;
}

/** The record starts again when the owner has deleted the kept point, or has not answered in time. */
export async function presentChanges(
  { cluster, guest }: Pair,
  known: SyncChanges | undefined,
  isWaiting: boolean,
) {
  const fresh: SyncChanges = { sampledMs: clock.now(), recent: [], daily: [] };
  if (!known?.kept) return known ?? fresh;
  const { point, untilMs } = known.kept;
  if ((await readSavedConfig(cluster.here, { guest: guest.id, point })) === undefined) return fresh;
  if (untilMs > clock.now()) return known;
  return isWaiting ? fresh : { ...known, kept: undefined };
}

/** Keeps a point if `version` makes the last day's change unusual. `bytes` is what differs from the replica. */
export async function judgeSync(
  pair: Pair,
  version: StoredVersion,
  bytes: number,
  known: SyncChanges,
  isWaiting: boolean,
): Promise<Judgement> {
  const { source, target } = pair;
  const { replica } = target;
  const nowMs = version.timeMs;
  // A restore or a migration gives the guest other volumes, and is the owner's own doing.
  if (replica?.takenOn !== version.takenOn || replica.origins !== version.origins) {
    const record = { ...known, sampledMs: nowMs, recent: [] };
    return { isGuarded: false, before: record, after: record };
  }
  const spanMs = Math.max(DAY_MS, nowMs - replica.timeMs);
  const recent = known.recent.filter(({ atMs }) => atMs <= nowMs && nowMs - atMs < DAY_MS);
  const dataOf = version.disks.reduce((sum, { volume }) => sum + dataBytes(source.store, volume), 0);
  const guestBytes = Math.max(dataOf, bytes);
  let change: Change = { bytes: Math.min(guestBytes, bytes + sumOf(recent)), spanMs, guestBytes };
  const isSampled = Math.abs(nowMs - known.sampledMs) >= DAY_MS;
  if (isUnusual(change, isSampled ? [0] : known.daily))
    change = { ...change, bytes: Math.min(change.bytes, await netBytes(source, version, recent, replica)) };
  const isOdd = isUnusual(change, known.daily);
  const kept = isOdd && !(isWaiting && known.kept) ? await keepPoint(pair, replica, known.kept) : known.kept;
  const perDay = (some: number) => Math.round((some * DAY_MS) / spanMs);
  const hour = recent.filter(({ atMs }) => Math.floor(atMs / HOUR_MS) === Math.floor(nowMs / HOUR_MS));
  const pools = version.disks.flatMap(({ volume }) => poolFor(target.store, volume) ?? []);
  return {
    // The expected change grows with each day of waiting, so the verdict that began the wait has to stand.
    isGuarded:
      (isOdd || isWaiting) && kept !== undefined && pools.some((pool) => isLarge(change, asPool(pool))),
    before: { ...known, kept },
    after: {
      kept,
      sampledMs: isSampled ? nowMs : known.sampledMs,
      daily: [...known.daily, ...(isSampled ? [perDay(change.bytes)] : [])].slice(-USUAL_DAYS),
      recent: [
        ...recent.filter((one) => !hour.includes(one)),
        { atMs: nowMs, bytes: perDay(bytes) + sumOf(hour) },
      ],
    },
  };
}

function sumOf(recent: SyncChanges["recent"]): number {
  return recent.reduce((sum, { bytes }) => sum + bytes, 0);
}

/**
 * The net change of the last day. A database rewrites the same blocks for every sync, so the sum of a day's syncs
 * overstates it, and the difference from a restore point is used instead.
 */
async function netBytes(
  source: Side,
  version: StoredVersion,
  recent: SyncChanges["recent"],
  replica: StoredVersion,
) {
  const points = pointsOf(source, version).filter(({ origins }) => origins === version.origins);
  const point = pointBefore(points, version.timeMs);
  // What has changed before the point is unknown after a long time without a sync.
  if (!point || (point.timeMs > replica.timeMs && recent.length === 0)) return Infinity;
  let bytes = sumOf(recent.filter(({ atMs }) => atMs <= point.timeMs));
  for (const { volume, lv } of version.disks) {
    const base = point.disks.find((one) => one.volume === volume)?.lv;
    // The pool's watch may have deleted the point by now. The sum then stands, which errs towards keeping a point.
    bytes += await unsharedBytes(source.node, lvOf(lv), base && lvOf(base)).catch(() => Infinity);
  }
  return bytes;
}

function pointsOf({ versions }: Side, { history }: StoredVersion): StoredVersion[] {
  return versions.filter((one) => one.kind === "point" && one.history === history);
}

/** Returns undefined if the owner keeps no restore points. */
async function keepPoint(
  pair: Pair,
  replica: StoredVersion,
  known: SyncChanges["kept"],
): Promise<SyncChanges["kept"]> {
  const { cluster, source, target } = pair;
  if (known && known.untilMs > clock.now() + KEPT_MS - DAY_MS / 4 && findPoint(target, known.point))
    return known;
  if ([undefined, "off"].includes((await readSettings(cluster.here)).texts.get(RESTORE_POINTS.key)))
    return undefined;
  const point =
    findPoint(target, known?.point) ??
    pointBefore(pointsOf(target, replica), clock.now()) ??
    (await pointFromReplica(pair, replica));
  if (!point) return undefined;
  const untilMs = Math.floor(clock.now()) + KEPT_MS;
  for (const [{ node }, copy] of [
    [target, point],
    [source, findPoint(source, point.name)],
  ] as const)
    for (const { lv } of copy?.disks.slice(0, 1) ?? [])
      await tagLv(node, lvOf(lv), {
        remove: lv.tags.filter((tag) => tag.startsWith(KEPT_PREFIX)),
        add: [KEPT_PREFIX + untilMs],
      });
  return { point: point.name, untilMs };
}

function findPoint({ versions }: Side, name: string | undefined): StoredVersion | undefined {
  return versions.find((one) => one.kind === "point" && one.name === name);
}

/** Makes a restore point from the replica, for a target that has none to keep after a full pool or a long outage. */
async function pointFromReplica({ cluster, guest, source, target }: Pair, replica: StoredVersion) {
  const { node, store } = target;
  const text = await readVersionConfig(node, replica);
  if (text === undefined) return undefined;
  let point = `auto-${timeStamp(replica.timeMs)}`;
  // The guest's node may have taken a point in that very minute, which has other data.
  for (let ms = replica.timeMs - MINUTE_MS; findPoint(source, point); ms -= MINUTE_MS)
    point = `auto-${timeStamp(ms)}`;
  const label = {
    ...replica,
    id: randomBytes(16).toString("hex"),
    takenFor: undefined,
    jobNumber: undefined,
  };
  await saveConfig(cluster.here, { guest: guest.id, point }, settingsToStore(text));
  const snapshots = replica.disks.map(({ volume, index, slot, lv }) => ({
    origin: lvOf(lv),
    name: store.lvNameOf(versionName(volume, point)),
    tags: versionTags(label, index, slot),
    as: "sealed" as const,
  }));
  await snapshotLvs(node, snapshots);
  return findPoint(await readSide(node, guest.id), point);
}

/** While a guest waits for the sake of its kept point, other guests' syncs must not delete that point. */
export async function markDisputed({ guest, target: { node } }: Pair, isDisputed: boolean): Promise<void> {
  for (const version of (await readSide(node, guest.id)).versions)
    for (const { lv } of keptUntilMs(version) === undefined ? [] : version.disks.slice(0, 1))
      if (lv.tags.includes(DISPUTED_TAG) !== isDisputed)
        await tagLv(node, lvOf(lv), isDisputed ? { add: [DISPUTED_TAG] } : { remove: [DISPUTED_TAG] });
}

/** What the owner is asked when a sync does not fit. */
export function syncWaits(
  { guest, target }: Pair,
  shortage: RoomError,
  bytes: number,
  kept: SyncChanges["kept"],
): RoomError {
  if (!target.replica) return shortage;
  const [id, node] = [guest.id, target.node.name];
  const replace = `replace the replica, which deletes it and its restore points on ${node}, and leaves guest ${id} without one until all of it has been sent again: tailmox replicate --remove ${id} ${node}; tailmox replicate ${id} ${node}`;
  if (!kept)
    return new RoomError(shortage.place, shortage.message, {
      likely: `the changes need room beside the old replica, which stays until they have arrived`,
      fix: `${shortage.fix}. Or ${replace}`,
    });
  return new RoomError(
    shortage.place,
    `guest ${id} has changed unusually much, and ${node} has no room for both the next ${size(bytes)} and the version from before`,
    {
      likely: `a large upgrade does this, and so does ransomware. ${node} keeps ${kept.point} until ${utcTime(kept.untilMs)} UTC`,
      fix:
        `look at the guest. If its data is damaged, go back: tailmox restore ${id} ${kept.point}. ` +
        `If the change is intended, free up space on ${node}, or let the old version go: tailmox restore ${id} ${kept.point} --delete. ` +
        `If the sync still waits, ${replace}`,
    },
  );
}
