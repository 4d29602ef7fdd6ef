import type { Cluster } from "../../model/cluster.ts";
import { lookForVolume } from "../../model/disks/look-for-volume.ts";
import { isPin } from "../../model/disks/zfs/barriers.ts";
import { isOfJob } from "../../model/disks/zfs/compare.ts";
import { diskOf, disksOf, leftOutOn, listLeftOut, readRecordedGuests } from "../../model/guests/left-out.ts";
import { type AdjustmentRecord, editAdjustments, readAdjustments } from "../../model/records/adjustments.ts";
import { dueStart, type Failover } from "../../model/records/failovers.ts";
import { allVolumesOf, type GuestConfig } from "../../pve/guests/config.ts";
import { readSetup } from "../../pve/guests/guest.ts";
import { datasetIn } from "../../pve/guests/storage.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import type { Datasets, Snapshot } from "../../storage/zfs/datasets.ts";
import { isOfRestore } from "../../storage/zfs/names.ts";

/*
 * A left disk is one without which a guest was failed over. It waits on the returning node under its own name until the
 * failback attaches it again, so it is not saved like other data that the guest's current node lacks.
 */

/** The volumes that a guest left on a node. A deleted guest has none, so its disks are saved like any others. */
export async function readLeftVolumes(
  config: ClusterConfig,
  guest: string,
  node: string,
): Promise<readonly string[]> {
  const records = await readAdjustments(config.here);
  if (!config.homes.has(guest) || !records.some((one) => one.guest === guest)) return [];
  return leftOutOn(records, await readSetup(config, guest), node)?.volumes ?? [];
}

async function readLeftDatasets(config: ClusterConfig, guest: string, node: string): Promise<string[]> {
  return datasetsOf(config, await readLeftVolumes(config, guest, node));
}

function datasetsOf({ storages }: ClusterConfig, volids: readonly string[]): string[] {
  return volids.flatMap((volid) => datasetIn(storages, volid) ?? []);
}

/**
 * Leaves no snapshot on the left disks that a job would recognise (docs/facts/zfs.md#a-lost-host). Their content stays as
 * it is. Unlike a hold, this needs no record and no release, so it outlasts `--keep-settings` and tailmox itself.
 *
 * - A job deletes a volume that has one of its snapshots and is not in the guest's configuration, so those are deleted.
 * - Once an old replica of the disk is attached on another node, a job would roll the disk back to a snapshot of the
 *   guest that both have. Those are renamed until the failback.
 */
export async function protectLeftDisks(config: ClusterConfig, guest: string, node: PveNode): Promise<void> {
  const names = await readLeftDatasets(config, guest, node.name);
  for (const { name, snapshots } of (await node.zfs.selected(names)).values()) {
    if (!names.includes(name)) continue;
    const ofJobs = snapshots.filter((one) => isOfJob(one) && !one.isHeld);
    await node.zfs.destroySnapshots(
      name,
      ofJobs.map((one) => one.name),
    );
    // No snapshot of a guest can have a colon in its name. The GUID tells apart two that had the same name.
    for (const one of snapshots.filter(mayBeOfGuest))
      await node.zfs.rename(`${name}@${one.name}`, `${name}@${RENAMED}${one.guid}:${one.name}`);
  }
}

const RENAMED = "tailmox-left-";

/** The name decides, because the configuration may get a snapshot with that name at any time. */
function mayBeOfGuest(snapshot: Snapshot): boolean {
  return isOfRestore(snapshot) || (/^[a-z][\w-]*$/i.test(snapshot.name) && !isPin(snapshot));
}

/** Gives the snapshots their names back on the disks that a guest on this node has again. It can be repeated. */
export async function restoreSnapshotNames(
  config: ClusterConfig,
  guest: GuestConfig,
  node: PveNode,
): Promise<void> {
  const names = datasetsOf(
    config,
    allVolumesOf(guest).map(({ volid }) => volid),
  );
  for (const { name, snapshots } of (await node.zfs.datasets(names)).values()) {
    if (!names.includes(name)) continue;
    const taken = new Set(snapshots.map((one) => one.name));
    for (const one of snapshots.toReversed()) {
      const original = one.name.startsWith(RENAMED) ? one.name.split(":")[1] : undefined;
      if (original === undefined || taken.has(original)) continue;
      await node.zfs.rename(`${name}@${one.name}`, `${name}@${original}`);
      taken.add(original);
    }
  }
}

