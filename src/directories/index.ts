/**
 * This feature mirrors the directories that guests take from their node, such as bind mounts, to the node that has the
 * guests' replicas or backups (docs/dev/mechanisms.md#directories).
 *
 * - wanted.ts says which directories need a mirror, and part.ts starts the service when one is due.
 * - That service (src/services/directories.ts) makes a pass (pass.ts) over each directory, which ends with a new version.
 * - A failover gives its guests writable clones of the newest versions (clones.ts).
 * - A failback brings the changes in those clones home (return.ts).
 *
 * Unrelated features may use only what is listed here.
 */

export { directoriesPart } from "./part.ts";
export { findWanted } from "./wanted.ts";
