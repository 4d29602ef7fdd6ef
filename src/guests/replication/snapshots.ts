import { clock } from "../../host/clock.ts";
import type { Host } from "../../host/host.ts";
import type { InitialSync } from "../../pve/state/initial-syncs.ts";
import { change, type Dataset, readDatasets, type Snapshot } from "../../pve/zfs/zfs.ts";
import { commonSnapshot, extraSnapshots, missingStreams, type Stream, writtenSince } from "./compare.ts";
import type { CopyFacts, Disk } from "./facts.ts";

/**
 * How the snapshots of a first copy begin. Proxmox builds on any `__replicate_*`, and with no job's id in the name no job
 * deletes them (docs/facts/zfs.md#what-proxmox-can-build-on).
 */
export function ownPrefix(target: string): string {
  return `__replicate_tailmox_${target}_`;
}

/** What a job that never ran takes for the snapshot of its last run. */
export function baseName(job: string): string {
  return `__replicate_${job}_0__`;
}

export function ownSnapshots({ target, job }: CopyFacts, { here }: Disk): Snapshot[] {
  return here.snapshots.filter(
    ({ name }) => name.startsWith(ownPrefix(target.name)) || (job && name === baseName(job.id)),
  );
}

/** The guest's snapshots and our own. Those of other programs come and go, and would be gone before they arrived. */
export function streamsOf(facts: CopyFacts, disk: Disk): Stream[] {
  const own = ownSnapshots(facts, disk);
  return missingStreams(
    disk.here,
    disk.there,
    (one) => own.includes(one) || facts.guest.snapshots.includes(one.name),
  );
}

/** An estimate of all that the copy lacks as of now. */
export function missingBytes({ here, there }: Disk): number {
  const arrived = there?.snapshots.length === 0 ? there.written : 0;
  return Math.max(0, writtenSince(here, commonSnapshot(here, there)) - arrived);
}

/** Held, so that nobody deletes by mistake what days of sending stand on. */
export async function takeSnapshot({ source, target }: CopyFacts, { dataset }: Disk): Promise<void> {
  const snapshot = `${dataset}@${ownPrefix(target.name)}${clock.now()}__`;
  await change(source, ["zfs", "snapshot", snapshot]);
  await change(source, ["zfs", "hold", "tailmox", snapshot]);
}

export async function release(host: Host, dataset: string, { name, isHeld }: Snapshot): Promise<void> {
  if (isHeld) await change(host, ["zfs", "release", "tailmox", `${dataset}@${name}`]);
}

/** Deletes the snapshots of these datasets whose names begin so. One that has a clone goes when the clone does. */
export async function dropSnapshots(
  host: Host,
  datasets: readonly string[],
  prefixes: readonly string[],
): Promise<void> {
  const found = await readDatasets(host, datasets);
  for (const dataset of datasets) {
    for (const snapshot of found.get(dataset)?.snapshots ?? []) {
      if (!prefixes.some((prefix) => snapshot.name.startsWith(prefix))) continue;
      await release(host, dataset, snapshot);
      await change(host, ["zfs", "destroy", "-d", `${dataset}@${snapshot.name}`]);
    }
  }
}

/** By this first copy, or by a run of its job since then, which leaves its snapshot on the target when it fails. */
export function wasSent({ job }: Pick<CopyFacts, "job">, copy: InitialSync): (snapshot: Snapshot) => boolean {
  return ({ guid, name }) => {
    const [, id, time] = /^__replicate_(\d+-\d+)_(\d+)__$/.exec(name) ?? [];
    return copy.sent.includes(guid) || (id === job?.id && Number(time) * 1000 >= copy.askedMs);
  };
}

/**
 * Takes a copy back to where it can go on, if the source has lost snapshots that were sent. Only for one that
 * `assertOnlyCopies` has passed. Gives whether it did.
 */
export async function rewind(
  facts: CopyFacts,
  { dataset, here, there }: Disk,
  copy: InitialSync,
): Promise<boolean> {
  if (!there || !extraSnapshots(here, there).some(wasSent(facts, copy))) return false;
  const common = commonSnapshot(there, here);
  await dropPart(facts.target, there);
  if (common) await change(facts.target, ["zfs", "rollback", "-r", `${dataset}@${common.name}`]);
  else await change(facts.target, ["zfs", "destroy", "-r", dataset]);
  return true;
}

/** Throws away what has come of an unfinished stream; with a first one the dataset goes. */
export async function dropPart(host: Host, there: Dataset | undefined): Promise<void> {
  if (there?.token !== undefined) await change(host, ["zfs", "recv", "-A", there.name]);
}
