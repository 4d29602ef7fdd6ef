/**
 * Decides where a guest can run without its own node. `rankNodes` is the one rule for whether a node has a guest's
 * disks, and whose replica is the newest. `placeGuests` adds what is needed to start the guest now, for `failover`.
 * `remove` starts nothing, and uses the ranking alone (stranded.ts).
 */

import { size } from "../../format.ts";
import type { Reader } from "../../host/host.ts";
import type { ClusterConfig } from "../nodes.ts";
import { jobsOf } from "../replication/jobs.ts";
import { type Datasets, readDatasets } from "../zfs/datasets.ts";
import { lastSyncMs } from "../zfs/names.ts";
import { isoImagesOf, isSet, networkCardsOf } from "./config.ts";
import { byBootOrder, type GuestSetup } from "./guest.ts";
import { isAvailableOn, listVolumes } from "./storage.ts";

/** The volumes that a node has of the guests that it was asked about. */
export interface Inventory {
  readonly name: string;
  readonly datasets: Datasets;
  /** The ids of disks on shared storages, and of ISO images. */
  readonly volumes: ReadonlySet<string>;
}

/** The same with what else a guest needs in order to start there. */
export interface Capacity extends Inventory {
  readonly freeBytes: number;
  readonly interfaces: readonly string[];
}

/** A storage that the node cannot list counts as one without the volumes, so no guest is started on it. */
export async function readCapacity(host: Reader, guests: readonly GuestSetup[]): Promise<Capacity> {
  const disks = guests.flatMap((guest) => guest.disks);
  const storageIds = new Set([
    ...disks.flatMap(({ isShared, storage }) => (isShared && storage?.id) || []),
    ...guests.flatMap(isoImagesOf).flatMap(({ storageId }) => storageId ?? []),
  ]);
  const [memory = "", arc = "", interfaces, datasets, listed] = await Promise.all([
    host.text("/proc/meminfo"),
    host.text("/proc/spl/kstat/zfs/arcstats"),
    host.list("/sys/class/net"),
    readDatasets(
      host,
      disks.flatMap(({ dataset }) => dataset ?? []),
    ),
    Promise.all([...storageIds].map((id) => listVolumes(host, host.name, id))),
  ]);
  const volumes = new Set(listed.flatMap((some) => (typeof some === "string" ? [] : [...some])));
  return { name: host.name, freeBytes: freeMemory(memory, arc), interfaces, datasets, volumes };
}

/** Linux counts ZFS's cache as used, although it shrinks to `c_min` when guests need the memory. */
export function freeMemory(meminfo: string, arcstats: string): number {
  const arc = (name: string) => Number(new RegExp(`^${name} +\\d +(\\d+)`, "m").exec(arcstats)?.[1] ?? 0);
  return (
    Number(/^MemAvailable: +(\d+)/m.exec(meminfo)?.[1] ?? 0) * 1024 + Math.max(0, arc("size") - arc("c_min"))
  );
}

/** The nodes on which a job keeps a replica of the guest. A job that is being removed keeps none. */
export function replicaNodes({ jobs }: Pick<ClusterConfig, "jobs">, { id, home }: GuestSetup): string[] {
  return jobsOf({ jobs, homes: new Map([[id, home]]) }, id).flatMap((job) =>
    job.isBeingRemoved ? [] : job.target,
  );
}

/** What one node has of a guest's disks. */
interface Candidate<T> {
  readonly node: T;
  /** The ids of the disks that it does not have. */
  readonly missing: readonly string[];
  /** The last sync of the replica that is furthest behind. It is undefined if no disk there is a replica. */
  readonly syncedMs: number | undefined;
  /** Its replicas are from different replication runs. */
  readonly isMixed: boolean;
}

/**
 * Returns the best node first: the one that lacks the fewest disks, and then the one with the newest replica, because
 * replication continues from the guest's new node and overwrites all other replicas. Equal nodes keep their order.
 *
 * A shared disk counts if the node sees it. A dataset counts if a job replicates to the node and one of its runs has
 * arrived: without a job it may be a leftover with the same name, and without a run it is half of an initial sync.
 */
