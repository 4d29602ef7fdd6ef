/** What the owner has made is deleted only if the command names it, also where it is a part of something of tailmox's. */

import { UserError } from "../errors.ts";
import { listed } from "../format.ts";
import { quote } from "../host/ssh.ts";
import type { DiskSnapshot } from "../storage/driver.ts";

export interface Naming {
  /** The values of --with-snapshots. */
  readonly withSnapshots?: readonly string[] | undefined;
  /** The command that deletes, without that option. */
  readonly command: string;
}

/** Newest first, and once for all disks. */
export function namesOf(snapshots: readonly DiskSnapshot[]): string[] {
  return [...new Set(snapshots.toSorted((a, b) => b.timeMs - a.timeMs).map(({ name }) => name))];
}

/**
 * Returns the plan's line about the owner's snapshots among those that a command is about to destroy. Throws E_RISK unless
 * each is named. `toKeep` says what else the owner can do.
 */
export function assertNamed(
  doomed: readonly DiskSnapshot[],
  { withSnapshots = [], command }: Naming,
  toKeep: string,
): string[] {
  const names = namesOf(doomed.filter(({ kind }) => kind === "other"));
  if (names.length === 0) return [];
  const [noun, them] = names.length === 1 ? ["snapshot", "it"] : ["snapshots", "them"];
  if (names.every((name) => withSnapshots.includes(name)))
    return [`!! This permanently destroys your ${noun} ${listed(names)}.`];
  throw new UserError("E_RISK", `this would also destroy your ${noun} ${listed(names)}`, {
    likely: `no other copy would remain, and tailmox deletes your snapshots only if you name ${them}`,
    fix: `to keep ${them}, ${toKeep}\nTo delete ${them} permanently: ${command} --with-snapshots ${quote(names.join(","))}`,
  });
}
