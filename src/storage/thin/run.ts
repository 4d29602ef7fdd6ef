/**
 * One sync of a guest to one node. A "version" is a set of snapshots of the guest's disks at one instant: a sync or a
 * restore point. The "replica" is a node's newest complete sync. Progress is derived from the volumes, so a run can be
 * killed anywhere:
 *
 * 1. It saves a replica that has data which exists nowhere else (last-replica.ts).
 * 2. It finishes the transfer that an earlier run has begun.
 * 3. It takes a version (take.ts), unless the guest is unchanged (unchanged.ts), and sends it if there is room
 *    (admit.ts).
 * 4. It deletes the older syncs, and gives the target the same restore points as the source (follow.ts).
 *
 * src/services/thin.ts starts src/services/sync.ts for a job that is due, which runs this. layout.ts says how a version
 * is stored, and src/storage-tools/lvm/transfer.ts sends each disk. In a failover or a migration, promote.ts makes the
 * guest's disks from the newest version. A routine sync lists only its guest's volumes (`onlyGuest`).
 */

import type { Cluster } from "../../cluster/cluster.ts";
import { assertNotMoved } from "../../cluster/sites/moved.ts";
import { UserError } from "../../errors.ts";
import { startComparison } from "../../holds/install.ts";
import { readOwner } from "../../pve/files/pve-files.ts";
import { volumeName } from "../../pve/guests/storage.ts";
import type { PveNode } from "../../pve/nodes.ts";
import type { ReplicaId } from "../../pve/replication/jobs.ts";
import { readFailovers, readOpenFailovers } from "../../state/records/failover-file.ts";
import { oldDisksOf } from "../../state/records/failovers.ts";
import { GUEST_COPIES } from "../../state/records/hold-units.ts";
import { isBeingHandedOver } from "../../state/records/migration.ts";
import { isThin } from "../../storage-tools/volume-names.ts";
import { replicatedGuest } from "../replicated-guest.ts";
import { assertWorthTrying, sendSync } from "./admit.ts";
import { dropUnsent, fetchPoints, prunePoints, pruneSyncs, sendPoints } from "./follow.ts";
import { isLinked, liveVolumes } from "./history.ts";
import { findIrreplaceable, saveDiffering, saveReplica } from "./last-replica.ts";
import { isAmong } from "./layout.ts";
import { type Pair, readPair, type Side } from "./pair.ts";
import { readPlacedPair } from "./places.ts";
import { assertCountLeft } from "./refusals.ts";
import { followNames } from "./renamed.ts";
import type { SendOptions } from "./send.ts";
import { lvOf, type StoredVersion } from "./store.ts";
import { noVolume, takeVersion, whyBusy } from "./take.ts";
import { confirmUnchanged } from "./unchanged.ts";

interface SyncOptions extends SendOptions {
  /** No command waits for this run. */
  readonly isScheduled?: boolean;
  /** This is told the reason for "busy". */
  onWait?(reason: string): void;
  /** This is told about a version before it is sent, and says whether to go ahead. */
  mayBegin?(version: StoredVersion): Promise<boolean>;
}

/** A job, or an initial sync, which has no ID. */
type Job = ReplicaId & { readonly id?: string | undefined; readonly limitMbit?: number | undefined };
type Outcome = { readonly timeMs: number } | "busy" | "stopped";

/**
 * Returns the time of the replica's data. Only one sync may run at a time for a guest and a target. Throws
 * E_MEMBER_UNREACHED, E_NODE_MOVED or E_COPY_*.
 */
export async function syncOnce(cluster: Cluster, job: Job, given: SyncOptions = {}): Promise<Outcome> {
  for (;;) {
    const outcome = await syncPass(cluster, job, given);
    if (outcome !== "start over") return outcome;
  }
}

