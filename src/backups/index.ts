/**
 * This feature backs up guests without a replica, and copies the archives to another site. part.ts gives the order of
 * that work, and src/storage-tools/rsync/ carries the archives.
 *
 * Unrelated features may use only what is listed here.
 */

export { requestBackups } from "./first-backup.ts";
export { findSkipped } from "./fuse.ts";
export { findMountPoints, type MountPoint, withMountPoints } from "./mount-points.ts";
export { backupCopiesPart } from "./part.ts";
export { previewCopies } from "./preview.ts";
export { type Outlook, type PlannedBackup, planBackups } from "./promises.ts";
