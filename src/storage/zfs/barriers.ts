/**
 * Proxmox's job rolls its target back without asking, and deletes what it takes for stale. This keeps it from doing so
 * (docs/dev/facts/zfs.md#a-lost-host). `isBarrier` defines the snapshots with which it does that.
 */

import { clock } from "../../host/clock.ts";
import type { PveNode } from "../../pve/nodes.ts";
import type { FailoverRecord } from "../../state/records/failovers.ts";
import { changeStorage } from "../../storage-tools/command.ts";
import { withoutThin } from "../../storage-tools/volume-names.ts";
import { writtenSince } from "../../storage-tools/zfs/compare.ts";
import type { Dataset, Snapshot } from "../../storage-tools/zfs/datasets.ts";
import {
  BARRIER_PREFIX,
  isBarrier,
  isOfJob,
  isOfRestore,
  LEFT_PREFIX,
} from "../../storage-tools/zfs/names.ts";
import type { Scope } from "../volume.ts";
import FLUSH_VOLUMES from "./flush-volumes.sh" with { type: "text" };
import { readVolumes } from "./volumes.ts";

/**
 * Keeps any sync from overwriting what has been written so far. "quick" may miss the last writes. "once" is for a guest
 * that keeps running, and leaves it at the protection that is there. A volume without any snapshot cannot be rolled back,
 * and needs no barrier.
 */
export async function addBarriers(node: PveNode, scopes: readonly Scope[], how?: "quick" | "once") {
  const exposed = async (read: typeof readVolumes) =>
    [...(await read(node, ...scopes)).values()].filter(({ snapshots }) => snapshots.length > 0);
  // One hold is enough to make a job fail.
  if (how === "once" && (await exposed(readVolumes)).every(({ isProtected }) => isProtected)) return;
  const volumes = (await exposed(how === "quick" ? readVolumes : readFlushed)).filter(
    (one) => !isBehindBarrier(one),
  );
  await node.zfs.snapshotAndHold(volumes.map(({ name }) => `${name}@${BARRIER_PREFIX}${clock.now()}`));
}

/** Like `readVolumes`, but the sizes include every write that was acknowledged. */
export async function readFlushed(node: PveNode, ...scopes: readonly Scope[]) {
  const volumes = await readVolumes(node, ...scopes);
  const names = [...volumes.values()].filter(({ snapshots }) => snapshots.length > 0).map(({ name }) => name);
  if (names.length === 0) return volumes;
  await changeStorage(node, ["sh", "-c", FLUSH_VOLUMES, "tailmox", ...names]);
  return readVolumes(node, ...scopes);
}

/** Whether a barrier protects everything that has been written to the volume. */
export function isBehindBarrier(volume: Dataset): boolean {
  const newest = volume.snapshots.findLast(isBarrier);
  return newest?.isHeld === true && writtenSince(volume, newest) === 0;
}

/** The snapshot is marked for destruction first, so that it disappears together with its hold. */
export async function deleteBarriers(node: PveNode, scope: Scope): Promise<void> {
  for (const { name, snapshots } of (await readVolumes(node, scope)).values()) {
    for (const snapshot of snapshots.filter(isBarrier)) {
      await node.zfs.destroySnapshots(name, [snapshot.name]);
      await node.zfs.releaseHeld(name, [snapshot]);
    }
  }
}

/**
 * A job fails at a replica that has a clone, unless its source also has the clone's origin snapshot. While data is saved,
 * every node that may get the guest therefore holds that snapshot. A third node gets it only with a later run, and so
 * without the hold, which has to be added before that node's own jobs can delete the snapshot.
 */
export async function holdOrigins(
  node: PveNode,
  records: readonly FailoverRecord[],
  to: "hold" | "release" = "hold",
): Promise<void> {
  const based = records.filter(({ savedDisks }) => savedDisks.some(({ origin }) => origin));
  const origins = based.flatMap(({ savedDisks }) => savedDisks.map(({ origin }) => origin));
  for (const { name, snapshots } of (await readVolumes(node, ...based)).values()) {
    for (const { name: snapshot, guid, isHeld } of snapshots)
      if (origins.includes(guid) && isHeld === (to === "release"))
        await node.zfs[to]([`${name}@${snapshot}`]);
  }
}

/**
 * Leaves no snapshot on the left disks that a job would recognise. Their content stays as
 * it is. Unlike a hold, this needs no record and no release, so it outlasts `--keep-settings` and tailmox itself.
 *
 * - A job deletes a volume that has one of its snapshots and is not in the guest's configuration, so those are deleted.
 * - Once an old replica of the disk is attached on another node, a job would roll the disk back to a snapshot of the
 *   guest that both have. Those are renamed until the failback.
 */
export async function hideSnapshots(node: PveNode, names: readonly string[]): Promise<void> {
  for (const { name, snapshots } of (await node.zfs.selected(withoutThin(names))).values()) {
    const ofJobs = snapshots.filter((one) => isOfJob(one) && !one.isHeld);
    await node.zfs.destroySnapshots(
      name,
      ofJobs.map((one) => one.name),
    );
    // No snapshot of a guest can have a colon in its name. The GUID tells apart two that had the same name.
    for (const one of snapshots.filter(mayBeOfGuest))
      await node.zfs.rename(`${name}@${one.name}`, `${name}@${LEFT_PREFIX}${one.guid}:${one.name}`);
  }
}

/** The name decides, because the configuration may get a snapshot with that name at any time. */
function mayBeOfGuest(snapshot: Snapshot): boolean {
  return isOfRestore(snapshot) || (/^[a-z][\w-]*$/i.test(snapshot.name) && !isBarrier(snapshot));
}

/** Gives the snapshots their names back on the disks that a guest on this node has again. It can be repeated. */
export async function restoreSnapshotNames(node: PveNode, names: readonly string[]): Promise<void> {
  for (const { name, snapshots } of (await node.zfs.selected(withoutThin(names))).values()) {
    const taken = new Set(snapshots.map((one) => one.name));
    for (const one of snapshots.toReversed()) {
      const original = one.name.startsWith(LEFT_PREFIX) ? one.name.split(":")[1] : undefined;
      if (original === undefined || taken.has(original)) continue;
      await node.zfs.rename(`${name}@${one.name}`, `${name}@${original}`);
      taken.add(original);
    }
  }
}
