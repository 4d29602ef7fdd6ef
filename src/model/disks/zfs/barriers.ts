/**
 * A pin is a snapshot with tailmox's hold. No replication run can roll a volume back past it, so it protects whatever
 * was written before it (docs/facts/zfs.md#a-lost-host).
 */

import { basename, dirname } from "node:path/posix";
import { UserError } from "../../../errors.ts";
import { clock } from "../../../host/clock.ts";
import type { Change } from "../../../host/gate.ts";
import type { Host } from "../../../host/host.ts";
import type { RunResult } from "../../../host/run.ts";
import STOP_STRAY from "../../../pve/guests/stop-instance.sh" with { type: "text" };
import type { PveNode } from "../../../pve/nodes.ts";
import { changeStorage, storageFailure } from "../../../storage/command.ts";
import { writtenSince } from "../../../storage/zfs/compare.ts";
import type { Dataset, Datasets, Snapshot } from "../../../storage/zfs/datasets.ts";
import { isPin, PIN } from "../../../storage/zfs/pin-names.ts";
import { type FailoverRecord, nameOf } from "../../records/failovers.ts";
import FLUSH_VOLUMES from "./flush-volumes.sh" with { type: "text" };

/** Stops a guest that Proxmox cannot stop, and returns whether it was running. For the owner's guests, see instances.ts. */
export async function stopStray(node: Host, guest: string): Promise<boolean> {
  const hadEffect = ({ stdout }: RunResult) => stdout.includes("stopped");
  const action = { verb: "stop", object: `guest ${guest}` } as const;
  return hadEffect(
    await runStopStray(node, { what: `stop guest ${guest} if it runs`, action, hadEffect }, guest),
  );
}

/** The state of a guest on a node that may lack its configuration. It is a change, because it takes a lock for a moment. */
export async function readStray(node: Host, guest: string): Promise<"running" | "starting" | "off"> {
  const state = (
    await runStopStray(node, { what: `check whether guest ${guest} runs` }, guest, "spare")
  ).stdout.trim();
  return state === "running" || state === "starting" ? state : "off";
}

async function runStopStray(
  node: Host,
  change: Omit<Change<RunResult>, "undo">,
  guest: string,
  ...mode: [] | ["spare"]
) {
  const result = await node.change({ ...change, undo: "nothing" }, (writer) =>
    writer.run(["sh", "-c", STOP_STRAY, "tailmox", guest, ...mode], { timeoutMs: 120_000 }),
  );
  if (result.exitCode !== 0) throw storageFailure(node.name, ["stopping", guest], result);
  return result;
}

/**
 * Where to look for one guest's volumes. `pools` must be imported, and `otherPools` are searched if the node has them.
 */
export type Scope = Pick<FailoverRecord, "guest" | "pools" | "otherPools">;

/** How the name of a guest's volume begins. A guest may be converted to a template while it has a pin. */
export const VOLUME = "(?:vm|subvol|base|basevol)";

/**
 * Finds the volumes by name, because the guest's configuration may no longer list them all. Throws E_TAKEOVER if a pool
 * is missing.
 */
export function readVolumes(node: PveNode, scope: Scope): Promise<Datasets> {
  return readNamed(node, scope, new RegExp(`^${VOLUME}-${scope.guest}-`));
}

export function readSaved(
  node: PveNode,
  failover: Scope & Pick<FailoverRecord, "takenMs">,
): Promise<Datasets> {
  return readNamed(node, failover, new RegExp(`^kept-${nameOf(failover)}-`));
}

async function readNamed(
  node: PveNode,
  { pools, otherPools = [] }: Scope,
  pattern: RegExp,
): Promise<Datasets> {
  const listed = await node.zfs.names([...pools, ...otherPools]);
  const names = listed.filter((name) => pattern.test(basename(name)));
  const found = await node.zfs.selected(names);
  // The names may be from the start of the round (round.ts), and the node may have rebooted since.
  const absent =
    pools.find((pool) => !listed.includes(pool)) ?? names.map(dirname).find((pool) => !found.has(pool));
  if (absent !== undefined) {
    throw new UserError("E_TAKEOVER", `${node.name} does not have the ZFS dataset ${absent}`, {
      likely: "its pool is not imported",
      fix: `on ${node.name}: zpool import`,
    });
  }
  return new Map([...found].filter(([name]) => names.includes(name)));
}

