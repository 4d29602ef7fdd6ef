import { basename } from "node:path/posix";
import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Host, Reader } from "../../host/host.ts";
import { type Failover, nameOf } from "../../pve/state/failovers.ts";
import {
  change,
  type Dataset,
  type Datasets,
  failure,
  readDatasets,
  type Snapshot,
} from "../../pve/zfs/zfs.ts";
import { writtenSince } from "../replication/compare.ts";
import { release } from "../replication/snapshots.ts";
import FLUSH_VOLUMES from "./flush-volumes.sh" with { type: "text" };
import STOP_STRAY from "./stop-stray.sh" with { type: "text" };

/** Gives whether the guest was running. */
export async function stopStray(lost: Host, guest: string): Promise<boolean> {
  const result = await lost.change({ what: `stop guest ${guest} if it runs`, undo: "nothing" }, (writer) =>
    writer.run(["sh", "-c", STOP_STRAY, "tailmox", guest], { timeoutMs: 120_000 }),
  );
  if (result.exitCode !== 0) throw failure(lost.name, ["stopping", guest], result);
  return result.stdout.includes("stopped");
}

/**
 * An import that still waits on its dead connection rolls the volume back when it gives up, under the running guest. So
 * it is killed before its `zfs recv` (docs/facts/zfs.md#a-lost-host).
 */
export async function endImports(host: Host, guests: readonly string[]): Promise<void> {
  const volume = `[:/](vm|subvol)-(${guests.join("|")})-`;
  const imports = [`^[^ ]*perl (-T )?[^ ]*pvesm import [^ ]*${volume}`, `^[^ ]*zfs recv -F .*${volume}`];
  const end = 'for one; do pkill -KILL -f "$one"; pidwait -f "$one"; [ $? -le 1 ] || exit; done';
  await change(host, ["sh", "-c", end, "tailmox", ...imports]);
}

/** One guest's volumes. `pools` must be imported; `otherPools` are searched where a node has them. */
export type Scope = Pick<Failover, "guest" | "pools" | "otherPools">;

/** How the name of a guest's volume begins. A guest may be converted to a template while it has a pin. */
export const VOLUME = "(?:vm|subvol|base|basevol)";

/** By their names, since the guest may have dropped some since. Throws E_TAKEOVER where a pool is not there. */
export function readVolumes(host: Reader, scope: Scope): Promise<Datasets> {
  return readNamed(host, scope, new RegExp(`^${VOLUME}-${scope.guest}-`));
}

export function readKept(host: Reader, takeover: Scope & Pick<Failover, "takenMs">): Promise<Datasets> {
  return readNamed(host, takeover, new RegExp(`^kept-${nameOf(takeover)}-`));
}

async function readNamed(
  host: Reader,
  { pools, otherPools = [] }: Scope,
  pattern: RegExp,
): Promise<Datasets> {
  const all = await readDatasets(
    host,
    [...pools, ...otherPools].map((pool) => `${pool}/any`),
  );
  const absent = pools.find((pool) => !all.has(pool));
  if (absent !== undefined) {
    throw new UserError("E_TAKEOVER", `${host.name} does not have the ZFS dataset ${absent}`, {
      likely: "its pool is not imported",
      fix: `on ${host.name}: zpool import`,
    });
  }
  const names = [...all.keys()].filter((name) => pattern.test(basename(name)));
  return new Map([...(await readDatasets(host, names))].filter(([name]) => names.includes(name)));
}

const PIN = "tailmox-lost-";

/** A run that fails at a pin renames it (docs/facts/zfs.md#a-lost-host). */
export function isPin({ name, isHeld }: Snapshot): boolean {
  return name.startsWith(PIN) || (isHeld && name.startsWith("recv-"));
}

/** Returns the guest's volumes with every write that was acknowledged counted in. */
export async function readFlushed(host: Host, scope: Scope): Promise<Datasets> {
  const volumes = await readVolumes(host, scope);
  const names = [...volumes.values()].filter(({ snapshots }) => snapshots.length > 0).map(({ name }) => name);
  if (names.length === 0) return volumes;
  await change(host, ["sh", "-c", FLUSH_VOLUMES, "tailmox", ...names]);
  return readVolumes(host, scope);
}

/**
 * A pin is a snapshot with a hold: no job can roll the volume back past it. A volume without any snapshot is in no such
 * danger.
 */
export async function pin(host: Host, scope: Scope, read = readFlushed): Promise<void> {
  const snapshots = [...(await read(host, scope)).values()]
    .filter((volume) => volume.snapshots.length > 0 && !isPinned(volume))
    .map(({ name }) => `${name}@${PIN}${clock.now()}`);
  // One `zfs snapshot` cannot span pools.
  for (const some of Map.groupBy(snapshots, (name) => name.split("/")[0]).values()) {
    await change(host, ["zfs", "snapshot", ...some]);
    await change(host, ["zfs", "hold", "tailmox", ...some]);
  }
}

/** With all that it has now. */
export function isPinned(volume: Dataset): boolean {
  const newest = volume.snapshots.findLast(isPin);
  return newest?.isHeld === true && writtenSince(volume, newest) === 0;
}

/** The snapshots stay. */
export async function unpin(lost: Host, takeover: Failover): Promise<void> {
  for (const read of [readVolumes, readKept]) {
    for (const { name, snapshots } of (await read(lost, takeover)).values())
      for (const snapshot of snapshots.filter(isPin)) await release(lost, name, snapshot);
  }
}

/** With -d one that is held goes with its hold. */
export async function deletePins(host: Host, scope: Scope): Promise<void> {
  for (const { name, snapshots } of (await readVolumes(host, scope)).values()) {
    for (const snapshot of snapshots.filter(isPin)) {
      await change(host, ["zfs", "destroy", "-d", `${name}@${snapshot.name}`]);
      await release(host, name, snapshot);
    }
  }
}

/**
 * A job fails at a copy that has a clone, unless its source has the clone's origin, too
 * (docs/facts/zfs.md#a-lost-host). So whoever may get the guest holds that snapshot while something is kept.
 */
export async function setOrigins(host: Host, takeover: Failover, to: "hold" | "release"): Promise<void> {
  for (const { name, snapshots } of (await readVolumes(host, takeover)).values()) {
    for (const { name: snapshot, guid, isHeld } of snapshots) {
      if (takeover.kept.some(({ origin }) => origin === guid) && isHeld === (to === "release"))
        await change(host, ["zfs", to, "tailmox", `${name}@${snapshot}`]);
    }
  }
}
