/** Decides whether a guest can go back to a restore point, and what that involves. It changes nothing. */

import { dirname } from "node:path/posix";
import { UserError } from "../../errors.ts";
import { size } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import { parseGuestConfig, snapshotNames, systemDiskOf, volumesOf } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { SNAPSHOT_BYTES } from "../../storage/pool.ts";
import { isSaved } from "../../storage/volume-names.ts";
import type { Dataset, Datasets } from "../../storage/zfs/datasets.ts";
import { canBeBase } from "../../storage/zfs/names.ts";
import type { Cluster } from "../cluster.ts";
import { savedName } from "../disks/names.ts";
import { clonesFor } from "../disks/zfs/gather.ts";
import { clonesOf, forkOf, removalOf } from "../disks/zfs/lineage.ts";
import { readFailovers } from "../records/failover-file.ts";
import { type FailoverRecord, freeTime, nameOf } from "../records/failovers.ts";
import type { DataSwitch } from "../records/switches.ts";
import { assertCapacity, findShortage } from "../storages/space.ts";
import { choosePoint } from "./choose.ts";
import { settingsAt } from "./config-at.ts";
import { readPoints } from "./list.ts";
import type { Point, PointDisk, Points } from "./version.ts";

export interface PlannedSwitch {
  readonly change: DataSwitch;
  readonly remarks: readonly string[];
  /** The keys of the data disks that the point lacks. */
  readonly missing: readonly string[];
}

/** Throws E_RESTORE_POINT or E_COPY_ROOM. */
export async function planSwitch(
  cluster: Cluster,
  guest: GuestSetup,
  point: Point,
  trees: Points["trees"],
  mustStart: boolean,
): Promise<PlannedSwitch> {
  const [all, jobs] = await Promise.all([readFailovers(cluster.here), cluster.replication.jobs(guest.id)]);
  const failovers = all.filter((one) => one.guest === guest.id);
  const tree = trees.get(guest.home) ?? new Map<string, Dataset>();
  assertOnZfs(point);
  const own = { guest: guest.id, takenMs: freeTime(failovers, guest.id, clock.now()) };
  const switched = point.disks.flatMap((disk) => {
    const found = switchOf(disk, point, guest.home, trees, own);
    return found ? { disk, found } : [];
  });
  const disks = switched.map(({ found }) => found);
  const lacking = point.disks.flatMap((disk) =>
    switched.some((one) => one.disk === disk) || disk.setting?.role === "unused" ? [] : (disk.setting ?? []),
  );
  const system = systemDiskOf({ settings: settingsAt(point.text, point.section) });
  if (disks.length === 0 || lacking.some(({ slot }) => slot === system?.slot)) throw unusable(guest, point);
  const change: DataSwitch = {
    ...own,
    node: guest.home,
    stage: "planned",
    source: point.saved ? nameOf(point.saved) : "",
    writtenOn: guest.home,
    sinceMs: point.timeMs,
    disks,
    jobs: jobs.flatMap(({ id, isEnabled }) => (isEnabled ? id : [])),
    restore: {
      of: guest.id,
      point: point.name,
      snapshot: point.snapshot,
      unswitched: guest.disks.flatMap(({ dataset }) =>
        dataset !== undefined && tree.has(dataset) && !disks.some(({ volume }) => volume === dataset)
          ? dataset
          : [],
      ),
      mustStart,
      haState: guest.ha,
    },
  };
  const targets = jobs.map(({ target }) => target).filter((name) => name !== guest.home);
  assertClonesFollow(change, point, failovers, trees);
  for (const { target, isEnabled } of jobs) if (isEnabled) assertHasBase(change, point, guest, target, trees);
  assertSpace(change, failovers, tree);
  const remarks = [
    ...(point.lacksSettings ? ["!! The settings of that time are missing, so only the disks go back."] : []),
    ...volumesOf(guest)
      .filter(({ role, storageId }) => role === "mount" && storageId === undefined)
      .map(({ slot, volid }) => `${slot} (${volid}) is not part of the point, and keeps its present files.`),
    ...lacking.map(({ slot, volid }) =>
      guest.disks.some((disk) => disk.volid === volid)
        ? `!! ${slot} keeps its present content, because the point does not have it.`
        : `!! ${slot} is left out, because the point does not have it.`,
    ),
    ...guest.disks
      .filter(({ volid, storage }) => storage && !point.disks.some(({ setting }) => setting?.volid === volid))
      .filter(({ volid }) => !volid.includes(":iso/"))
      .map(({ slot, volid }) => `${slot} (${volid}) is not part of the point, and becomes an unused disk.`),
    ...targets.flatMap((target) => formatReplica(change, point, target, trees)),
  ];
  return { change, remarks, missing: lacking.flatMap(({ slot, role }) => (role === "firmware" ? [] : slot)) };
}

