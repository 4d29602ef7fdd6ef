import { RENAME_STATE, RESTARTS_STATE, SECOND_VOTE_STATE } from "../records/before-join.ts";
import { CREATED_STATE } from "../records/created.ts";
import { IMPORT_STATE } from "../records/imports.ts";
import { ARMED_STATE, REPORT_STATE } from "../records/join-guard.ts";
import { LEAVE_STATE } from "../records/leave.ts";
import { LEFT_CLUSTER_STATE } from "../records/left-cluster.ts";
import { LOCATION_STATE } from "../records/location.ts";
import { LOGIN_STATE } from "../records/login.ts";
import { SET_ASIDE_STATE } from "../records/set-aside.ts";
import { SITE_DETECTION_STATE } from "../records/settings.ts";
import { WEB_STATE } from "../records/web.ts";
import { type Installed, READ_BY_SCRIPT } from "./installed.ts";

/** The part of the registry with a node's files for joining, staying in and leaving a cluster. */
export const MEMBERSHIP_FILES: readonly Installed[] = [
  {
    names: ["/run/tailmox-auth-key"],
    purpose: "On the QDevice host, an auth key that admits only that host",
    createdBy: "`setup`, if it has API credentials",
    removedBy: "`setup`, after the login",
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
    names: ["/run/tailmox-sites.json"],
    purpose: "When a [site](../howto/quorum.md#sites) could last not be detected",
    createdBy: "The detection of sites",
    removedBy: "A reboot",
    state: SITE_DETECTION_STATE,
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
    names: ["/var/lib/tailmox/await-join"],
    purpose: "The script of `tailmox-await-join.service`",
    createdBy: "`up` on the joining host",
    removedBy: "The end of the join",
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
    names: ["/var/lib/tailmox/yields-to"],
    purpose: "The state of an unfinished split brain recovery",
    createdBy: "`recover --keep`",
    removedBy: "`recover`, when it has finished",
    unversioned: "Earlier releases take its whole text for a node and a directory.",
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
];
