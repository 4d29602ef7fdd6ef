import type { Process } from "./node.ts";

/* What a node stores on ZFS, on LVM-thin and in files. */

/** The size of an ordinary write. */
export const WRITE_BYTES = 65_536;

/** A write that fills this much of a disk. Its size is part of its name, so it travels with every copy. */
export const largeWrite = (name: string, bytes: number) =>
  `${name}: ${Math.ceil(bytes / WRITE_BYTES) * WRITE_BYTES} bytes`;

export function bytesIn(writes: Iterable<string>): number {
  let bytes = 0;
  for (const write of writes)
    bytes += write.endsWith(" bytes") ? Number(write.split(" ").at(-2)) : WRITE_BYTES;
  return bytes;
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

/** A disk. Its content is the list of the writes that it contains. */
export interface Volume {
  data: readonly string[];
  snapshots: Snapshot[];
  origin?: Snapshot;
  /** How often ZFS has rewritten its header alone (docs/facts/zfs.md#writes-that-change-nothing). */
  header?: number;
  /** Its `volsize` in bytes, for the tests that care. */
  size?: number;
  /** The resume token of an unfinished `zfs recv -s`. */
  token?: string | undefined;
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
  /** The processes other than guests that have opened it. */
  readonly users: Set<Process>;
  /** Simulated guests never overwrite anything, so a test sets the space that only this volume takes. */
  exclusiveBytes?: number;
}

export interface ThinPool {
  dataBytes: number;
  metadataBytes: number;
  chunkBytes: number;
  zeroes: boolean;
  /** The bytes that are in use beside the simulated volumes. */
  otherData: number;
  otherMetadata: number;
  /** What transfers and migrations have sent from this pool. */
  sentBytes: number;
  /** Whether a snapshot of its metadata is reserved. */
  isReserved: boolean;
}