export function rankNodes<T extends Inventory>(
  cluster: Pick<ClusterConfig, "jobs">,
  guest: GuestSetup,
  nodes: readonly T[],
): Candidate<T>[] {
  const targets = replicaNodes(cluster, guest);
  const candidates = nodes.map((node) => {
    const times: number[] = [];
    const missing: string[] = [];
    for (const { volid, storage, isShared, dataset = "" } of guest.disks) {
      const ms = targets.includes(node.name) ? lastSyncMs(node.datasets.get(dataset)) : 0;
      const isThere = isShared ? node.volumes.has(volid) : ms > 0;
      if (!storage || !isAvailableOn(storage, node.name) || !isThere) missing.push(volid);
      else if (!isShared) times.push(ms);
    }
    const syncedMs = times.length > 0 ? Math.min(...times) : undefined;
    return { node, missing, syncedMs, isMixed: new Set(times).size > 1 };
  });
  return candidates.sort(
    (a, b) => a.missing.length - b.missing.length || (b.syncedMs ?? 0) - (a.syncedMs ?? 0),
  );
}

/** The drives whose ISO image the node does not have. A VM does not start until they are emptied. */
export function missingCds(guest: GuestSetup, { volumes }: Inventory): string[] {
  return isoImagesOf(guest).flatMap(({ slot, volid }) => (volumes.has(volid) ? [] : slot));
}

/** Why a guest cannot run on a node, apart from its disks. */
export function obstacle(guest: GuestSetup, node: Capacity, overcommit = false): string | undefined {
  const card = networkCardsOf(guest).find(({ bridge }) => bridge && !node.interfaces.includes(bridge));
  if (card) return `${node.name} has no bridge ${card.bridge}`;
  for (const [key, value] of guest.settings) {
    // On another node, the same address may belong to that node's network card or disk controller.
    if (/^(?:hostpci|usb|dev)\d+$/.test(key) && !/mapping=|spice/.test(value))
      return `${key} is a local device of ${guest.home}`;
  }
  if (overcommit || guest.memoryBytes <= node.freeBytes) return undefined;
  return (
    `it needs ${size(guest.memoryBytes)} of memory, ` +
    `but ${node.name} has only ${size(Math.max(0, node.freeBytes))} free (override with --accept-risk memory)`
  );
}

export interface Placed {
  readonly guest: GuestSetup;
  /** The node on which it starts. */
  readonly node: string;
  /** The last sync of the replica that is furthest behind, or undefined if the guest needs no replica. */
  readonly copiedMs: number | undefined;
  /** What the user must know before agreeing. */
  readonly remarks: readonly string[];
}

/** A guest that stays where it is. */
export interface Left {
  readonly guest: GuestSetup;
  readonly why: string;
}

/**
 * Gives each guest the best node that can start it; among equals, the one with the most free memory. The guests that
 * start at boot choose first, in their boot order.
 */
export function placeGuests(
  cluster: Pick<ClusterConfig, "jobs">,
  guests: readonly GuestSetup[],
  capacities: readonly Capacity[],
  overcommit: boolean,
): { readonly placed: Placed[]; readonly left: Left[] } {
  const nodes = capacities.map((node) => ({ ...node }));
  const placed: Placed[] = [];
  const left: Left[] = [];
  const first = (guest: GuestSetup) => Number(isSet(guest, "onboot"));
  for (const guest of guests.toSorted((a, b) => first(b) - first(a) || byBootOrder(a, b))) {
    const byFreeMemory = nodes.toSorted((a, b) => b.freeBytes - a.freeBytes);
    const candidates = rankNodes(cluster, guest, byFreeMemory);
    const whyNot = ({ node, missing }: Candidate<Capacity>) =>
      missing.length > 0
        ? `no reachable node has a replica of ${missing.join(", ")}`
        : obstacle(guest, node, overcommit);
    const [best] = candidates;
    const chosen = candidates.find((candidate) => whyNot(candidate) === undefined);
    if (!best || !chosen) {
      left.push({ guest, why: (best && whyNot(best)) ?? "no other node is reachable" });
      continue;
    }
    const { node, syncedMs, isMixed } = chosen;
    const unreachable = replicaNodes(cluster, guest).filter(
      (name) => !nodes.some((one) => one.name === name),
    );
    const remarks = [
      ...(best.syncedMs === syncedMs ? [] : [`${best.node.name} has a newer replica, but ${whyNot(best)}`]),
      ...unreachable.map((name) => `${name} may have a newer replica, but is unreachable`),
      ...(isMixed
        ? ["its last replication run was interrupted, so its disks are from different points in time"]
        : []),
      ...missingCds(guest, node).map(
        (slot) => `the CD in ${slot} will be ejected, because ${node.name} does not have the ISO image`,
      ),
    ];
    node.freeBytes -= guest.memoryBytes;
    placed.push({ guest, node: node.name, copiedMs: syncedMs, remarks });
  }
  return { placed: placed.sort((a, b) => byBootOrder(a.guest, b.guest)), left };
}
