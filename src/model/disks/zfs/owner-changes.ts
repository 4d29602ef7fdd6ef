/**
 * A replica also differs from its guest after the owner has removed a disk or rolled back a snapshot in Proxmox. That is
 * no unreplicated data, provided that the guest's present node has sent the replica itself, and so has had all of it.
 */

import { dirname } from "node:path/posix";
import { readSetup } from "../../../pve/guests/guest.ts";
import { datasetsIn } from "../../../pve/guests/storage.ts";
import { REPLACING, readListedTasks } from "../../../pve/guests/task-lists.ts";
import type { PveNode } from "../../../pve/nodes.ts";
import { findJob, type ReplicaId } from "../../../pve/replication/jobs.ts";
import { commonSnapshot } from "../../../storage/zfs/compare.ts";
import type { Dataset, Snapshot } from "../../../storage/zfs/datasets.ts";
import { isOfJob, jobSnapshot } from "../../../storage/zfs/names.ts";
import type { Cluster } from "../../cluster.ts";
import type { Volume } from "../volume.ts";
import { readVolumes } from "./volumes.ts";

interface OwnerChange {
  readonly replica: Dataset;
  /**
   * The next run deals with the first two. A disk that was moved, reassigned or made a template's counts as removed. It
   * is "replaced" if a new disk has taken its name, at which every run fails.
   */
  readonly kind: "rolled back" | "removed" | "replaced";
  /** The snapshot of the last good run. Nothing explains what was written to the replica after it. */
  readonly sent: Snapshot;
}

const ROLLBACKS = ["qmrollback", "vzrollback"];
const MOVES = ["qmmove", "move_volume"];

/** `replicas` are all the guest's volumes on the target. Throws if the guest's node does not answer. */
export async function readOwnerChanges(
  cluster: Cluster,
  id: ReplicaId,
  replicas: readonly Dataset[],
): Promise<OwnerChange[]> {
  const { guest } = id;
  const config = await cluster.config();
  const job = findJob(config, id);
  if (!job || !config.homes.has(guest)) return [];
  const setup = await readSetup(config, guest);
  const home = await cluster.node(setup.home);
  const lastSync = (await cluster.replication.state(home, job))?.last_sync ?? 0;
  const received = replicas.flatMap((replica) => {
    const sent = replica.snapshots.find(({ name }) => name === jobSnapshot(job.id, lastSync));
    return sent ? { replica, sent } : [];
  });
  if (lastSync === 0 || received.length === 0) return [];

  const pools = [...new Set(received.map(({ replica }) => dirname(replica.name)))];
  const imported = await home.zfs.names(pools);
  const live = await readVolumes(home, { guest, otherPools: pools });
  const tasks = await readListedTasks(home, guest, [...REPLACING, ...ROLLBACKS, ...MOVES]);
  const since = (types: readonly string[]) =>
    tasks.filter(({ type, end = Infinity }) => types.includes(type) && end >= lastSync);
  const hasDone = (types: readonly string[]) =>
    since(types).some(({ end, hasSucceeded }) => hasSucceeded || end === undefined);
  // src/guests/unreplicated/deleted/ keeps the replica of a guest that was restored or deleted.
  if (since(REPLACING).length > 0) return [];
  // Removing a disk is no task. A guest that has none of its former disks may instead have lost its pool.
  const isDeliberate =
    hasDone(MOVES) ||
    replicas.some((replica) => [...live.values()].some((one) => commonSnapshot(one, replica)));
  const named = datasetsIn(config, setup);

  const kindOf = (replica: Dataset): OwnerChange["kind"] | undefined => {
    const disk = live.get(replica.name);
    if (commonSnapshot(replica, disk)) return hasDone(ROLLBACKS) ? "rolled back" : undefined;
    if (!isDeliberate || !imported.includes(dirname(replica.name))) return undefined;
    if (disk) return "replaced";
    return named.includes(replica.name) ? undefined : "removed";
  };
  return received.flatMap((one) => {
    const kind = kindOf(one.replica);
    return kind ? { ...one, kind } : [];
  });
}

export async function hasReplacedDisk(
  cluster: Cluster,
  node: PveNode,
  guest: string,
  replicas: readonly Volume[],
): Promise<boolean> {
  const names = replicas.map(({ name }) => name);
  const datasets = [...(await node.zfs.selected(names)).values()];
  const changes = await readOwnerChanges(cluster, { guest, target: node.name }, datasets);
  // A later run may be one that this node has made of its own changes.
  return changes.some(
    ({ kind, replica, sent }) => kind === "replaced" && replica.snapshots.findLast(isOfJob) === sent,
  );
}
