import type { Cluster } from "../../cluster/cluster.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { configPath, type GuestSetup, readSetup, setupOf } from "../../pve/guests/guest.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import type { ReplicaId } from "../../pve/replication/jobs.ts";
import { isCloudInitName, isThin } from "../../storage-tools/volume-names.ts";
import { replicatedVolumes } from "../names.ts";
import { replicaIn, unfinishedIn, versionsIn } from "./layout.ts";
import { readStore, type Store, type StoredVersion } from "./store.ts";
import type { GuestWithText } from "./take.ts";

/** What a guest's node and the node of one of its replicas have of it. */
export interface Pair {
  readonly cluster: Cluster;
  readonly config: ClusterConfig;
  readonly guest: GuestWithText;
  readonly source: Side;
  readonly target: Side;
}

export interface Side {
  readonly node: PveNode;
  readonly store: Store;
  readonly versions: readonly StoredVersion[];
  readonly unfinished: readonly StoredVersion[];
  /** Its newest complete sync. */
  readonly replica: StoredVersion | undefined;
}

/** With `isNarrow`, its stores have only the guest's own volumes. */
export async function readPair(cluster: Cluster, id: ReplicaId, isNarrow = false): Promise<Pair> {
  const config = await cluster.config();
  const setup = await readSetup(config, id.guest);
  const text = (await readPveFile(cluster.here, configPath(setup, setup.home))) ?? "";
  const side = async (name: string) => readSide(await cluster.node(name), id.guest, isNarrow);
  const [source, target] = await Promise.all([side(setup.home), side(id.target)]);
  return { cluster, config, guest: { ...setupOf(setup, text, config.storages), text }, source, target };
}

/**
 * Lists only the guest's own volumes if the target has a replica of each disk. A new disk needs the whole listing, to
 * estimate its size, choose its pool and find its template.
 */
export async function readSyncPair(cluster: Cluster, id: ReplicaId): Promise<Pair> {
  const pair = await readPair(cluster, id, true);
  const there = pair.target.replica?.disks.map(({ volume }) => volume) ?? [];
  const isRoutine = there.length > 0 && replicatedVolumes(pair.guest).every((name) => there.includes(name));
  return isRoutine ? pair : readPair(cluster, id);
}

export async function readSide(node: PveNode, guest: string, isNarrow = false): Promise<Side> {
  return sideOf(node, await readStore(node, isNarrow ? guest : undefined), guest);
}

export function sideOf(node: PveNode, store: Store, guest: string): Side {
  const { lvs } = store;
  return {
    node,
    store,
    versions: versionsIn(lvs, guest),
    unfinished: unfinishedIn(lvs, guest),
    replica: replicaIn(lvs, guest),
  };
}

/**
 * Whether the node has all of the guest's thin disks. If it has lost its pool, or the guest was moved without its
 * disks, the guest's versions may be all that is left.
 */
export function hasDisksIn({ volumes }: Store, { disks }: GuestSetup): boolean {
  return disks.every(
    ({ dataset = "" }) => !isThin(dataset) || isCloudInitName(dataset) || volumes.has(dataset),
  );
}
