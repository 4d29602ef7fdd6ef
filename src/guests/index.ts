/* This feature replicates guests, fails them over and migrates them. Other features may use only what is listed here. */

export { backupCopiesPart } from "./backup-copies/part.ts";
export { previewCopies } from "./backup-copies/preview.ts";
export { type Outlook, type PlannedBackup, planBackups } from "./backup-copies/promises.ts";
export { MISSING_DATA } from "./failover/plan/place.ts";
export { planMigrations } from "./migrate/migrate.ts";
export { isMovedByTailmox } from "./migrate/older-node.ts";
export { findMigrations, type Migration, type MigrationRequest } from "./migrate/plan.ts";
export { enableNetwork } from "./network/enable.ts";
export {
  discoverOwnLans,
  nodeLansPart,
  readApprovedSubnets,
  recordApprovedSubnets,
} from "./network/node-lans.ts";
export { networkPart } from "./network/part.ts";
export { switchNetwork } from "./network/switch.ts";
export { networkServicePart } from "./network/unit.ts";
export { startPart } from "./no-quorum/part.ts";
export { replicationPart } from "./replication/auto/part.ts";
export { type GuestRow, listReplicas, listWithSites } from "./replication/list.ts";
export { replicateAutomatically } from "./replication/replicate.ts";
export { savedSpacePart } from "./restore/saved-space.ts";
export { readLeftPoints, restorePointsPart } from "./restore/scheduled/part.ts";
export { requestFirstTest } from "./scheduled-tests/first-test.ts";
export { testFailoverPart } from "./scheduled-tests/part.ts";
export { wouldTestAny } from "./scheduled-tests/round.ts";
export { servicesPart } from "./services-part.ts";
export { BOOT_MS, CLONES_ARE_ISOLATED, testFailovers } from "./test-failover/test-failover.ts";
export { replacedDisksPart } from "./unreplicated/deleted/part.ts";
