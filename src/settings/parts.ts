import {
  networkPart,
  networkServicePart,
  replacedDisksPart,
  replicationPart,
  restorePointsPart,
  servicesPart,
  startPart,
  testFailoverPart,
} from "../guests/index.ts";
import { monitorFilesPart, monitorPart } from "../health/index.ts";
import { shapingPart } from "../links/index.ts";
import { corosyncPart, renewalPart, webPart } from "../membership/index.ts";
import { backupJobsPart } from "../pve/guests/backup-part.ts";
import { needsPart } from "../pve/guests/needs-part.ts";
import { snippetsPart } from "../pve/replication/snippets-part.ts";
import { masksPart } from "../pve/settings/masks.ts";
import type { Part } from "../pve/settings/part.ts";
import { sitesPart } from "../pve/sites/part.ts";
import { NETWORK_UNIT } from "../pve/state/network-status.ts";
import { storagesPart } from "../pve/storages/part.ts";
import { protectionPart } from "../pve/zfs/protection-part.ts";

const MONITOR_UNITS = ["tailmox-monitor.service", "tailmox-monitor-reader.service"];

/** The parts of the step that applies the settings, in the order in which they run. */
export const PARTS: readonly Part[] = [
  // The files and services of the installed release come first, because they protect data.
  protectionPart,
  servicesPart,
  corosyncPart,
  masksPart,

  // A node may depend on this to come back from its next reboot.
  startPart,

  // The sites, on which the later parts depend.
  sitesPart,
  needsPart,
  storagesPart,

  // The monitor.
  { ...monitorPart, units: MONITOR_UNITS },
  { ...monitorFilesPart, units: MONITOR_UNITS },

  // The web interface, traffic shaping and the guest network.
  renewalPart,
  webPart,
  { ...shapingPart, units: ["tailmox-bandwidth.service", "tailmox-bandwidth.path"] },
  { ...networkServicePart, units: [NETWORK_UNIT] },
  { ...networkPart, units: [NETWORK_UNIT] },

  // Guests that have moved.
  snippetsPart,
  backupJobsPart,

  // Replication.
  replicationPart,
  replacedDisksPart,

  // Restore points and test failovers.
  { ...restorePointsPart, units: ["tailmox-restore-points.service"] },
  { ...testFailoverPart, units: ["tailmox-test-failover.service"] },
];
