/**
 * This feature fails guests over and back, and tests that. The comment in failover.ts describes a failover's stages.
 *
 * - plan/ selects the guests and their versions, and asks src/placement/ where each can start. from-backup/ restores a
 *   guest that has no replica.
 * - execute.ts runs the steps of a failover (steps.ts, start.ts), for the command or for the service, whichever has the
 *   lock (lock.ts). finish.ts is the service's loop, and next-action.ts has its rules.
 * - unreplicated/ saves what the failed node had not replicated when that node returns, and turns its volumes into
 *   replicas. unreplicated/holds.ts follows a hold from the node's boot. unreplicated/deleted/ sets a replica aside
 *   after Proxmox has deleted its guest or restored a backup over it.
 * - instances.ts decides whether a second instance of a guest may be stopped.
 * - after-split/ puts back the changes to /etc/pve that were discarded when two sides met, as src/config-merge/ plans
 *   it. A service must pass `hasCurrentFiles` before it acts on /etc/pve.
 * - make-live.ts makes an older version a guest's current one, also for `restore` and `failback --undo`.
 * - failback/ returns the guests, and test-failover/ and scheduled-tests/ boot clones of their replicas.
 *
 * Unrelated features may use only what is listed here.
 */

export { emptyDirectoryPart } from "./empty-directory.ts";
export { MISSING_DATA } from "./plan/place.ts";
export { requestFirstTest } from "./scheduled-tests/first-test.ts";
export { testFailoverPart } from "./scheduled-tests/part.ts";
export { wouldTestAny } from "./scheduled-tests/round.ts";
export { servicesPart } from "./services-part.ts";
export { BOOT_MS, CLONES_ARE_ISOLATED, testFailovers } from "./test-failover/test-failover.ts";
export { replacedDisksPart } from "./unreplicated/deleted/part.ts";
