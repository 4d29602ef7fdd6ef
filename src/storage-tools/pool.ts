import { UserError } from "../errors.ts";

/** The space that a storage has for its volumes. */
export interface PoolSpace {
  /** The pool, or the dataset whose quota leaves less than the pool has. */
  readonly name: string;
  readonly freeBytes: number;
  readonly totalBytes: number;
  /** The VMIDs that have a volume or saved data there. */
  readonly guests: readonly string[];
  /** The volumes that can take no more data. One without thin provisioning still has its reservation. */
  readonly fullVolumes: readonly string[];
}

/** The bytes that a volume takes, or that all volumes of a storage take together. */
export interface Usage {
  readonly used: number;
  readonly available: number;
  /** The space that a volume without thin provisioning reserves for itself. */
  readonly reserved: number;
  /** How much was written since its newest snapshot. */
  readonly written: number;
}

/** By the names of volumes and of their parents. */
export type Usages = ReadonlyMap<string, Usage>;

/** With this much free, ZFS takes a snapshot or makes a clone (docs/dev/facts/zfs.md#full-pools). */
export const SNAPSHOT_BYTES = 1e6;

/** How ZFS reports a full pool or a quota. */
export const OUT_OF_SPACE = /out of space|quota exceeded|No space left|greater than available space/;

/** A handler for `catch` that ignores only the failure of a ZFS command for lack of space. */
export function unlessOutOfSpace(error: unknown): undefined {
  if (!(error instanceof UserError && OUT_OF_SPACE.test(error.likely))) throw error;
}
