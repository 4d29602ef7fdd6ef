/**
 * The registry declares every file and unit that tailmox leaves on a host, and what removes it. `leave`, `undo`,
 * `support`, the checks of `doctor` for damaged files, and the tables of docs/reference/host-changes.md are derived from it. The tests
 * fail if the code has a path, a unit or a state file that is missing here, or if packaging/postrm disagrees.
 */

import { APPLIED_STATE } from "../records/applied.ts";
import { ATTEMPTS_STATE } from "../records/attempts.ts";
import { RENAME_STATE, RESTARTS_STATE, SECOND_VOTE_STATE } from "../records/before-join.ts";
import { CREATED_STATE } from "../records/created.ts";
import { HOLDS_STATE } from "../records/holds.ts";
import { IMPORT_STATE } from "../records/imports.ts";
import { QUEUE_STATE } from "../records/initial-syncs.ts";
import { ARMED_STATE, REPORT_STATE } from "../records/join-guard.ts";
import { LEAVE_STATE } from "../records/leave.ts";
import { LEFT_CLUSTER_STATE } from "../records/left-cluster.ts";
import { LOCATION_STATE } from "../records/location.ts";
import { LOGIN_STATE } from "../records/login.ts";
import { KERNEL_STATE } from "../records/network-kernel.ts";
import { NETWORK_STATUS, ROUTES_STATE } from "../records/network-status.ts";
import { POINTS_STATE } from "../records/restore-points.ts";
import { SAVED_SPACE_STATE } from "../records/saved-space.ts";
import { SET_ASIDE_STATE } from "../records/set-aside.ts";
import { SITE_DETECTION_STATE } from "../records/settings.ts";
import { THIN_SAMPLES_STATE, ZFS_SAMPLES_STATE } from "../records/space-samples.ts";
import { THIN_POOLS_STATE } from "../records/thin-pools.ts";
import { DAILY_CHANGES_STATE } from "../records/unusual-changes.ts";
import { APT_KEYRING, APT_SOURCES, SENT_PACKAGE, TRIAL_STATE } from "../records/upgrade.ts";
import { WEB_STATE } from "../records/web.ts";
import { CLUSTER_WIDE_FILES } from "./cluster-files.ts";
import type { Installed } from "./installed.ts";

const READ_BY_SCRIPT =
  "An installed script, which may be of an earlier release, takes every line for an entry.";

