import { APPLIED_STATE } from "../records/applied.ts";
import { ATTEMPTS_STATE } from "../records/attempts.ts";
import { HOLDS_STATE } from "../records/holds.ts";
import { KERNEL_STATE } from "../records/network-kernel.ts";
import { NETWORK_STATUS, ROUTES_STATE } from "../records/network-status.ts";
import { DELETED_SETTINGS, SETTINGS_COPY } from "../records/settings.ts";
import { APT_KEYRING, APT_SOURCES, SENT_PACKAGE, TRIAL_STATE } from "../records/upgrade.ts";
import type { Installed } from "./installed.ts";

/** The part of the registry with a node's files for the monitor, the network, upgrades and tailmox itself. */
export const SERVICE_FILES: readonly Installed[] = [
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
    names: [APT_SOURCES, APT_KEYRING],
    purpose:
      "The apt repository of tailmox's releases, and its public key. Purging the package deletes both.",
    createdBy: "`install.sh`, if it knows the URL of a release",
    apt: "purge",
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
    names: [SETTINGS_COPY, DELETED_SETTINGS],
    purpose:
      "A copy of the cluster's settings, without the secrets. If those are deleted, it is kept under the second name.",
    createdBy: "`tailmox-config.service`",
    removedBy: "The same service deletes the second file once the settings are restored.",
    leave: "delete",
    undo: "delete",
    unversioned: "Each is an exact copy of the settings file, with that file's version.",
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
    names: ["/run/tailmox/attempts.json"],
    purpose: "Failed attempts to set up traffic shaping or the guest network",
    createdBy: "`tailmox-config.service`",
    removedBy: "A reboot",
    state: ATTEMPTS_STATE,
  },
  {
    names: ["/var/lib/tailmox/kernel-trial.json"],
    purpose: "The kernel pins that tailmox has set",
    createdBy: "`upgrade`, and `setup` if it reboots the host",
    removedBy: "The same command after the reboot, with the pins",
    state: TRIAL_STATE,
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
    names: ["/var/lib/tailmox/backups"],
    purpose: "[Configuration backups](#configuration-backups)",
    createdBy: "Commands that replace configuration",
  },
];
