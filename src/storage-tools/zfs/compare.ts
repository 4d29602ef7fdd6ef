import type { Dataset, Snapshot } from "./datasets.ts";

/** The transfer of one snapshot. Each snapshot is sent separately, because a resume token covers only one. */
export interface Stream {
  readonly dataset: string;
  /** The full name of the snapshot on the sending node. */
  readonly snapshot: string;
  readonly guid: string;
  /** The arguments of `zfs send`. */
  readonly args: readonly string[];
  /** An estimate of its size. */
  readonly bytes: number;
}

type History = { readonly snapshots: readonly Pick<Snapshot, "guid">[] };

/** The newest snapshot of `volume` that `other` also has, under the name that it has in `volume`. */
export function commonSnapshot(volume: Dataset, other: History | undefined): Snapshot | undefined {
  return volume.snapshots.findLast(({ guid }) => other?.snapshots.some((one) => one.guid === guid));
}

export function sharedSnapshots(volume: Dataset, other: History | undefined): Snapshot[] {
  return volume.snapshots.filter(({ guid }) => other?.snapshots.some((one) => one.guid === guid));
}

/** The snapshots of a replica that are newer than the last one that it shares with the volume. */
export function extraSnapshots(volume: History | undefined, replica: Dataset): readonly Snapshot[] {
  return snapshotsAfter(replica, commonSnapshot(replica, volume));
}

/**
 * Whether everything in `replica` came from `volume`. Otherwise it may hold the last writes of a guest that once ran on
 * it, and Proxmox's job would roll them back without warning. `wasSent` recognises snapshots that the volume has lost.
 */
export function isUnchangedReplica(
  volume: History | undefined,
  replica: Dataset,
  wasSent: (snapshot: Snapshot) => boolean,
): boolean {
  const [first] = replica.snapshots;
  if (!first) return replica.token !== undefined;
  const isEmpty = (one: Snapshot) => one !== first && one.written === 0;
  return (
    replica.written === 0 && extraSnapshots(volume, replica).every((one) => wasSent(one) || isEmpty(one))
  );
}

/**
 * The streams that bring the wanted snapshots to a replica, in order. They are compressed as on the disk, and use no
 * other flag, because Proxmox's streams must fit on top of them (docs/dev/facts/zfs.md#what-proxmox-can-build-on).
 */
export function missingStreams(
  volume: Dataset,
  replica: Dataset | undefined,
  isWanted: (snapshot: Snapshot) => boolean,
): Stream[] {
  const common = commonSnapshot(volume, replica);
  const streams: Stream[] = [];
  let from = common ? `${volume.name}@${common.name}` : volume.origin;
  let written = 0;
  for (const snapshot of snapshotsAfter(volume, common)) {
    written += snapshot.written;
    if (!isWanted(snapshot)) continue;
    const to = `${volume.name}@${snapshot.name}`;
    streams.push({
      dataset: volume.name,
      snapshot: to,
      guid: snapshot.guid,
      args: ["-c", ...(from === undefined ? [] : ["-i", from]), to],
      bytes: Math.min(written, snapshot.referenced),
    });
    [from, written] = [to, 0];
  }
  return streams;
}

/** The bytes written to a volume since a snapshot, or since its creation. Overwritten data may count twice. */
export function writtenSince(volume: Dataset, snapshot: Snapshot | undefined): number {
  return snapshotsAfter(volume, snapshot).reduce((sum, { written }) => sum + written, volume.written);
}

export function snapshotsAfter({ snapshots }: Dataset, snapshot: Snapshot | undefined): readonly Snapshot[] {
  return snapshots.slice(snapshots.findIndex(({ guid }) => guid === snapshot?.guid) + 1);
}

/** The bytes that were written to a volume since the last snapshot that it shares with `other`. */
export function unsentBytes(volume: Dataset | undefined, other: Dataset | undefined): number {
  return volume ? writtenSince(volume, commonSnapshot(volume, other)) : 0;
}