/** A pass starts over after it has changed the volumes that it had listed, or has only finished an older transfer. */
async function syncPass(cluster: Cluster, job: Job, given: SyncOptions): Promise<Outcome | "start over"> {
  const wait = (reason: string) => {
    given.onWait?.(reason);
    return "busy" as const;
  };
  const pair = await readPlacedPair(cluster, job);
  const { guest, source, target } = pair;
  if (source.node.name === target.node.name) return "stopped";
  // The admission of a transfer checks this too, but an unchanged guest has no transfer. Its replica on a node that has
  // moved to another location must not count as current either.
  await assertNotMoved(source.node, target.node);
  const reason = (await whyBusy(source.node, guest)) ?? (await checkTarget(pair));
  if (reason) return wait(reason);
  const volumes = thinVolumes(pair);

  // This sync will delete the older ones on both nodes, so whatever exists only in those is saved first.
  const isSourceSaved = await saveOwnReplica(pair);
  if (!isSourceSaved) return wait(`${guest.home} is saving its former replica`);
  const irreplaceable = await findIrreplaceable(pair);
  if (!irreplaceable) await saveDiffering(pair);
  if (irreplaceable && (await isBeingSetAside(pair)))
    return wait(`${job.target} is saving its former replica`);
  if (irreplaceable) await saveReplica(pair, irreplaceable);

  // Proxmox's migration may have renamed the guest's disks, and the replica has to have the same names.
  if (!irreplaceable && hasArrivedByProxmox(pair)) {
    const hasRenamed = await followNames(target.node, target.store, guest);
    if (hasRenamed) return "start over";
  }
  // The owner may have deleted restore points to make room for this sync, so the target deletes its copies first.
  if (!irreplaceable && target.replica?.takenOn === guest.home) {
    const hasPruned = await prunePoints(pair);
    if (hasPruned) return "start over";
  }

  const options: SendOptions = {
    ...given,
    limitMbit: given.limitMbit ?? job.limitMbit,
    mustStop: async () =>
      (await given.mustStop?.()) || (await readOwner(target.node, guest.id)) !== guest.home,
  };
  // The version to send is that of an interrupted transfer, or else a new one. An unchanged guest needs none.
  const begun = findBegun(source, target, volumes);
  const unchanged =
    begun || irreplaceable
      ? undefined
      : await confirmUnchanged(pair, { volumes, job: job.id, mayBeRunning: given.isScheduled === true });
  for (const { node, store } of unchanged ? [] : [source, target])
    await assertCountLeft(node, store, volumes, given.purpose === "command" ? "command" : "sync");
  if (!unchanged && !given.purpose) await assertWorthTrying(pair, volumes, job.id);
  const version = begun ?? unchanged ?? (await takeFor(pair, job.id));
  if ("reason" in version) return wait(version.reason);
  if (!unchanged) {
    const mayBegin = given.mayBegin ? await given.mayBegin(version) : true;
    if (!mayBegin) return "stopped";
    const hasFetched = await fetchPoints(pair, version, options);
    if (!hasFetched) return "stopped";
    const isSent = await sendSync(pair, version, job.id, options);
    if (!isSent) return "stopped";
  }

  // A transfer can take hours. Nothing is deleted if the guest has moved, or the target has unsaved data by now.
  const after = unchanged ? pair : await readPair(cluster, job, source.store.onlyGuest !== undefined);
  if (after.guest.home !== guest.home || after.target.replica?.id !== version.id) return "stopped";
  const refusal = unchanged ? undefined : await checkTarget(after);
  if (refusal) return "stopped";
  // verify.ts may have found during the transfer that an older sync differs from its source.
  if (!irreplaceable) await saveDiffering(after);
  await prunePoints(after);
  await pruneSyncs(after, version, options);
  // A resumed transfer has brought an old version, so a current one has to follow.
  if (begun) return "start over";
  await sendPoints(after, version, job.id, options);
  return { timeMs: version.timeMs };
}

/**
 * Whether Proxmox may have migrated the guest since the last sync. Disks with a tag of tailmox come from a failover, a
 * restore or a migration of its own, which keep their names.
 */
function hasArrivedByProxmox({ guest, source, target }: Pair): boolean {
  const tags = liveVolumes(guest, source.store.lvs).flatMap((lv) => lv.tags);
  return target.replica?.takenOn !== guest.home && !tags.some((tag) => tag.startsWith("tmx."));
}

/** Throws E_COPY_STORAGE if the guest can no longer be replicated in this way. */
function thinVolumes({ config, guest, source, target: { node } }: Pair): string[] {
  const volumes = replicatedGuest(guest, config, node.name).volumes.map(({ dataset }) => dataset);
  if (!volumes.every(isThin)) throw otherKind({ guest: guest.id, target: node.name });
  // Without its pool, the node would seem to have deleted all of the guest's points.
  const absent = volumes.find((name) => !source.store.volumes.has(name));
  if (absent !== undefined) throw noVolume(guest, guest.home, absent);
  return volumes;
}

