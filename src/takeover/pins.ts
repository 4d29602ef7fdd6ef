import { basename } from "node:path/posix";
import { writtenSince } from "../copies/compare.ts";
import { release } from "../copies/snapshots.ts";
import { change, type Dataset, type Datasets, failure, readDatasets, type Snapshot } from "../copies/zfs.ts";
import { UserError } from "../errors.ts";
import { nameOf, type Takeover } from "../health/takeovers.ts";
import type { Host, Reader } from "../host/host.ts";

/** Its configuration is gone from that host, so `qm stop` refuses. On SIGTERM QEMU writes out what it has taken. */
const STOP_STRAY = `vm=/run/qemu-server/$1.pid
if pkill -F "$vm" -f '^/usr/bin/(kvm|qemu)' 2>/dev/null; then pidwait -F "$vm" 2>/dev/null; echo stopped
elif lxc-info -sHn "$1" 2>/dev/null | grep -qv STOPPED; then lxc-stop --kill -n "$1" && echo stopped; fi`;

/** Gives whether the guest was running. */
export async function stopStray(lost: Host, guest: string): Promise<boolean> {
  const result = await lost.change({ what: `stop guest ${guest} if it runs`, undo: "nothing" }, (writer) =>
    writer.run(["sh", "-c", STOP_STRAY, "tailmox", guest], { timeoutMs: 120_000 }),
  );
  if (result.exitCode !== 0) throw failure(lost.name, ["stopping", guest], result);
  return result.stdout.includes("stopped");
}

/** By their names, since the guest may have dropped some since. Throws E_TAKEOVER where a pool is not there. */
export function readVolumes(host: Reader, takeover: Takeover): Promise<Datasets> {
  return readNamed(host, takeover, new RegExp(`^(?:vm|subvol)-${takeover.guest}-`));
}

export function readKept(host: Reader, takeover: Takeover): Promise<Datasets> {
  return readNamed(host, takeover, new RegExp(`^kept-${nameOf(takeover)}-`));
}

async function readNamed(host: Reader, { pools }: Takeover, pattern: RegExp): Promise<Datasets> {
  const all = await readDatasets(
    host,
    pools.map((pool) => `${pool}/any`),
  );
  const absent = pools.find((pool) => !all.has(pool));
  if (absent !== undefined) {
    throw new UserError("E_TAKEOVER", `${host.name} does not have ${absent}`, {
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

/** The last writes before a power cut are only in ZFS's log, until the dataset is mounted or has its device. */
const REPLAY_LOG = `case $(zfs get -Ho value mounted "$1") in
no) zfs mount "$1" ;;
-) for try in $(seq 30); do [ -b "/dev/zvol/$1" ] && exit; sleep 1; done; echo "$1 is locked, or has no device" >&2; exit 1 ;;
esac`;

/**
 * A pin is a snapshot that is held: no job can roll the volume back past it. One without any snapshot is in no such
 * danger.
 */
export async function pin(host: Host, takeover: Takeover): Promise<void> {
  for (const volume of (await readVolumes(host, takeover)).values()) {
    if (volume.snapshots.length === 0 || isPinned(volume)) continue;
    const snapshot = `${volume.name}@${PIN}${Date.now()}`;
    await change(host, ["sh", "-c", REPLAY_LOG, "tailmox", volume.name]);
    await change(host, ["zfs", "snapshot", snapshot]);
    await change(host, ["zfs", "hold", "tailmox", snapshot]);
  }
}

/** With all that it has now. */
export function isPinned(volume: Dataset): boolean {
  const newest = volume.snapshots.findLast(isPin);
  return newest?.isHeld === true && writtenSince(volume, newest) === 0;
}

/** The snapshots stay. */
export async function unpin(lost: Host, takeover: Takeover): Promise<void> {
  for (const read of [readVolumes, readKept]) {
    for (const { name, snapshots } of (await read(lost, takeover)).values())
      for (const snapshot of snapshots.filter(isPin)) await release(lost, name, snapshot);
  }
}

/** With -d one that is held goes with its hold. */
export async function deletePins(host: Host, takeover: Takeover): Promise<void> {
  for (const { name, snapshots } of (await readVolumes(host, takeover)).values()) {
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
export async function setOrigins(host: Host, takeover: Takeover, to: "hold" | "release"): Promise<void> {
  for (const { name, snapshots } of (await readVolumes(host, takeover)).values()) {
    for (const { name: snapshot, guid, isHeld } of snapshots) {
      if (takeover.kept.some(({ origin }) => origin === guid) && isHeld === (to === "release"))
        await change(host, ["zfs", to, "tailmox", `${name}@${snapshot}`]);
    }
  }
}
