import type { StateFile } from "../../host/state-file.ts";

/** Files, units or ZFS objects that are created and removed together. */
export interface Installed {
  /**
   * Absolute paths, or names. A word in capitals is a placeholder, and a directory includes its contents. Paths below
   * /etc/pve are cluster-wide, and all others belong to one node.
   */
  readonly names: readonly string[];
  /** The ID of the part that brings it to the installed release. Every permanent unit and script needs one. */
  readonly part?: string;
  /** This and the next two fields are Markdown for the manual. */
  readonly purpose: string;
  readonly createdBy: string;
  /** What removes it, apart from `leave`, `undo` and apt. */
  readonly removedBy?: string;
  /** "delete" makes the command delete it. "step" means that a dedicated step of the command removes it. */
  readonly leave?: "delete" | "step";
  /** As for `leave`. It deletes cluster-wide files only on a host that is in no cluster. */
  readonly undo?: "delete" | "step";
  /** Whether `apt remove` or only `apt purge` deletes it. */
  readonly apt?: "remove" | "purge";
  /** The state file among these paths, with its schema. It has the version STATE_VERSION, and `doctor` checks it. */
  readonly state?: StateFile<unknown>;
  /** The state file describes one operation, so the fields of two versions of it cannot be merged. */
  readonly isOneOperation?: true;
  /** Why recorded data in these files cannot carry a version. */
  readonly unversioned?: string;
  /** `tailmox support` includes the state file, or else the first path. It must contain no secrets and no settings of users. */
  readonly isShareable?: true;
}

/** A value of `unversioned`. */
export const READ_BY_SCRIPT =
  "An installed script, which may be of an earlier release, takes every line for an entry.";
