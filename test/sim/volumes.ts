import type { Process } from "./node.ts";

/* What a node stores on ZFS, on LVM-thin and in files. */

/** The size of an ordinary write. */
export const WRITE_BYTES = 65_536;

/** A write that fills this much of a disk. Its size is part of its name, so it travels with every copy. */
export const largeWrite = (name: string, bytes: number) =>
  `${name}: ${Math.ceil(bytes / WRITE_BYTES) * WRITE_BYTES} bytes`;

/** A block that was discarded, or has never been written. */
export const HOLE = "";

export function bytesOfWrite(write: string): number {
  if (!write.endsWith(" bytes")) return write === HOLE ? 0 : WRITE_BYTES;
  return Number(write.slice(write.lastIndexOf(" ", write.length - 7), -6));
}

export function bytesIn(writes: Iterable<string>): number {
  let bytes = 0;
  for (const write of writes) bytes += bytesOfWrite(write);
  return bytes;
}

/** What has happened in one of a node's pools. */
export interface PoolRecord {
  /** The largest share that was in use. */
  peak: number;
  /** The writes of guests that have failed for lack of space. */
  failedWrites: number;
}

/** A file system or a ZFS pool. */
export interface Space {
  totalBytes: number;
  /** The bytes that are in use beside the simulated volumes. */
  otherBytes: number;
}

export interface Snapshot {
  name: string;
  readonly guid: string;
  readonly data: readonly string[];
  readonly holds: Set<string>;
  /** It disappears with its last hold or clone. */
  isDeferred: boolean;
  readonly header?: number;
}

/** A disk. Its content is the last write to each of its blocks, and blocks.ts knows which of them it shares. */
export interface Volume {
  data: readonly string[];
  snapshots: Snapshot[];
  origin?: Snapshot;
  /** How often ZFS has rewritten its header alone (docs/dev/facts/zfs.md#writes-that-change-nothing). */
  header?: number;
  /** The user properties with which it was cloned. */
  userProperties?: readonly string[];
  /** Its `volsize` in bytes, for the tests that care. */
  size?: number;
  /** The resume token of an unfinished `zfs recv -s`. */
  token?: string | undefined;
  /** The space that this unfinished receive takes. */
  partialBytes?: number;
  /** Only a volume on LVM-thin has this. Its snapshots are volumes of their own. */
  lv?: LvState;
}

export interface LvState {
  /** As "GROUP/POOL". */
  readonly pool: string;
  readonly uuid: string;
  readonly thinId: number;
  readonly createdSeconds: number;
  readonly origin?: Volume;
  tags: readonly string[];
  isActive: boolean;
  isReadOnly: boolean;
  skipsActivation: boolean;
  /** Whether `--setautoactivation n` keeps `vgchange -aay` from activating it. */
  staysOffAtBoot?: boolean;
  /** The processes other than guests that have opened it. */
  readonly users: Set<Process>;
}

export interface ThinPool {
  dataBytes: number;
  metadataBytes: number;
  chunkBytes: number;
  zeroes: boolean;
  /** How many snapshots it has ever taken. */
  snapshotCount: number;
  /** The bytes that are in use beside the simulated volumes. */
  otherData: number;
  otherMetadata: number;
  /** What transfers and migrations have sent from this pool. */
  sentBytes: number;
  /** Whether a snapshot of its metadata is reserved. */
  isReserved: boolean;
  /** Its volumes are still listed, but none can be created or removed. */
  fault?: "failed" | "inactive" | undefined;
  /** The data and the metadata of an inactive pool are active by themselves, and thin_check may have the latter open. */
  parts?: "closed" | "open" | undefined;
  /** thin_check fails, so an inactive pool stays so. */
  isDamaged?: boolean;
  /** An inactive pool lacks one of its disks. */
  isPartial?: boolean;
}
