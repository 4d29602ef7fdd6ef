import { ADJUSTMENTS_STATE } from "../records/adjustments.ts";
import { BACKUP_COPIES_STATE } from "../records/backup-copies.ts";
import { BACKUP_JOBS_STATE } from "../records/backup-jobs.ts";
import { BACKUP_LISTINGS_STATE } from "../records/backup-listings.ts";
import { BANDWIDTH_STATE } from "../records/bandwidth.ts";
import { CONFLICTS_STATE } from "../records/conflicts.ts";
import { DECISIONS_STATE } from "../records/decisions.ts";
import { FAILOVERS_STATE } from "../records/failover-format.ts";
import { LAN_STATE } from "../records/lan-move.ts";
import { LEFT_OUT_STATE } from "../records/left-out.ts";
import { migrationState } from "../records/migration.ts";
import { MIRRORS_STATE } from "../records/mirrors.ts";
import { NETWORK_STATE } from "../records/network.ts";
import { NEEDED_STATE } from "../records/no-quorum.ts";
import { NODE_LANS_STATE } from "../records/node-lans.ts";
import { NODE_LOCATIONS_STATE } from "../records/node-locations.ts";
import { PLANNED_ABSENCE_STATE } from "../records/planned-absence.ts";
import { PUT_BACK_STATE } from "../records/put-back.ts";
import { QDEVICE_STATE } from "../records/qdevice.ts";
import { REPLICAS_STATE } from "../records/replicas.ts";
import { RESTORES_STATE } from "../records/restores.ts";
import { ROUTERS_STATE } from "../records/routers.ts";
import { RUNNING_STATE } from "../records/running.ts";
import { TESTS_STATE } from "../records/scheduled-tests.ts";
import { SECRETS_STATE, SETTINGS_STATE } from "../records/settings.ts";
import { SNIPPETS_STATE } from "../records/snippets.ts";
import { STORAGES_STATE } from "../records/storages.ts";
import { RESTORING_STATE, SWITCHES_STATE } from "../records/switches.ts";
import { TUNE_STATE } from "../records/tune.ts";
import { KEPT_POINTS_STATE } from "../records/unusual-changes.ts";
import { UPGRADE_STATE } from "../records/upgrade.ts";
import type { Installed } from "./installed.ts";