export { isPin, PIN };

/** Like `readVolumes`, but the sizes include every write that was acknowledged. */
export async function readFlushed(node: PveNode, scope: Scope): Promise<Datasets> {
  const volumes = await readVolumes(node, scope);
  const names = [...volumes.values()].filter(({ snapshots }) => snapshots.length > 0).map(({ name }) => name);
  if (names.length === 0) return volumes;
  await changeStorage(node, ["sh", "-c", FLUSH_VOLUMES, "tailmox", ...names]);
  return readVolumes(node, scope);
}

/** Pins each volume that has unprotected writes. One without any snapshot cannot be rolled back, and needs no pin. */
export async function pin(node: PveNode, scope: Scope, read = readFlushed): Promise<void> {
  const snapshots = [...(await read(node, scope)).values()]
    .filter((volume) => volume.snapshots.length > 0 && !isPinned(volume))
    .map(({ name }) => `${name}@${PIN}${clock.now()}`);
  await node.zfs.snapshotAndHold(snapshots);
}

/** For a guest that keeps running, and would get a new pin in every round. One hold is enough to make a job fail. */
export async function pinOnce(node: PveNode, scope: Scope): Promise<void> {
  const volumes = [...(await readVolumes(node, scope)).values()];
  if (volumes.some(({ snapshots }) => snapshots.length > 0 && !snapshots.some(isHeldPin)))
    await pin(node, scope);
}

/** Like `pin` for each of these guests, but with as many commands as for one. */
export function pinGuests(node: PveNode, scopes: readonly Scope[]): Promise<void> {
  return pin(node, {
    // The volumes are found by a regular expression that has this in place of the VMID.
    guest: `(?:${scopes.map(({ guest }) => guest).join("|")})`,
    pools: [...new Set(scopes.flatMap(({ pools }) => pools))],
    otherPools: [...new Set(scopes.flatMap(({ otherPools = [] }) => otherPools))],
  });
}

export function isHeldPin(snapshot: Snapshot): boolean {
  return isPin(snapshot) && snapshot.isHeld;
}

/** Whether a pin protects everything that has been written to the volume. */
export function isPinned(volume: Dataset): boolean {
  const newest = volume.snapshots.findLast(isPin);
  return newest?.isHeld === true && writtenSince(volume, newest) === 0;
}

/** Releases the holds of the pins, but keeps the snapshots. */
export async function unpin(node: PveNode, failover: FailoverRecord): Promise<void> {
  for (const read of [readVolumes, readSaved]) {
    for (const { name, snapshots } of (await read(node, failover)).values())
      await node.zfs.releaseHeld(name, snapshots.filter(isPin));
  }
}

/** The snapshot is marked for destruction first, so that it disappears together with its hold. */
export async function deletePins(node: PveNode, scope: Scope): Promise<void> {
  for (const { name, snapshots } of (await readVolumes(node, scope)).values()) {
    for (const snapshot of snapshots.filter(isPin)) {
      await node.zfs.destroySnapshots(name, [snapshot.name]);
      await node.zfs.releaseHeld(name, [snapshot]);
    }
  }
}

/**
 * A job fails at a replica that has a clone, unless its source also has the clone's origin snapshot
 * (docs/facts/zfs.md#a-lost-host). While data is saved, every node that may get the guest therefore holds that
 * snapshot.
 */
export async function setOriginHolds(
  node: PveNode,
  failover: FailoverRecord,
  to: "hold" | "release",
): Promise<void> {
  for (const { name, snapshots } of (await readVolumes(node, failover)).values()) {
    for (const { name: snapshot, guid, isHeld } of snapshots) {
      if (failover.savedDisks.some(({ origin }) => origin === guid) && isHeld === (to === "release"))
        await node.zfs[to]([`${name}@${snapshot}`]);
    }
  }
}

/**
 * A third node gets an origin snapshot only with a later replication run, and so without the hold. This adds the holds
 * before that node's own jobs can delete the snapshot.
 */
export async function holdOrigins(
  node: PveNode,
  failovers: readonly FailoverRecord[],
  guest: string,
): Promise<void> {
  for (const failover of failovers.filter(
    (one) => one.guest === guest && one.savedDisks.some(({ origin }) => origin),
  ))
    await setOriginHolds(node, failover, "hold");
}
