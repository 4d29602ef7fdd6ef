/**
 * A sync deletes the replica that it replaces. That replica may be all that is left of a guest that was deleted or restored
 * from a backup, be newer than the one from which a failover has started the guest, or differ from its source. It then
 * becomes saved data first.
 */

import { dirname } from "node:path/posix";
import { clock } from "../../host/clock.ts";
import { because } from "../../host/unattended.ts";
import { parseGuestConfig } from "../../pve/guests/config.ts";
import { isSameGuest } from "../../pve/guests/identity.ts";
import { readListedTasks } from "../../pve/guests/task-lists.ts";
import { editFailovers, readFailovers, syncFailovers } from "../../state/records/failover-file.ts";
import {
  type FailoverRecord,
  freeTime,
  isOfOutage,
  isOpen,
  nameOf,
  type SavedDisk,
} from "../../state/records/failovers.ts";
import { saveConfig } from "../../state/records/saved-configs.ts";
import { renameLv, snapshotLvs, tagLv } from "../../storage-tools/lvm/lvm.ts";
import { unsharedBytes } from "../../storage-tools/lvm/transfer.ts";
import { savedName } from "../names.ts";
import { isDamaged } from "./basis.ts";
import { allOf } from "./follow.ts";
import { isLinked, liveVolumes, presentHistory, RESTORED_TAG } from "./history.ts";
import { fieldsOf, versionName } from "./layout.ts";
import type { Pair } from "./pair.ts";
import { withPresentNames } from "./renamed.ts";
import { lvOf, readVersionConfig, type StoredVersion } from "./store.ts";
import { historyOn } from "./take.ts";

interface Irreplaceable {
  readonly replica: StoredVersion;
  /** The time of the older version from which the guest has continued. Without it, the guest has other disks altogether. */
  readonly forkMs?: number;
  /** It is of the guest's present disks, but a comparison has found other content in it. */
  readonly isDiffering?: boolean;
}

/** Returns the target's replica if it has data that the guest has never had, or has lost with its disks. */
export async function findIrreplaceable(pair: Pair): Promise<Irreplaceable | undefined> {
  const { cluster, guest, source, target } = pair;
  const { replica } = target;
  if (!replica) return undefined;
  const { node: home, store } = source;
  const later = source.versions.filter(({ serial }) => serial > replica.serial);
  const isContinued =
    (await presentHistory(home, guest, later, { store })) === replica.history ||
    (await historyOn(cluster, home, store, guest, target.node, [replica])) !== undefined;
  if (!isContinued) return { replica };
  // A replica that the guest's node has taken is an earlier state of the present disks. If the target has taken it, the
  // target had the disks themselves, and those are saved when it returns.
  if ([home.name, target.node.name].includes(replica.takenOn)) return undefined;
  const forkMs = await findFork(pair, replica);
  return forkMs === undefined ? undefined : { replica, forkMs };
}

/**
 * For a guest that has changed nodes since this replica was taken: returns the time of the older data from which it has
 * continued, or undefined if it is known to have taken the replica's data along.
 */
async function findFork(
  { cluster, config, guest, source }: Pair,
  replica: StoredVersion,
): Promise<number | undefined> {
  const { takenOn, serial, timeMs } = replica;
  const live = liveVolumes(guest, source.store.lvs);
  const promoted = source.versions.findLast(
    (one) =>
      one.kind === "sync" && one.takenOn !== guest.home && one.disks.some((disk) => isLinked(disk, live)),
  );
  if (promoted) return promoted.serial < serial ? promoted.timeMs : undefined;
  const outage = (await readFailovers(cluster.here, guest.id)).findLast(
    (one) => isOfOutage(one) && one.fromNode === takenOn && isOpen(one),
  );
  if (outage) return outage.copiedMs < timeMs ? outage.copiedMs : undefined;
  const isMember = config.members.has(takenOn);
  if (isMember && live.some(({ tags }) => tags.includes(RESTORED_TAG))) return undefined;
  if (live.some((lv) => Number(fieldsOf(lv).promoted) >= serial)) return undefined;
  if (!isMember || !(await cluster.isOnline(takenOn))) return timeMs;
  const tasks = await readListedTasks(await cluster.node(takenOn), guest.id, ["qmigrate", "vzmigrate"]);
  const hasMigrated = tasks.some(
    ({ end, hasSucceeded }) => end === undefined || (hasSucceeded && end >= Math.floor(timeMs / 1000)),
  );
  return hasMigrated ? undefined : timeMs;
}

