/** The order of the list. A kind can keep those after it from being freed, as a clone does with its snapshot. */
export const FOOTPRINT_KINDS = [
  "hold",
  "mount",
  "clone",
  "unfinished",
  "saved",
  "snapshots",
  "initial-sync",
  "former-replica",
  "replica",
  "archive",
] as const;

export interface FootprintAdvice {
  readonly kind: (typeof FOOTPRINT_KINDS)[number];
  readonly what: string;
  /** What the command does. It completes the sentence "To ...". */
  readonly effect: string;
  readonly command: string;
}

/** This is part of --json. */
export interface FootprintItem extends FootprintAdvice {
  /** Its datasets and snapshots, or its files. */
  readonly names: readonly string[];
  /** Only files have this: their directory, and a name in the pool below it, if that also has guests' volumes. */
  readonly files?: { readonly directory: string; readonly inPool?: string };
  /** A lower limit, because ZFS counts the data that several snapshots share for none of them. LVM counts only what saved data had for itself when it was saved. */
  readonly bytes: number;
  /** What deleting all of it would free now. It is absent unless it was measured. */
  readonly freedBytes?: number;
  readonly isHeld: boolean;
}