/** For a guest that is off and has no running job, so that only its own node matters. It stays off. */
export async function planToSnapshot(
  cluster: Cluster,
  guest: GuestSetup,
  snapshot: string,
): Promise<DataSwitch> {
  const { points, trees } = await readPoints(cluster, [guest.id], true);
  const own = points.filter(({ saved }) => !saved);
  const tree = new Map([...trees].filter(([node]) => node === guest.home));
  return (await planSwitch(cluster, guest, choosePoint(own, guest.id, snapshot), tree, false)).change;
}

/** Proxmox's snapshots of other disks would be forgotten, and those disks would be from another time. */
function assertOnZfs({ guest, name, tool, section, saved, disks }: Point): void {
  const other = disks.find(({ volume }) => volume === undefined)?.setting;
  if (!other || section === undefined) return;
  throw refusal(
    `${other.volid} is not on the node's own ZFS`,
    saved
      ? `to copy files from the other disks: tailmox restore ${guest} ${name} --mount`
      : `let Proxmox go back, which discards the present state: ${tool} rollback ${guest} ${section}`,
  );
}

/** Returns undefined for a disk whose data cannot take the volume's place on `home`. */
function switchOf(
  { setting, volume, copies }: PointDisk,
  { saved }: Point,
  home: string,
  trees: Points["trees"],
  change: Pick<DataSwitch, "guest" | "takenMs">,
): DataSwitch["disks"][number] | undefined {
  // Saved data is brought to the guest's node, so that it leaves nothing behind that depends on a replica.
  const copy = copies.find(({ dataset }) => isSaved(dataset)) ?? copies.find(({ node }) => node === home);
  if (!setting || volume === undefined || !copy) return undefined;
  const live = trees.get(home)?.get(volume);
  const there = trees.get(copy.node) ?? new Map();
  if (!live) {
    const isWhole = saved && copy.node === home && !copy.snapshot && !there.get(copy.dataset)?.origin;
    return isWhole ? { volume, saved: copy.dataset, origin: "", isThick: false } : undefined;
  }
  const fork = copy.dataset === volume ? copy.snapshot : forkOf(there, copy.dataset, volume);
  if (!fork || !live.snapshots.some(({ guid }) => guid === fork.guid)) return undefined;
  const disk = { volume, origin: fork.guid, isThick: live.reserved > 0 };
  if (!copy.snapshot) return { ...disk, saved: copy.dataset };
  const clone = savedName(change, volume).replace(/kept-(?=[^/]+$)/, "restoring-");
  return { ...disk, saved: clone, from: copy.snapshot.guid };
}

function unusable(guest: GuestSetup, { name, on }: Point): UserError {
  return refusal(
    `${guest.home} does not have the system disk of that point, or it shares no snapshot with the guest's`,
    on.length === 0
      ? `choose another point: tailmox restore ${guest.id} --list`
      : `to see its files on ${on[0]}: tailmox restore ${guest.id} ${name} --mount`,
  );
}

