import type { Dataset, Snapshot } from "../../pve/zfs/zfs.ts";

/** One snapshot on its way. Each is a stream of its own, since only such a stream resumes as a whole. */
export interface Stream {
  readonly dataset: string;
  readonly guid: string;
  /** For `zfs send`. */
  readonly words: readonly string[];
  /** Estimated. */
  readonly bytes: number;
}

/** The newest snapshot of a volume that its copy has, too; as the volume calls it. */
export function commonSnapshot(here: Dataset, there: Dataset | undefined): Snapshot | undefined {
  return here.snapshots.findLast(({ guid }) => there?.snapshots.some((one) => one.guid === guid));
}

/** What the copy has after that one. */
export function extraSnapshots(here: Dataset | undefined, there: Dataset): readonly Snapshot[] {
  const common = here && commonSnapshot(here, there);
  return there.snapshots.slice(there.snapshots.findIndex(({ guid }) => guid === common?.guid) + 1);
}

/**
 * Whether all in it came from the volume. If not, it may hold the last writes of a guest that once ran there, and
 * Proxmox's job would roll them back without a word.
 */
export function isUnchangedReplica(
  here: Dataset | undefined,
  there: Dataset,
  wasSent: (snapshot: Snapshot) => boolean,
): boolean {
  const [first] = there.snapshots;
  if (!first) return there.token !== undefined;
  const isEmpty = (one: Snapshot) => one !== first && one.written === 0;
  return there.written === 0 && extraSnapshots(here, there).every((one) => wasSent(one) || isEmpty(one));
}

/**
 * What the copy lacks of the wanted snapshots, in order. Compressed as on the disk, and with no other flag: Proxmox's
 * streams must fit on top (docs/facts/zfs.md#what-proxmox-can-build-on).
 */
export function missingStreams(
  here: Dataset,
  there: Dataset | undefined,
  isWanted: (snapshot: Snapshot) => boolean,
): Stream[] {
  const common = commonSnapshot(here, there);
  const streams: Stream[] = [];
  let from = common ? `${here.name}@${common.name}` : here.origin;
  let written = 0;
  for (const snapshot of after(here, common)) {
    written += snapshot.written;
    if (!isWanted(snapshot)) continue;
    const to = `${here.name}@${snapshot.name}`;
    const words = ["-c", ...(from === undefined ? [] : ["-i", from]), to];
    streams.push({
      dataset: here.name,
      guid: snapshot.guid,
      words,
      bytes: Math.min(written, snapshot.referenced),
    });
    [from, written] = [to, 0];
  }
  return streams;
}

/** Bytes written to a volume since a snapshot, or ever; what was written twice may count twice. */
export function writtenSince(here: Dataset, snapshot: Snapshot | undefined): number {
  return after(here, snapshot).reduce((sum, { written }) => sum + written, here.written);
}

function after({ snapshots }: Dataset, snapshot: Snapshot | undefined): readonly Snapshot[] {
  return snapshots.slice(snapshots.findIndex(({ guid }) => guid === snapshot?.guid) + 1);
}

/** When the run began that made a snapshot, in seconds since 1970; 0 for any other snapshot. */
export function runTime({ name }: { readonly name: string }): number {
  return Number(/^__replicate_\d+-\d+_(\d+)__$/.exec(name)?.[1] ?? 0);
}

/** 0 where no run of a job has arrived, as in the middle of a first copy. */
export function lastSyncMs(copy: Dataset | undefined): number {
  return 1000 * Math.max(0, ...(copy?.snapshots.map(runTime) ?? []));
}