/**
 * Saves a sync that differs from its source, because either of the two may be the damaged one. Call it before a sync is
 * deleted. The guest's own node has such a sync after a migration; after a failover, the guest runs on that data.
 */
export async function saveDiffering(pair: Pair): Promise<void> {
  const { cluster, guest, source, target } = pair;
  for (const side of [target, source]) {
    const live = liveVolumes(guest, side.store.lvs);
    const replica = side.versions.find((one) => one.kind === "sync" && isDamaged(one));
    if (!replica || replica.disks.some((disk) => isLinked(disk, live))) continue;
    // verify.ts also marks a sync that was under way during its comparison. That sync is not saved if this node has
    // saved a differing one since it was taken.
    const isCovered = (await readFailovers(cluster.here, guest.id)).some(
      ({ cause, fromNode, takenMs }) =>
        cause === "differed" && fromNode === side.node.name && takenMs >= replica.timeMs,
    );
    if (!isCovered) await saveReplica({ ...pair, target: side }, { replica, isDiffering: true });
  }
}

/**
 * Turns the target's replica into saved data, by snapshots that share all of its blocks. It can be repeated after an
 * interruption, because a tag remembers the name of the record.
 */
export async function saveReplica(
  { cluster: { here }, guest, target }: Pair,
  { replica, forkMs, isDiffering }: Irreplaceable,
): Promise<void> {
  const { node, store } = target;
  const [first] = replica.disks;
  // The two reasons have different tags, so that a replica that was saved for differing is saved again, with its
  // restore points, if its guest is then deleted.
  const mark = isDiffering ? "differed" : "saved";
  if (!first || first.lv.tags.includes(`tmx.${mark}`)) return;
  const takenMs = Number(
    fieldsOf(first.lv)[`${mark}Ms`] ?? freeTime(await readFailovers(here), guest.id, Math.floor(clock.now())),
  );
  const id = { guest: guest.id, takenMs };
  await tagLv(node, lvOf(first.lv), { add: [`tmx.${mark}Ms=${takenMs}`] });
  const savedDisks: SavedDisk[] = [];
  for (const { volume, lv } of replica.disks) {
    const [dataset, bytes] = [savedName(id, volume), await unsharedBytes(node, lvOf(lv))];
    if (!store.volumes.has(dataset))
      await snapshotLvs(node, [
        {
          origin: lvOf(lv),
          name: store.lvNameOf(dataset),
          tags: [`tmx.sync=${replica.name}`, `tmx.bytes=${bytes}`],
          as: "sealed",
        },
      ]);
    savedDisks.push({ node: node.name, dataset, bytes });
  }
  const keepsPoints = isDiffering || forkMs !== undefined;
  const points = allOf(target).filter(
    ({ kind, history }) => kind === "point" && history === replica.history && !keepsPoints,
  );
  for (const { name, disks } of points)
    for (const { volume, lv, isPartial } of disks)
      if (!isPartial && replica.disks.some((one) => one.volume === volume))
        await because(`the restore points belong to the former replica of guest ${guest.id}`, () =>
          renameLv(node, lvOf(lv), store.lvNameOf(versionName(savedName(id, volume), name))),
        );
  const text = await readVersionConfig(node, replica);
  if (text !== undefined) await saveConfig(here, id, withPresentNames(text, replica));
  const pools = [...new Set(replica.disks.map(({ volume }) => dirname(volume)))];
  const data = {
    ...id,
    fromNode: node.name,
    serviceNode: node.name,
    endedMs: replica.timeMs,
    pools,
    savedDisks,
  };
  const cause = text === undefined || isSameGuest(parseGuestConfig(text), guest) ? "replaced" : "deleted";
  const record: FailoverRecord = isDiffering
    ? { ...data, copiedMs: replica.timeMs, stage: "closed", cause: "differed" }
    : forkMs === undefined
      ? { ...data, copiedMs: replica.timeMs, stage: "inspected", cause }
      : { ...data, copiedMs: forkMs, stage: "closed", cause: "detected", jobs: [] };
  await editFailovers(here, `note the former replica of guest ${guest.id} on ${node.name}`, (all) =>
    all.some((one) => nameOf(one) === nameOf(id)) ? all : [...all, record],
  );
  // The tag survives a power failure, so the record has to as well.
  await syncFailovers(here);
  await tagLv(node, lvOf(first.lv), { add: [`tmx.${mark}`] });
}
