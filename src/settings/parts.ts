import { releaseSteps } from "../activity/pauses.ts";
import { backupCopiesPart } from "../backups/index.ts";
import { directoriesPart } from "../directories/index.ts";
import { emptyDirectoryPart, replacedDisksPart, servicesPart, testFailoverPart } from "../failover/index.ts";
import { networkPart, networkServicePart, nodeLansPart } from "../guest-network/index.ts";
import { shapingPart } from "../links/index.ts";
import { corosyncPart, renewalPart, webPart } from "../membership/index.ts";
import { monitorFilesPart, monitorPart, notesPart } from "../monitor/index.ts";
import { holdServicePart } from "../parts/holds.ts";
import { masksPart } from "../parts/masks.ts";
import type { Part } from "../parts/part.ts";
import { replicationPart } from "../replication/index.ts";
import { restorePointsPart, savedSpacePart } from "../restore/index.ts";
import { startPart } from "../start-guests/index.ts";
import { COPIES_UNIT } from "../state/records/backup-copies.ts";
import { NETWORK_UNIT } from "../state/records/network-status.ts";
import { transferLimitPart, zfsSamplesPart } from "../storage/disks.ts";
import { thinPart } from "../storage/thin/part.ts";
import { localMigrationPart, migrationPart } from "./migration.ts";
import { backupListingPart } from "./parts/backup-listing.ts";
import { backupJobsPart } from "./parts/backups.ts";
import { needsPart } from "./parts/boot-needs.ts";
import { deletedSettingsPart, settingsCopyPart } from "./parts/deleted-settings.ts";
import { leftOutPart } from "./parts/left-out.ts";
import { locationPart } from "./parts/location.ts";
import { nodeLocationPart } from "./parts/node-location.ts";
import { removalPart } from "./parts/removal.ts";
import { runningPart } from "./parts/running.ts";
import { sitesPart } from "./parts/sites.ts";
import { snippetsPart } from "./parts/snippets.ts";
import { storageSpacePart } from "./parts/storage-space.ts";
import { storagesPart } from "./parts/storages.ts";

const MONITOR_UNITS = ["tailmox-monitor.service", "tailmox-monitor-reader.service"];

const pausesPart: Part = {
  id: "pauses",
  title: "what interrupted commands have paused",
  plan: async ({ cluster, node }) => ({ steps: await releaseSteps(cluster, node) }),
};

/** The parts of the step that applies the settings, in the order in which they run. */
export const PARTS: readonly Part[] = [
  // The files and services of the installed release come first, because they protect data.
  holdServicePart,
  thinPart,
  servicesPart,
  corosyncPart,
  localMigrationPart,
  masksPart,
  removalPart,

  // The later parts may create the settings file again.
  deletedSettingsPart,

  // A node may depend on this to come back from its next reboot.
  startPart,

  // A failover depends on this, so no slow part comes before it.
  runningPart,

  // The sites, on which the later parts depend.
  sitesPart,
  locationPart,
  nodeLocationPart,
  needsPart,
  storagesPart,

  // It may store settings that the monitor's part needs.
  migrationPart,

  // The monitor.
  { ...monitorPart, units: MONITOR_UNITS },
  { ...monitorFilesPart, units: MONITOR_UNITS },
  notesPart,

  // The web interface, traffic shaping and the guest network.
  renewalPart,
  webPart,
  { ...shapingPart, units: ["tailmox-bandwidth.service", "tailmox-bandwidth.path"] },
  { ...networkServicePart, units: [NETWORK_UNIT] },
  { ...networkPart, units: [NETWORK_UNIT] },
  nodeLansPart,

  // Guests that have moved.
  pausesPart,
  snippetsPart,
  backupJobsPart,

  // Replication.
  { ...replicationPart, settledBy: [backupCopiesPart.id] },
  replacedDisksPart,
  transferLimitPart,
  { ...backupCopiesPart, units: [COPIES_UNIT] },
  directoriesPart,
  emptyDirectoryPart,

  // Restore points and test failovers.
  { ...restorePointsPart, units: ["tailmox-restore-points.service"] },
  { ...savedSpacePart, units: ["tailmox-restore-points.service"] },
  { ...testFailoverPart, units: ["tailmox-test-failover.service"] },

  // The records of the backups and of the space.
  backupListingPart,
  leftOutPart,
  zfsSamplesPart,
  storageSpacePart,

  settingsCopyPart,
];
