/** vzdump leaves out a container's mount point unless it has `backup=1`. This finds those that `setup` offers to include. */

import type { Cluster } from "../cluster/cluster.ts";
import { type ClusterFacts, readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { backingOf, isAtSiteOf } from "../cluster/storages/locate.ts";
import { obstacleOf } from "../errors.ts";
import type { Note } from "../host/plan.ts";
import { covers } from "../placement/backup-gaps.ts";
import { sourcesOf } from "../placement/directories.ts";
import { isLeftOutByChoice } from "../placement/left-out.ts";
import { readBackupJobs } from "../pve/guests/backup-jobs.ts";
import { chooseTarget, readSpace, savedDisks } from "../pve/guests/backup-target.ts";
import { type GuestVolume, isSet, nextSettings, sizeOf, volumesOf } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { ownerOfVolume, storageOf } from "../pve/guests/storage.ts";
import { readQueue } from "../replication/queue.ts";
import { COPIES_STORAGE } from "../state/records/backup-copies.ts";
import { readDataBytes } from "../storage/archives/space.ts";
import { measure, type Sized, spaceOn } from "./preview.ts";
import type { PlannedBackup } from "./promises.ts";

export interface MountPoint {
  readonly guest: GuestSetup;
  readonly volume: GuestVolume;
}

/**
 * A backup that is too large is skipped as a whole, and a failover restores only the guests for which it has room. So a
 * mount point counts only if all backups are known to fit with it, and the smallest goes first. `syncs` are the
 * initial syncs that are only planned so far.
 */
export async function findMountPoints(
  cluster: Cluster,
  planned: readonly PlannedBackup[],
  syncs: readonly Note[] = [],
): Promise<MountPoint[]> {
  const [facts, jobs] = await Promise.all([readClusterFacts(cluster.here), readBackupJobs(cluster.here)]);
  // The option would also enlarge the archives of the owner's jobs, and tailmox does not know their room.
  const owners = jobs.filter(({ options }) => options.get("storage") !== COPIES_STORAGE);
  const wanted = planned
    .filter(
      ({ guest, plan }) =>
        plan.step === "back-up" && !owners.some((job) => covers(facts, job, guest.id, guest.home)),
    )
    .flatMap(({ guest }) => unprotectedOf(facts, guest).map((volume) => ({ guest, volume })))
    .sort((a, b) => sizeOf(a.volume) - sizeOf(b.volume));
  if (wanted.length === 0) return [];
  const measured = await measure(cluster, planned);
  if (measured.unknown.length > 0) return [];
  let { sized } = measured;
  const fitting: MountPoint[] = [];
  for (const point of wanted) {
    // What cannot be measured stays out, and the plan names it.
    await obstacleOf(async () => {
      const larger = await sizedIfFitting(cluster, sized, point, syncs);
      if (!larger) return;
      sized = larger;
      fitting.push(point);
    });
  }
  return fitting;
}

/** The guest's own volumes that would be lost with its site, and about which the owner has not decided. */
function unprotectedOf(facts: ClusterFacts, guest: GuestSetup): GuestVolume[] {
  // Proxmox itself refuses to change a mount point of such a container.
  if (isSet(guest, "protection")) return [];
  const mirrored = sourcesOf(facts, guest.home, guest.settings).map(({ id }) => id);
  return volumesOf(guest).filter((volume) => {
    const { slot, role, volid, storageId, options } = volume;
    if (role !== "mount" || slot === "rootfs" || storageId === undefined || mirrored.includes(volid))
      return false;
    const storage = storageOf(facts.storages, volid);
    const machines = storage ? backingOf(facts, storage, guest.home).machines : [];
    const isOffsite =
      machines.length > 0 && machines.every((one) => isAtSiteOf(facts, one, guest.home) === false);
    const isDecided = options.has("backup") || isLeftOutByChoice(facts, guest, volid);
    const isPending = nextSettings(guest).get(slot) !== guest.settings.get(slot);
    return !isOffsite && !isDecided && !isPending && ownerOfVolume(volid) === guest.id && sizeOf(volume) > 0;
  });
}

/** The guest as it is once those of the mount points that are its own are in its backup. */
export function withMountPoints(guest: GuestSetup, points: readonly MountPoint[]): GuestSetup {
  const changes = points
    .filter((one) => one.guest.id === guest.id)
    .map(({ volume: { slot } }) => [slot, `${guest.settings.get(slot)},backup=1`] as const);
  return { ...guest, settings: new Map([...guest.settings, ...changes]) };
}

/** Returns the backups with that mount point, or undefined if one of the two nodes lacks the room. */
async function sizedIfFitting(
  cluster: Cluster,
  before: readonly Sized[],
  point: MountPoint,
  syncs: readonly Note[],
) {
  const own = before.find(({ guest }) => guest.id === point.guest.id);
  if (!own) return undefined;
  const { from, to } = own.copy;
  const [home, target, { storages }] = await Promise.all([
    cluster.node(from),
    cluster.node(to),
    cluster.config(),
  ]);
  const guest = withMountPoints(own.guest, [point]);
  const bytes = await readDataBytes(home, storages, guest);
  // The mount point may have no snapshots, and this mode takes the most room.
  const plan = { step: "back-up", mode: "suspend" } as const;
  const sized = before.map((one) => (one === own ? { ...own, guest, plan, bytes } : one));
  for (const node of [from, to]) if (!(await spaceOn(cluster, node, sized)).fits) return undefined;

  const restore = chooseTarget(guest, { config: guest, bytes }, to, await readSpace(target));
  if ("why" in restore) return undefined;
  const received = sized.filter(({ copy }) => copy.to === to);
  // The archives and the replicas that are on their way may be in the same pool as the restored disks.
  const needs = [
    ...received.flatMap((one) => [one.bytes, ...savedDisks(one.guest).map(sizeOf)]),
    ...syncs.flatMap(({ target, bytes = [] }) => (target === to ? bytes : [])),
    ...(await readQueue(home)).flatMap((one) => (one.target === to && !one.cancelled ? one.leftBytes : [])),
  ];
  return needs.reduce((sum, one) => sum + one, 0) <= restore.freeBytes ? sized : undefined;
}
