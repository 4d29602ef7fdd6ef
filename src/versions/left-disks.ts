import { dirname } from "node:path/posix";
import type { Cluster } from "../cluster/cluster.ts";
import { diskOf, disksOf, listLeftOut, readRecordedGuests } from "../cluster/guests/left-out.ts";
import { isReplicated, volumesOf } from "../pve/guests/config.ts";
import { datasetIn } from "../pve/guests/storage.ts";
import type { ClusterConfig, PveNode } from "../pve/nodes.ts";
import { jobsOf } from "../pve/replication/jobs.ts";
import { type AdjustmentRecord, editAdjustments, readAdjustments } from "../state/records/adjustments.ts";
import { dueStart, type Failover } from "../state/records/failovers.ts";
import { driver } from "../storage/disks.ts";
import { lookForVolume } from "../storage/look-for-volume.ts";
import { readLeftDatasets } from "../storage/unreplicated.ts";
import { isThin } from "../storage-tools/volume-names.ts";

/*
 * A left disk is one without which a guest was failed over. It waits on the returning node under its own name until the
 * failback attaches it again, so it is not saved like other data that the guest's current node lacks.
 */

export async function protectLeftDisks(config: ClusterConfig, guest: string, node: PveNode): Promise<void> {
  await driver.zfsGuard.leave(node, await readLeftDatasets(config, guest, node.name));
}

/**
 * Throws E_TAKEOVER while the pool of a left disk that Proxmox used to replicate is not imported on the returning node. The
 * disk would escape `protectLeftDisks`, and the resumed job would delete it. The failover's record does not list that pool,
 * because the guest's new node may lack it.
 */
export async function assertLeftPools(config: ClusterConfig, guest: string, node: PveNode): Promise<void> {
  if (!jobsOf(config, guest).some(({ kind }) => kind === "zfs")) return;
  const left = await readLeftDatasets(config, guest, node.name);
  if (left.length === 0) return;
  const pools = (await readAdjustments(config.here))
    .filter((one) => one.guest === guest && one.node === node.name)
    .flatMap(({ original }) =>
      volumesOf({ settings: new Map(Object.entries(original)) }).filter(isReplicated),
    )
    .flatMap(({ volid }) => datasetIn(config.storages, volid) ?? [])
    .flatMap((name) => (left.includes(name) && !isThin(name) ? dirname(name) : []));
  await driver.volumesOf(node, { guest, pools });
}

/** Ends the records of a deleted guest once none of its left disks is on the node under its own name any more. */
export async function forgetSavedDisks(
  cluster: Cluster,
  config: ClusterConfig,
  guest: string,
  node: PveNode,
): Promise<void> {
  const { here } = cluster;
  const isOurs = (one: AdjustmentRecord) => one.guest === guest && one.node === node.name;
  const records = (await readAdjustments(here)).filter(isOurs);
  const left = listLeftOut(records, await readRecordedGuests(config, records));
  if (left.length === 0 || left.some(({ home }) => home !== undefined)) return;
  // A disk that has not been renamed has only its record to say that it is there.
  for (const volid of left.flatMap(({ volumes }) => volumes)) {
    const name = datasetIn(config.storages, volid);
    if (name === undefined) return;
    const isGone = isThin(name)
      ? (await lookForVolume(cluster, node.name, volid)) === "absent"
      : !(await driver.read(node, [name])).has(name);
    if (!isGone) return;
  }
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