/** The part of the registry with the files in /etc/pve, which all nodes share. */
export const CLUSTER_WIDE_FILES: readonly Installed[] = [
  {
    names: ["/etc/pve/tailmox-settings.json"],
    purpose: "The cluster's [settings](settings.md)",
    createdBy: "`config set`, the commands that change a setting, and `tailmox-config.service`",
    leave: "delete",
    undo: "delete",
    state: SETTINGS_STATE,
    isShareable: true,
  },
  {
    names: ["/etc/pve/priv/tailmox-secrets.json"],
    purpose: "The secret settings, readable only by root",
    createdBy: "The same",
    leave: "delete",
    undo: "delete",
    state: SECRETS_STATE,
  },
  {
    names: ["/etc/pve/tailmox-lan.json"],
    purpose:
      "The nodes' LAN addresses, links and corosync timeouts, and the state of a move to or from the tailnet",
    createdBy: "`up`, on a LAN cluster",
    removedBy: "`up --to-lan`",
    leave: "delete",
    undo: "delete",
    state: LAN_STATE,
    isOneOperation: true,
    isShareable: true,
  },
  {
    names: ["/etc/pve/tailmox-decisions.json"],
    purpose: "For each guest, the last decision about which node's data it continues from",
    createdBy: "`failover` and `failback --undo`",
    leave: "delete",
    undo: "delete",
    state: DECISIONS_STATE,
    isShareable: true,
  },
  {
    names: ["/etc/pve/tailmox-replicas.json"],
    purpose:
      "The replication jobs that each guest has and had, so that they can be restored unless it has the tag `tailmox-no-replica`",
    createdBy: "`replicate`, `remove`, `leave` and `tailmox-config.service`",
    leave: "delete",
    undo: "delete",
    state: REPLICAS_STATE,
  },
  {
    names: ["/etc/pve/tailmox-replication.cfg"],
    purpose: "The replication jobs of guests on LVM-thin",
    createdBy: "`replicate`",
    removedBy: "tailmox, with the last job",
    leave: "delete",
    undo: "delete",
    unversioned: "It is in Proxmox's format, and unknown keys are kept.",
    isShareable: true,
  },
  {
    names: ["/etc/pve/tailmox-thin-storages.cfg"],
    purpose: "The storage that each node uses for a disk on LVM-thin, if the names differ",
    createdBy: "The first sync of such a disk",
    leave: "delete",
    undo: "delete",
    unversioned: "It is in Proxmox's format.",
    isShareable: true,
  },
  {
    names: ["/etc/pve/tailmox-put-back.json"],
    purpose: "The names and checksums of the files that were put back after a split",
    createdBy: "`tailmox-compare.service`",
    leave: "delete",
    undo: "delete",
    state: PUT_BACK_STATE,
  },
  {
    names: ["/etc/pve/tailmox-qdevice.json"],
    purpose: "The settings of a QDevice that is set aside until the cluster needs it again",
    createdBy: "`up`, `leave` and `remove`",
    removedBy: "The command that puts the QDevice back, `qdevice add` or `qdevice remove`",
    leave: "delete",
    undo: "delete",
    state: QDEVICE_STATE,
    isOneOperation: true,
    isShareable: true,
  },
  {
    names: ["/etc/pve/tailmox-tune.json"],
    purpose: "The timeouts before the last change, and its confirmation",
    createdBy: "`tune`",
    leave: "delete",
    undo: "delete",
    state: TUNE_STATE,
    isOneOperation: true,
    isShareable: true,
  },
  {
    names: ["/etc/pve/tailmox-bandwidth.json"],
    purpose: "Each node's link rates, whether traffic is shaped, and the previous migration setting",
    createdBy: "A join, `bandwidth measure`, `bandwidth apply`",
    leave: "delete",
    undo: "delete",
    state: BANDWIDTH_STATE,
    isShareable: true,
  },
  {
    names: ["/etc/pve/tailmox-spare-hosts"],
    purpose: "The nodes that may be offline",
    createdBy: "`away`",
    removedBy: "`back`, for the last such node",
    leave: "delete",
    undo: "delete",
    state: PLANNED_ABSENCE_STATE,
    isShareable: true,
  },
  {
    names: ["/etc/pve/tailmox-takeovers.json"],
    purpose: "Unfinished failovers, saved data, and the results of test failovers",
    createdBy: "`failover` and its services",
    removedBy: "tailmox, once it lists nothing",
    leave: "delete",
    state: FAILOVERS_STATE,
    isShareable: true,
  },
  {
    names: ["/etc/pve/tailmox-test-failovers.json"],
    purpose:
      "The queue and the results of scheduled test failovers, for guests without the tag `tailmox-no-test`",
    createdBy: "`config set test-failover`, and `setup` if its test has to follow the initial sync",
    removedBy: "`config unset test-failover`",
    leave: "delete",
    undo: "delete",
    state: TESTS_STATE,
    isShareable: true,
  },
  {
    names: ["/etc/pve/tailmox-node-lans.json"],
    purpose:
      "Each node's LANs while the guest network is off, and the subnets that the first policy has rules for",
    createdBy: "`setup`, and `tailmox-config.service` if there are several sites",
    leave: "delete",
    undo: "delete",
    state: NODE_LANS_STATE,
    isShareable: true,
  },
  {
    names: ["/etc/pve/tailmox-node-locations.json"],
    purpose: "Each node's router and public address, which show that it has been moved or stolen",
    createdBy: "`tailmox-config.service`",
    leave: "delete",
    undo: "delete",
    state: NODE_LOCATIONS_STATE,
  },
  {
    names: ["/etc/pve/tailmox-needed-guests.json"],
    purpose: "The router, DNS and control server guests that each node needs to reach the others",
    createdBy: "`tailmox-config.service`, if there is such a guest",
    leave: "delete",
    undo: "delete",
    state: NEEDED_STATE,
    isShareable: true,
  },
  {
    names: ["/etc/pve/tailmox-running.json"],
    purpose: 'Which guests without "Start at boot" are running, so that a failover starts them',
    createdBy: "`tailmox-config.service`, if there is such a guest",
    leave: "delete",
    undo: "delete",
    state: RUNNING_STATE,
    isShareable: true,
  },
  {
    names: ["/etc/pve/tailmox-left-out.json"],
    purpose: "The data that you have chosen to leave out of failovers, and the sizes of bind mounts",
    createdBy: "`replicate --leave-out` and `tailmox-config.service`",
    leave: "delete",
    undo: "delete",
    state: LEFT_OUT_STATE,
  },
  {
    names: ["/etc/pve/tailmox-adjustments.json"],
    purpose: "The original settings of guests that were failed over",
    createdBy: "`failover`",
    removedBy: "`failback`, when the last of these guests has failed back",
    leave: "delete",
    state: ADJUSTMENTS_STATE,
  },
  {
    names: ["/etc/pve/tailmox-switches.json"],
    purpose: "The guests whose failover is being undone",
    createdBy: "`failback --undo`",
    removedBy: "`failback --undo`, when it has finished",
    leave: "delete",
    state: SWITCHES_STATE,
    isShareable: true,
  },
  {
    names: ["/etc/pve/tailmox-restoring.json"],
    purpose: "The guests that are going back to a restore point",
    createdBy: "`restore` and `failover --from`",
    removedBy: "The same command, when it has finished",
    leave: "delete",
    state: RESTORING_STATE,
    isShareable: true,
  },
  {
    names: ["/etc/pve/priv/tailmox-saved"],
    purpose:
      "The configurations of restore points, deleted guests and saved data on LVM-thin, and those from before a [restore](../guide/restore.md)",
    createdBy:
      "`restore`, `failover`, `failback`, `migrate`, `tailmox-compare.service` and `tailmox-restore-points.service`",
    removedBy: "`restore --delete`, and the pruning of points",
    leave: "delete",
    unversioned: "They are in Proxmox's format.",
  },
  {
    names: ["/etc/pve/tailmox-kept-points.json"],
    purpose: "The restore points on ZFS that are kept because their guests have changed unusually",
    createdBy: "`tailmox-restore-points.service`",
    leave: "delete",
    undo: "delete",
    state: KEPT_POINTS_STATE,
    isShareable: true,
  },
  {
    names: ["/etc/pve/tailmox-network.json"],
    purpose:
      "Each site's LANs, and the addresses that guests [keep at other sites](../howto/guest-network.md)",
    createdBy: "`network enable`",
    removedBy: "`network disable`, once every node has removed its service",
    leave: "delete",
    undo: "delete",
    state: NETWORK_STATE,
    isShareable: true,
  },
  {
    names: ["/etc/pve/tailmox-snippets.json"],
    purpose: "The hookscripts and snippets that tailmox has copied to other nodes, and may therefore update",
    createdBy: "`replicate`, `migrate`, `tailmox-config.service`",
    leave: "delete",
    undo: "delete",
    state: SNIPPETS_STATE,
    isShareable: true,
  },
  {
    names: ["/etc/pve/tailmox-storages.json"],
    purpose:
      "What each node has seen of the [storages' servers](../howto/backups.md#a-storage-is-lost-with-its-server)",
    createdBy: "`tailmox-config.service`",
    leave: "delete",
    undo: "delete",
    state: STORAGES_STATE,
  },
  {
    names: ["/etc/pve/tailmox-backups.json"],
    purpose:
      "The [newest backups](../dev/behaviour/guests.md#backup-copies-and-their-records) that each node has found",
    createdBy: "`tailmox-config.service`",
    leave: "delete",
    undo: "delete",
    state: BACKUP_LISTINGS_STATE,
  },
  {
    names: ["/etc/pve/tailmox-backup-jobs.json"],
    purpose:
      "The node on which a [backup job](../howto/backups.md#backup-jobs-after-a-move) last covered each guest",
    createdBy: "`tailmox-config.service`",
    leave: "delete",
    undo: "delete",
    state: BACKUP_JOBS_STATE,
  },
  {
    names: ["/etc/pve/tailmox-backup-copies.json"],
    purpose:
      "The guests whose [backups](../howto/backups.md) are copied to another site, and the last copy of each",
    createdBy: "`tailmox-config.service`, with the setting `backup-copies`",
    leave: "delete",
    undo: "delete",
    state: BACKUP_COPIES_STATE,
    isShareable: true,
  },
  {
    names: ["/etc/pve/tailmox-directories.json"],
    purpose: "The [directories](../howto/directories.md) that are mirrored, and the last pass over each",
    createdBy: "`tailmox-directories.service`",
    leave: "delete",
    undo: "delete",
    state: MIRRORS_STATE,
  },
  {
    names: ["/etc/pve/tailmox-restores.json"],
    purpose: "Unfinished restores from backups, and how long each guest's last restore took",
    createdBy: "`failover`",
    leave: "delete",
    state: RESTORES_STATE,
  },
  {
    names: ["/etc/pve/tailmox-routers.json"],
    purpose: "The original configuration of each [router that was failed over](../howto/quorum.md#routers)",
    createdBy: "`failover` and `failback`",
    removedBy: "`tailmox-compare.service`, when the router's node is back",
    leave: "delete",
    state: ROUTERS_STATE,
  },
  {
    names: ["/etc/pve/tailmox-conflicts.json", "/etc/pve/priv/tailmox-conflicts"],
    purpose: "The changes that could not be merged after a split brain, with both versions of each file",
    createdBy: "The merge after a split brain",
    removedBy: "`recover --dismiss`",
    leave: "delete",
    state: CONFLICTS_STATE,
  },
  {
    names: ["/etc/pve/tailmox-moves/VMID.json"],
    purpose: "A note that the guest should be running after its migration",
    createdBy: "`migrate`",
    removedBy: "`migrate`, when the guest runs",
    leave: "delete",
    state: migrationState("VMID"),
    isShareable: true,
  },
  {
    names: ["/etc/pve/tailmox-upgrade.json"],
    purpose: "The node that is being updated, and its guests",
    createdBy: "`upgrade`",
    removedBy: "`upgrade`, when it has finished",
    leave: "delete",
    state: UPGRADE_STATE,
    isOneOperation: true,
    isShareable: true,
  },
  {
    names: ["/etc/pve/tailmox-ha-disarmed"],
    purpose: "A note that tailmox disarmed HA",
    createdBy: "Commands that change corosync",
    removedBy: "tailmox, when HA is armed again",
    leave: "delete",
    unversioned: "Only its presence is read.",
    isShareable: true,
  },
];