/** A left disk that still has a job's snapshot stays among the volumes, because saving it is then its only protection. */
export async function withoutLeftDisks(
  config: ClusterConfig,
  guest: string,
  node: string,
  volumes: Datasets,
): Promise<Datasets> {
  const names = await readLeftDatasets(config, guest, node);
  return new Map(
    [...volumes].filter(([name, { snapshots }]) => !names.includes(name) || snapshots.some(isOfJob)),
  );
}

/** Ends the records of a deleted guest once none of its left disks is on the node under its own name any more. */
export async function forgetSavedDisks(
  { here }: Cluster,
  config: ClusterConfig,
  guest: string,
  node: PveNode,
): Promise<void> {
  const isOurs = (one: AdjustmentRecord) => one.guest === guest && one.node === node.name;
  const records = (await readAdjustments(here)).filter(isOurs);
  const left = listLeftOut(records, await readRecordedGuests(config, records));
  if (left.length === 0 || left.some(({ home }) => home !== undefined)) return;
  // A disk that is not on ZFS has not been renamed, and only its record says that it is there.
  const names = left.flatMap(({ volumes }) => volumes).map((volid) => datasetIn(config.storages, volid));
  const found = await node.zfs.datasets(names.filter((name) => name !== undefined));
  if (names.some((name) => name === undefined || found.has(name))) return;
  await editAdjustments(here, `end the adjustments of guest ${guest}`, (all) =>
    all.filter((one) => !isOurs(one)),
  );
}

/**
 * HA moves a guest's configuration without its unreplicated disks, so a later failover may have recorded such a disk on a
 * node that never had it. Once that node is back or removed, this moves the disk to the record of the earlier node.
 */
export async function locateLeftDisks(
  cluster: Cluster,
  { members }: ClusterConfig,
  failover: Failover,
): Promise<void> {
  const { guest, fromNode } = failover;
  // The start applies the adjustments of the newest record.
  if (dueStart(failover)) return;
  const records = (await readAdjustments(cluster.here)).filter((one) => one.guest === guest);
  const from = records.findLast(({ node }) => node === fromNode);
  if (!from) return;
  for (const volid of disksOf([from])) {
    const earlier = records
      .slice(0, records.indexOf(from))
      .filter(
        ({ node, original }) =>
          node !== fromNode &&
          Object.entries(original).some(([key, value]) => diskOf({ key, value }) === volid),
      );
    if (earlier.length === 0) continue;
    if (members.has(fromNode) && (await lookForVolume(cluster, fromNode, volid)) !== "absent") continue;
    const found = await Promise.all(earlier.map(({ node }) => lookForVolume(cluster, node, volid)));
    const to = earlier[found.lastIndexOf("present")] ?? earlier[found.indexOf("unknown")];
    if (!to || disksOf([to]).includes(volid)) continue;
    await editAdjustments(cluster.here, `record that ${volid} is on ${to.node}`, (all) =>
      withDiskMoved(all, volid, from, to),
    );
  }
}

function withDiskMoved(
  records: readonly AdjustmentRecord[],
  volid: string,
  ...ends: [from: AdjustmentRecord, to: AdjustmentRecord]
): AdjustmentRecord[] {
  const [from, to] = ends.map(({ guest, node, atMs }) =>
    records.find((one) => one.guest === guest && one.node === node && one.atMs === atMs),
  );
  if (!from || !to) return [...records];
  const moved = from.adjustments.filter(({ key, was }) => diskOf({ key, value: was }) === volid);
  return records.map((record) => ({
    ...record,
    adjustments: [
      ...record.adjustments.filter((one) => !moved.includes(one)),
      ...(record === to ? moved : []),
    ],
  }));
}