export function otherKind({ guest, target }: ReplicaId): UserError {
  return new UserError(
    "E_COPY_STORAGE",
    `the job of guest ${guest} is for another kind of storage than its disks`,
    {
      likely: "its disks have been moved between LVM-thin and ZFS",
      fix: `delete the old replica, and send a new one: tailmox replicate --remove ${guest} ${target}; tailmox replicate ${guest} ${target}`,
    },
  );
}

/**
 * Returns why the target takes no sync now. If it still has a disk on which the guest has run, this also starts its
 * comparison service, which saves that disk.
 */
async function checkTarget({
  cluster,
  guest,
  target: { node, store, versions },
}: Pair): Promise<string | undefined> {
  if ((await readOwner(node, guest.id)) !== guest.home)
    return `${node.name} does not regard ${guest.home} as the guest's node`;
  // The guest has run on these disks of the target. The versions there are needed to find out what it has written.
  const used = store.lvs.filter(
    (lv) =>
      guest.disks.some(({ dataset }) => dataset === lv.name) &&
      versions.some(({ disks }) => disks.some((disk) => isLinked(disk, [lv]))),
  );
  const staying =
    used.length > 0 ? (await readFailovers(cluster.here, guest.id)).flatMap(oldDisksOf).map(volumeName) : [];
  const isLeftOver = used.some((lv) => !staying.includes(lvOf(lv).name));
  if (isLeftOver) await compareLeftOver(cluster, node, guest.id);
  const isUnsaved = isLeftOver || versions.some(({ isHeld }) => isHeld);
  return isUnsaved ? `${node.name} has data of the guest that has not been saved yet` : undefined;
}

/**
 * Starts the target's comparison, unless a migration or a failover is dealing with the disks. An outage would start it
 * anyway, but a killed migration leaves disks on its target without an outage.
 */
async function compareLeftOver({ here }: Cluster, node: PveNode, guest: string): Promise<void> {
  if ((await isBeingHandedOver(here, guest)) || (await readOpenFailovers(here, guest)).length > 0) return;
  await startComparison(node);
}

/**
 * Saves a replica that the guest's own node still has from before the guest moved there, if the guest runs on other
 * data. Returns false if the sync has to wait while that node's comparison saves it.
 */
async function saveOwnReplica(pair: Pair): Promise<boolean> {
  const { guest, source, target } = pair;
  const { replica } = source;
  if (!replica || replica.takenOn === guest.home || isAmong(target.versions, replica)) return true;
  const own = { ...pair, target: source };
  const irreplaceable = await findIrreplaceable(own);
  if (irreplaceable && (await isBeingSetAside(own))) return false;
  if (irreplaceable) await saveReplica(own, irreplaceable);
  return true;
}

/**
 * Whether the target has seen the guest being deleted or replaced, in which case its comparison service saves the
 * replica.
 */
async function isBeingSetAside({ guest, target }: Pair): Promise<boolean> {
  return (await target.node.list(GUEST_COPIES)).some(
    (name) => name.startsWith(`${guest.id}.`) && name.endsWith(".former"),
  );
}

/** The version that waits to be sent to the target, unless it has a disk that is no longer wanted. */
export function findUnsent(
  source: Side,
  target: Side,
  volumes: readonly string[],
): StoredVersion | undefined {
  return source.versions.findLast(
    ({ takenOn, takenFor, serial, disks }) =>
      takenOn === source.node.name &&
      takenFor === target.node.name &&
      serial > (target.replica?.serial ?? 0) &&
      disks.every(
        ({ volume, lv }) => volumes.includes(volume) && lv.origin === source.store.lvNameOf(volume),
      ),
  );
}

function findBegun(source: Side, target: Side, volumes: readonly string[]): StoredVersion | undefined {
  const unsent = findUnsent(source, target, volumes);
  return unsent && isAmong(target.unfinished, unsent) ? unsent : undefined;
}

/** Takes a new version, and then deletes the earlier versions that have never reached the target. */
export async function takeFor(pair: Pair, job: string | undefined): ReturnType<typeof takeVersion> {
  const { cluster, guest, target } = pair;
  const version = await takeVersion(cluster, guest, thinVolumes(pair), {
    target: target.node,
    known: target.versions,
    job,
  });
  if (!("reason" in version)) await dropUnsent(pair);
  return version;
}