export const FILES: readonly Installed[] = [
  ...CLUSTER_WIDE_FILES,
  {
    names: ["/run/tailmox-auth-key"],
    purpose: "On the QDevice host, an auth key that admits only that host",
    createdBy: "`setup`, if it has API credentials",
    removedBy: "`setup`, after the login",
  },
  {
    names: ["/run/tailmox-network/kernel.json"],
    purpose: "Whether the network service has turned IPv4 forwarding on",
    createdBy: "The network service",
    removedBy: "`network disable`, or a reboot",
    leave: "step",
    undo: "step",
    state: KERNEL_STATE,
    isShareable: true,
  },
  {
    names: ["/run/tailmox-no-quorum", "/run/systemd/system/UNIT.d/tailmox.conf"],
    purpose:
      "The Perl module that starts guests without quorum, its list of guests, and the drop-ins that load it into `qmeventd` and those containers",
    createdBy: "The setting `start-without-quorum`, and `guest` without quorum",
    removedBy: "Only a reboot, because running guests need the module",
  },
  {
    names: [APT_SOURCES, APT_KEYRING],
    purpose:
      "The apt repository of tailmox's releases, and its public key. Purging the package deletes both.",
    createdBy: "`install.sh`, if it knows the URL of a release",
    apt: "purge",
  },
  {
    names: ["/etc/subuid", "/etc/subgid"],
    purpose:
      "Lines such as `root:1000:1`, without which a container with `lxc.idmap` cannot start on this node",
    createdBy: "A failover, a test failover or `restore --as` of such a container",
    removedBy:
      "Only you, because the container may still be there. `/var/log/tailmox.log` or the journal names each line.",
  },
  {
    names: [SENT_PACKAGE],
    purpose: "The package that another node has sent",
    createdBy: "`upgrade`",
    removedBy: "`upgrade`, once it is installed, or `apt clean`",
  },
  {
    names: ["/var/log/tailmox.log"],
    purpose:
      "The log of commands. It is rotated at 5 MB, and three older files are kept. Purging the package keeps it.",
    createdBy: "Commands that change something",
  },
  {
    names: ["/etc/tailmox/house", "/var/lib/tailmox/house.sh"],
    part: "corosync",
    purpose: "The addresses and the script of the LAN fallback",
    createdBy: "`up`",
    removedBy: "`up --to-lan`",
    undo: "step",
    unversioned: READ_BY_SCRIPT,
  },
  {
    names: ["/etc/tailmox/backup-hook"],
    part: "backup-copies",
    purpose:
      "The script of the Proxmox jobs `tailmox-backups` and `tailmox-backups-stop`. It refuses a backup that might not fit, or that would stop a guest without the tag `tailmox-backup-stop`.",
    createdBy: "The setting `backup-copies`",
    removedBy: "Switching that off",
    leave: "step",
    apt: "remove",
  },
  {
    names: ["/var/lib/vz/tailmox-backups"],
    purpose:
      "The storage `tailmox-backups`, with the [archives of guests without a replica](../howto/backups.md#where-the-archives-are). `setup` may mount a thin volume on it, with a line in `/etc/fstab`.",
    createdBy: "The setting `backup-copies`",
    removedBy: "Only you, because it may have the last copy of a guest",
  },
  {
    names: ["/var/lib/vz/tailmox-transit"],
    purpose:
      "The disks of a [restored guest on its way back](../trouble/failover-cases.md#guests-that-were-restored-from-a-backup) to or from ZFS. Meanwhile, `/etc/pve/storage.cfg` has the storage `tailmox-transit-VMID`.",
    createdBy: "`failback` and `migrate`",
    removedBy: "The same commands, once the guest no longer uses it. Empty directories stay.",
  },
  {
    names: ["/etc/tailmox/monitor-webhooks", "/etc/tailmox/monitor-heartbeat"],
    purpose: "This node's copies of the webhook and heartbeat URLs, readable only by root",
    createdBy: "`monitor on`",
    removedBy: "`monitor off`",
    leave: "step",
    undo: "step",
    apt: "purge",
    unversioned: "The monitor takes every line for a URL.",
  },
  {
    names: ["/var/lib/tailmox-monitor", "/var/lib/private/tailmox-monitor"],
    purpose:
      "The monitor's history. The first path is a link to the second. It is kept until it is deleted on purpose.",
    createdBy: "`monitor on`",
    removedBy: "`monitor off --purge`",
    undo: "step",
    apt: "purge",
  },
  {
    names: ["/var/lib/tailmox/monitor-reader.sh"],
    part: "monitor-files",
    purpose: "The script that collects the status",
    createdBy: "`monitor on`",
    removedBy: "`monitor off`",
    leave: "step",
    undo: "step",
    apt: "remove",
  },
  {
    names: ["/var/lib/tailmox/protect.sh", "/var/lib/tailmox/await-change.pl", "/var/lib/tailmox/replicated"],
    part: "protection",
    purpose:
      "The script that takes ZFS holds, the one with which it waits for changes, and its list of pools and guests",
    createdBy: "With `tailmox-protect.service`",
    undo: "step",
    apt: "remove",
    unversioned: READ_BY_SCRIPT,
  },
  {
    names: ["/var/lib/tailmox/give-way.pl", "/var/lib/tailmox/give-way"],
    part: "protection",
    purpose:
      "The script that takes holds and clones off a guest's volumes while Proxmox frees them or rolls them back, and its list of what to put back",
    createdBy: "With `tailmox-protect.service`",
    undo: "step",
    apt: "remove",
    unversioned: READ_BY_SCRIPT,
  },
  {
    names: ["/var/lib/tailmox/guests"],
    purpose:
      "Root-only copies of the configurations of replicated guests, with which a deleted guest can be restored",
    createdBy: "`tailmox-protect.service`",
    removedBy: "tailmox, once it has set a deleted guest's replica aside",
    undo: "step",
    apt: "remove",
    unversioned: "Each file is a guest's configuration in Proxmox's own format.",
  },
  {
    names: ["/var/lib/tailmox/periods.pl", "/var/lib/tailmox/periods", "/etc/pve/priv/tailmox-period-ID"],
    part: "protection",
    purpose:
      "A script, the root-only copies of `/etc/pve` that it keeps while nodes are missing, and the marks that show whether those changes have survived",
    createdBy: "With `tailmox-protect.service`",
    removedBy:
      "The script deletes the copies and marks once all nodes are back. A list of the ended periods stays",
    undo: "step",
    apt: "remove",
    unversioned: READ_BY_SCRIPT,
  },
  {
    names: ["/var/lib/tailmox/periods/set-aside"],
    part: "protection",
    purpose:
      "The copies of [changes that wait for your decision](../trouble/recovery.md#changes-that-were-set-aside)",
    createdBy: "`tailmox-compare.service`",
    removedBy: "`recover --put-back` or `recover --dismiss changes`",
    undo: "step",
    apt: "remove",
    state: SET_ASIDE_STATE,
  },
  {
    names: ["/var/lib/tailmox/bandwidth.sh"],
    part: "traffic-shaping",
    purpose: "The traffic shaping script",
    createdBy: "`bandwidth apply`",
    removedBy: "`bandwidth undo`",
    undo: "step",
  },
  {
    names: ["/var/lib/tailmox/network.json", "/var/lib/tailmox/network-routes.json"],
    purpose: "A copy of the last valid network table, and the routes that this node advertises for guests",
    createdBy: "`tailmox-network.service`",
    removedBy: "`network disable`",
    leave: "step",
    undo: "step",
    state: ROUTES_STATE,
    isShareable: true,
  },
  {
    names: ["/run/tailmox/config.json"],
    purpose: "What this node could not apply of the settings",
    createdBy: "`tailmox-config.service`",
    removedBy: "The same service once nothing remains, or a reboot",
    leave: "delete",
    undo: "step",
    state: APPLIED_STATE,
    isShareable: true,
  },
  {
    names: ["/run/tailmox-sites.json"],
    purpose: "When a [site](../howto/quorum.md#sites) could last not be detected",
    createdBy: "The detection of sites",
    removedBy: "A reboot",
    state: SITE_DETECTION_STATE,
  },
  {
    names: ["/run/tailmox-network"],
    purpose: "The status and the runtime files of the network service",
    createdBy: "`tailmox-network.service`",
    removedBy: "`network disable`, or a reboot",
    leave: "step",
    undo: "step",
    state: NETWORK_STATUS,
    isShareable: true,
  },
  {
    names: ["/var/lib/tailmox/web"],
    purpose: "Tailscale's certificate and its private key",
    createdBy: "`up --web cert`",
    undo: "step",
  },
  {
    names: ["/var/lib/tailmox/tune/ID"],
    purpose: "The old and new `corosync.conf`, and the rollback script",
    createdBy: "`tune`",
  },
  {
    names: ["/var/lib/tailmox/guard", "/var/lib/pve-cluster/config.db.tailmox"],
    purpose: "Copies of the binary and the database for rolling back a join",
    createdBy: "`up`",
    removedBy: "The end of the join",
    state: ARMED_STATE,
  },
  {
    names: ["/var/lib/tailmox/guard-report.json"],
    purpose: "The result of an automatic rollback",
    createdBy: "`tailmox-guard.service`",
    removedBy: "The next `up`",
    state: REPORT_STATE,
    isShareable: true,
  },
  {
    names: ["/var/lib/tailmox/brought-along.json", "/var/lib/tailmox/brought-along-TIME.json"],
    purpose: "What an unfinished join has imported into a cluster",
    createdBy: "`up`",
    removedBy: "The end or the rollback of the join",
    state: IMPORT_STATE,
  },
  {
    names: ["/var/lib/tailmox/created.json"],
    purpose: "A note that tailmox created the cluster",
    createdBy: "`up`",
    leave: "delete",
    state: CREATED_STATE,
    isShareable: true,
  },
  {
    names: ["/var/lib/tailmox/login.json"],
    purpose: "The control server and the tag of this host's login, which `doctor` names after a logout",
    createdBy: "`up`, when it logs in",
    undo: "step",
    state: LOGIN_STATE,
  },
  {
    names: [LOCATION_STATE.path],
    purpose:
      "Which hosts were at this node's [site](../howto/quorum.md#when-a-host-moves), so that it notices a move",
    createdBy: "`tailmox-config.service`",
    leave: "delete",
    undo: "delete",
    state: LOCATION_STATE,
  },
  {
    names: ["/var/lib/tailmox/web-mode.json"],
    purpose: "The mode of `up --web`, also for a host that is in no cluster yet",
    createdBy: "`up`, `tailmox-config.service`",
    undo: "step",
    state: WEB_STATE,
  },
  {
    names: [RENAME_STATE.path],
    purpose: "The old and the new name of a host that is being renamed",
    createdBy: "`up`, `undo --rename`",
    removedBy: "The end of the rename",
    state: RENAME_STATE,
  },
  {
    names: [RESTARTS_STATE.path],
    purpose: "The guests that were shut down to get a new VMID",
    createdBy: "`up`",
    removedBy: "Their start",
    state: RESTARTS_STATE,
  },
  {
    names: [SECOND_VOTE_STATE.path],
    purpose: "The node of the primary site, which loses its second vote when this host has joined",
    createdBy: "`up`",
    removedBy: "The end of the join",
    state: SECOND_VOTE_STATE,
  },
  {
    names: ["/run/tailmox/attempts.json"],
    purpose: "Failed attempts to set up traffic shaping or the guest network",
    createdBy: "`tailmox-config.service`",
    removedBy: "A reboot",
    state: ATTEMPTS_STATE,
  },
  {
    names: ["/run/tailmox/restore-points.json"],
    purpose: "Why scheduled restore points were not taken or deleted",
    createdBy: "`tailmox-config.service` and `tailmox-restore-points.service`",
    removedBy: "`tailmox-config.service` once the setting is off, or a reboot",
    state: POINTS_STATE,
    isShareable: true,
  },
  {
    names: ["/var/lib/tailmox/daily-changes.json"],
    purpose: "How much each guest on ZFS has changed on the last 14 days",
    createdBy: "`tailmox-restore-points.service`",
    leave: "delete",
    undo: "delete",
    apt: "remove",
    state: DAILY_CHANGES_STATE,
    isShareable: true,
  },
  {
    names: ["/var/lib/tailmox/saved-space.json"],
    purpose: "How much space saved data takes on this node",
    createdBy: "`tailmox-restore-points.service`",
    removedBy: "`tailmox-config.service`, once no saved data is left",
    leave: "delete",
    undo: "delete",
    apt: "remove",
    state: SAVED_SPACE_STATE,
    isShareable: true,
  },
  {
    names: ["/var/lib/tailmox/leaving.json"],
    purpose: "The state of an unfinished `leave`",
    createdBy: "`leave`",
    leave: "step",
    state: LEAVE_STATE,
  },
  {
    names: ["/var/lib/tailmox/left-cluster.json"],
    purpose: "The former cluster's settings, for a later rejoin",
    createdBy: "`leave`",
    state: LEFT_CLUSTER_STATE,
  },
  {
    names: ["/var/lib/tailmox/copies.json"],
    purpose: "The queue of initial syncs",
    createdBy: "`replicate`, `migrate`",
    removedBy: "tailmox, when the queue is empty",
    state: QUEUE_STATE,
    isShareable: true,
  },
  {
    names: ["/var/lib/tailmox/replication/VMID.json"],
    purpose: "The result of the last sync of a guest on LVM-thin",
    createdBy: "`tailmox-sync-VMID.service`",
    removedBy: "tailmox, when the job ends or its guest moves",
    leave: "step",
    undo: "step",
    unversioned: "If it cannot be read, the job runs and writes it again.",
    isShareable: true,
  },
  {
    names: ["/var/lib/tailmox/thin-configs"],
    purpose:
      "Root-only copies of the configurations that belong to the replicas and restore points on LVM-thin",
    createdBy: "Each sync and restore point",
    removedBy: "tailmox, with the last snapshot that needs the copy",
    unversioned: "Each file is a guest's configuration in Proxmox's own format.",
  },
  {
    names: ["/var/lib/tailmox/thin-reservations"],
    purpose: "A link for each thin pool whose metadata tailmox is reading",
    createdBy: "Each sync on LVM-thin",
    removedBy: "Each link is removed by the same sync, or by `tailmox-thin.service` after a power failure.",
  },
  {
    names: ["/run/tailmox/transfers"],
    purpose:
      "The transfers that are under way from and to this node, by which they share its uplink and its pools",
    createdBy: "Each transfer",
    removedBy: "The same transfer, or a reboot",
  },
  {
    names: ["/run/tailmox/thin-NAME.lock"],
    purpose: "The locks with which syncs on LVM-thin take turns",
    createdBy: "Each such sync",
    removedBy: "A reboot",
  },
  {
    names: ["/var/lib/tailmox/thin-pools.json"],
    purpose: "The space and the health of the thin pools, and what tailmox has given up for lack of space",
    createdBy: "`tailmox-thin.service`",
    removedBy: "tailmox, with that service",
    leave: "step",
    undo: "step",
    apt: "remove",
    state: THIN_POOLS_STATE,
    isShareable: true,
  },
  {
    names: [ZFS_SAMPLES_STATE.path],
    purpose: "What has taken the space in each ZFS pool on the last seven days",
    createdBy: "`tailmox-config.service`",
    leave: "delete",
    undo: "delete",
    apt: "remove",
    state: ZFS_SAMPLES_STATE,
    isShareable: true,
  },
  {
    names: [THIN_SAMPLES_STATE.path],
    purpose: "What has taken the space in each thin pool on the last seven days",
    createdBy: "`tailmox-thin.service`",
    leave: "delete",
    undo: "delete",
    apt: "remove",
    state: THIN_SAMPLES_STATE,
    isShareable: true,
  },
  {
    names: ["/var/lib/tailmox/kernel-trial.json"],
    purpose: "The kernel pins that tailmox has set",
    createdBy: "`upgrade`",
    removedBy: "`upgrade`, with the pins",
    state: TRIAL_STATE,
    isShareable: true,
  },
  {
    names: ["/var/lib/tailmox/yields-to"],
    purpose: "The state of an unfinished split brain recovery",
    createdBy: "`recover --keep`",
    removedBy: "`recover`, when it has finished",
    unversioned: "Earlier releases take its whole text for a node and a directory.",
    isShareable: true,
  },
  {
    names: [
      "/run/tailmox",
      "/run/tailmox-monitor",
      "/run/tailmox-bandwidth.*",
      "/run/tailmox-newest-conf",
      "/run/lock/tailmox-keys",
    ],
    purpose: "Locks, sockets and runtime state",
    createdBy: "Commands and services",
    removedBy: "A reboot",
    state: HOLDS_STATE,
    unversioned:
      "Except for holds.json, these are read by scripts, or only describe a run that is in progress.",
    isShareable: true,
  },
  {
    names: [
      "/etc/systemd/system/corosync.service.d/tailmox.conf",
      "/etc/systemd/system/corosync.service.d/tailmox-newest-conf",
      "/etc/systemd/system/corosync.service.d/tailmox-await-peer",
    ],
    part: "corosync",
    purpose: "[The corosync drop-in](#the-corosync-drop-in) and its scripts",
    createdBy: "`up`",
    removedBy: "`up --to-lan`",
    undo: "step",
  },
  {
    names: ["/var/lib/tailmox/backups"],
    purpose: "[Configuration backups](#configuration-backups)",
    createdBy: "Commands that replace configuration",
  },
];

export const STATE_FILES = FILES.flatMap(({ state }) => state ?? []);
