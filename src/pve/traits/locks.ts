/** What the `lock` in a guest's configuration says about its disks (docs/dev/facts/proxmox.md#locks). */

/** Except for "incomplete", the task that holds a lock leaves whole disks if it dies. */
export type LockKind = "hibernated" | "rewriting" | "snapshotting" | "locked" | "incomplete";

const LOCKS: Readonly<Record<LockKind, readonly string[]>> = {
  hibernated: ["suspended"],
  rewriting: ["migrate", "rollback"],
  snapshotting: ["snapshot"],
  locked: ["backup", "mounted", "clone", "snapshot-delete", "suspending", "fstrim"],
  incomplete: ["create", "destroyed", "disk", "import"],
};

const KINDS: readonly LockKind[] = ["hibernated", "rewriting", "snapshotting", "locked", "incomplete"];

/** Returns undefined for a lock that tailmox does not know. */
export function kindOfLock(lock: string): LockKind | undefined {
  return KINDS.find((kind) => LOCKS[kind].includes(lock));
}

/** Whether the task that takes this lock never changes what is on the guest's disks. A clone's lock is on the new guest. */
export function sparesDisks(lock: string): boolean {
  return lock !== "clone" && [...LOCKS.locked, ...LOCKS.snapshotting, "migrate"].includes(lock);
}