/** The later snapshots leave the replicas, where nothing may depend on them any more. */
function assertClonesFollow(
  change: DataSwitch,
  { name }: Point,
  failovers: readonly FailoverRecord[],
  trees: Points["trees"],
): void {
  const tree = trees.get(change.node) ?? new Map();
  for (const { node, dataset } of clonesFor(change, failovers, tree).filter(
    (one) => one.node !== change.node,
  )) {
    const there = trees.get(node);
    if (!there) {
      throw refusal(
        `the saved data ${dataset} has to move to ${change.node}, but ${node} does not answer`,
        `bring ${node} back online, or start the point beside the guest: tailmox restore ${change.guest} ${name} --as NEWID`,
      );
    }
    // An interrupted run may have moved it already.
    if (!there.has(dataset) && tree.has(dataset)) continue;
    if (!there.has(dataset))
      throw refusal(
        `${dataset} is missing on ${node}`,
        `delete its entry: tailmox restore ${change.guest} --list shows it`,
      );
    if (clonesOf(there, dataset).length > 0 || isSaved(there.get(dataset)?.origin ?? "")) {
      throw refusal(
        `the saved data ${dataset} on ${node} is tied to other data there, and cannot move to ${change.node}`,
        `move the guest there first: tailmox migrate ${change.guest} ${node}`,
      );
    }
  }
  for (const [node, there] of [...trees].filter(([one]) => one !== change.node)) {
    for (const { volume, origin } of change.disks) {
      const later = laterThan(tree.get(volume), origin).map(({ guid }) => guid);
      const leaving = there.get(volume)?.snapshots.filter(({ guid }) => later.includes(guid)) ?? [];
      const clone = clonesOf(there, volume, leaving).find((one) => !isSaved(one.name));
      if (clone)
        throw refusal(
          `${clone.name} on ${node} is a clone of a later snapshot`,
          `delete that clone, on ${node}: ${removalOf(clone.name)}`,
        );
    }
  }
}

function laterThan(volume: Dataset | undefined, guid: string) {
  const snapshots = volume?.snapshots ?? [];
  return snapshots.slice(snapshots.findIndex((one) => one.guid === guid) + 1);
}

/** The replica needs a snapshot from before the point that Proxmox accepts as a base. */
function assertHasBase(
  { guest: id, node, disks }: DataSwitch,
  point: Point,
  guest: GuestSetup,
  target: string,
  trees: Points["trees"],
): void {
  const names = snapshotNames(point.saved ? parseGuestConfig(point.text) : guest);
  const hasBase = ({ volume, origin }: DataSwitch["disks"][number]) => {
    const [live, replica] = [trees.get(node)?.get(volume), trees.get(target)?.get(volume)];
    if (!live || !replica) return true;
    const later = laterThan(live, origin);
    return live.snapshots.some(
      (one) =>
        !later.includes(one) &&
        canBeBase(one, names) &&
        replica.snapshots.some(({ name, guid }) => name === one.name && guid === one.guid),
    );
  };
  if (disks.every(hasBase)) return;
  throw refusal(
    `its replica on ${target} has no snapshot from before that point, so replication would fail`,
    `delete that replica, and create it again afterwards: tailmox replicate ${id} ${target} --remove`,
  );
}

/** Nothing is copied, so the usual margin would only refuse an owner whose damaged guest has filled the pool. */
function assertSpace(change: DataSwitch, failovers: readonly FailoverRecord[], tree: Datasets): void {
  const arriving = clonesFor(change, failovers, tree).filter(({ dataset }) => !tree.has(dataset));
  // A thick volume reserves its whole size again, while what it wrote since its last snapshot stays.
  const own = change.disks.map(({ volume, isThick }) => ({
    dataset: volume,
    bytes: SNAPSHOT_BYTES + (isThick ? (tree.get(volume)?.written ?? 0) : 0),
  }));
  const { used = 0, available = 0 } = tree.get(dirname(own[0]?.dataset ?? "")) ?? {};
  assertCapacity(change.node, tree, [...arriving, ...own], Math.min(1e9, 0.01 * (used + available)));
}

function formatReplica(
  { disks }: DataSwitch,
  point: Point,
  target: string,
  trees: Points["trees"],
): string[] {
  const there = trees.get(target);
  if (!there) return [`!! ${target} does not answer, so its replica follows only when it is back.`];
  const bytes = point.saved ? (point.bytes ?? 0) : 0;
  const shortage = disks[0] && bytes > 0 && findShortage(there, [{ dataset: disks[0].volume, bytes }]);
  return shortage ? [`!! ${target} may lack ${size(shortage.missing)} for the replica of this point.`] : [];
}

export function refusal(likely: string, fix: string): UserError {
  return new UserError("E_RESTORE_POINT", "the restore point cannot be used in this way", { likely, fix });
}
