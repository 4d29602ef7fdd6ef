import type { Installed } from "./installed.ts";

interface Units extends Installed {
  /** Where to start reading: the service's entry file, its script, or else the file that gives it its command. */
  readonly sources: readonly string[];
}

/** The part of the registry with the units that stay in /etc/systemd/system. */
export const PERMANENT_UNITS: readonly Units[] = [
  {
    names: ["tailmox-config.timer", "tailmox-config.service"],
    sources: ["src/services/config.ts"],
    part: "protection",
    purpose:
      "Make the node match the cluster's [settings](settings.md) and the installed release, after a boot and every 5 minutes.",
    createdBy: "With `tailmox-protect.service`, and by an update on a host that has any of these units",
    undo: "step",
    apt: "remove",
  },
  {
    names: ["tailmox-protect.service"],
    sources: ["src/holds/protect.sh"],
    part: "protection",
    purpose:
      "Puts ZFS holds on replicated volumes at boot, after a loss of quorum and after a failover. It starts before sshd. It also keeps copies of `/etc/pve` while nodes are missing.",
    createdBy: "`up`, `replicate`, `failover` and `tailmox-config.service`",
    undo: "step",
    apt: "remove",
  },
  {
    names: ["tailmox-compare.service"],
    sources: ["src/services/compare.ts"],
    part: "protection",
    purpose:
      "Compares held volumes with each guest's current node, and [deals with what an outage has left](unattended.md). It runs only while it has such work.",
    createdBy: "The same commands",
    undo: "step",
    apt: "remove",
  },
  {
    names: ["tailmox-start-guests.service"],
    sources: ["src/services/start-guests.ts"],
    part: "start-without-quorum",
    purpose:
      "[Starts the chosen guests](../howto/quorum.md#start-guests-without-quorum) if the node boots without quorum, and makes them wait for internet first. The tags `tailmox-start-without-quorum` and `tailmox-wait-for-quorum` include and exclude a guest.",
    createdBy:
      "The setting `start-without-quorum`, on all nodes, and `wait-for-internet` on a node that can have quorum without the other sites",
    removedBy: "Setting both to `off`",
    leave: "step",
    undo: "step",
    apt: "remove",
  },
  {
    names: ["tailmox-snippets.timer", "tailmox-snippets.service"],
    sources: ["src/settings/migration.ts"],
    part: "local-migration",
    purpose: "Copy changed hookscripts and cloud-init snippets to the nodes with replicas, every 15 minutes.",
    createdBy: "Earlier releases",
    removedBy: "`tailmox-config.service`, which does their work",
  },
  {
    names: ["tailmox-house.service"],
    sources: ["src/cluster/access/lan-fallback.sh"],
    part: "corosync",
    purpose:
      "Provides the [LAN fallback](../howto/quorum.md#when-a-site-loses-its-internet-connection) by temporarily adding the LAN as link 1 to the local `corosync.conf`.",
    createdBy: "`up`, on nodes behind the same router",
    removedBy: "`up --to-lan`",
    undo: "step",
  },
  {
    names: ["tailmox-bandwidth.service", "tailmox-bandwidth.path"],
    sources: ["src/links/bandwidth/shaper.sh"],
    part: "traffic-shaping",
    purpose: "Apply traffic shaping whenever tailscaled starts or `corosync.conf` changes.",
    createdBy: "`bandwidth apply`, on all nodes",
    removedBy: "`bandwidth undo`",
    undo: "step",
  },
  {
    names: ["tailmox-network.service", "tailmox-network-boot.service"],
    sources: ["src/services/network.ts", "src/services/network-boot.ts"],
    part: "network-service",
    purpose:
      "Keeps the isolated bridges, gateways, proxies and routes with which guests keep their addresses at other sites. Both start before the guests. The second waits for quorum, and corrects the bridges of guests whose move was interrupted.",
    createdBy: "`network enable`, on all nodes",
    removedBy: "`network disable`",
    leave: "step",
    undo: "step",
    apt: "remove",
  },
  {
    names: ["tailmox-monitor.service"],
    sources: ["src/services/monitor.ts"],
    part: "monitor-files",
    purpose: "Serves the dashboard and sends alerts, as an unprivileged user.",
    createdBy: "`monitor on`",
    removedBy: "`monitor off`",
    leave: "step",
    undo: "step",
    apt: "remove",
  },
  {
    names: ["tailmox-monitor-reader.service"],
    sources: ["src/monitor/monitor-reader.sh"],
    part: "monitor-files",
    purpose: "Collects the node's status for the monitor, as root.",
    createdBy: "`monitor on`",
    removedBy: "`monitor off`",
    leave: "step",
    undo: "step",
    apt: "remove",
  },
  {
    names: ["tailmox-actions.socket", "tailmox-actions.service"],
    sources: ["src/services/actions.ts"],
    part: "monitor-files",
    purpose:
      "[Run commands for the dashboard](../howto/monitoring.md#run-commands-in-the-browser), as root. They start only if it has HTTPS, and the service only on request.",
    createdBy: "`monitor on`",
    removedBy: "`monitor off`",
    leave: "step",
    undo: "step",
    apt: "remove",
  },
  {
    names: ["tailmox-certificate.timer", "tailmox-certificate.service", "tailmox-certificate-set.service"],
    sources: ["src/cluster/access/web-interface.ts"],
    part: "certificate",
    purpose: "Renew the web interface's certificate and restart pveproxy with it.",
    createdBy: "`up --web cert`",
    undo: "step",
  },
];

/** The part of the registry with the units that exist only while an operation is unfinished. The first six survive a reboot. */
export const TEMPORARY_UNITS: readonly Units[] = [
  {
    names: ["tailmox-stop-guests.service"],
    sources: ["src/quorum/no-quorum/module.ts"],
    purpose: "Shuts the guests down with the node while `pve-guests` still waits for quorum.",
    createdBy: "The setting `start-without-quorum`, and `guest` without quorum",
    removedBy: "A reboot",
  },
  {
    names: ["tailmox-guard.service", "tailmox-guard.timer", "tailmox-guard-boot.timer"],
    sources: ["src/services/guard.ts"],
    purpose: "Roll back a join that does not succeed.",
    createdBy: "`up`",
  },
  {
    names: ["tailmox-await-join.service"],
    sources: ["src/membership/rollback/await-join.sh"],
    purpose: "Gives a single node its quorum back if the joining host never arrives.",
    createdBy: "`up` on the joining host",
  },
  {
    names: ["tailmox-rename.service"],
    sources: ["src/services/rename.ts"],
    purpose: "Lets the guests start if the host reboots while it is being renamed.",
    createdBy: "`up`, `undo --rename`",
  },
  {
    names: ["tailmox-tune.service"],
    sources: ["src/links/tune/tune-guard.sh"],
    purpose: "Restores the old corosync timeouts unless the new ones are confirmed.",
    createdBy: "`tune`, or a join that changes the timeouts",
  },
  {
    names: ["tailmox-arm-ha.service"],
    sources: ["src/pve/ha/disarm.ts"],
    purpose: "Arms HA again after 10 minutes if tailmox disarmed it and was interrupted.",
    createdBy: "Commands that change corosync while HA is in use",
  },
  {
    names: ["tailmox-copy.service"],
    sources: ["src/services/copy.ts"],
    part: "services",
    purpose: "Sends initial syncs.",
    createdBy: "`replicate`, `migrate`",
  },
  {
    names: ["tailmox-thin.service"],
    sources: ["src/services/thin.ts"],
    part: "thin",
    leave: "step",
    undo: "step",
    apt: "remove",
    purpose:
      "Starts the replication jobs of guests on LVM-thin, and watches the thin pools, for as long as there are such jobs or snapshots.",
    createdBy: "`replicate`, `migrate`, `tailmox-config.service`",
  },
  {
    names: ["tailmox-snapshot-VMID.service"],
    sources: ["src/pve/guests/quiesce.pl"],
    purpose:
      "Freezes or pauses a guest on LVM-thin for its snapshots, and lets it continue even if tailmox is killed.",
    createdBy: "Each sync and restore point",
  },
  {
    names: ["tailmox-sync-VMID.service"],
    sources: ["src/services/sync.ts"],
    purpose: "Syncs a guest on LVM-thin once.",
    createdBy: "`tailmox-thin.service`, and the commands that need a current replica",
  },
  {
    names: ["tailmox-takeover.service"],
    sources: ["src/services/takeover.ts"],
    part: "services",
    purpose: "Finishes a failover, waits for the failed node, and saves its unreplicated changes.",
    createdBy: "`failover`, `tailmox-compare.service`",
  },
  {
    names: ["tailmox-apply-PID.scope"],
    sources: ["src/host/session.ts"],
    purpose: "Keeps a command running when its terminal closes.",
    createdBy: "Commands that change a host",
  },
  {
    names: ["tailmox-create-PID.service", "tailmox-join-PID.service"],
    sources: ["src/membership/steps/create-cluster.ts", "src/membership/steps/join-cluster.ts"],
    purpose: "Run `pvecm create` and `pvecm add`.",
    createdBy: "`up`",
  },
  {
    names: ["tailmox-join-lock.service"],
    sources: ["src/cluster/lock.ts"],
    purpose: "Lets only one join or similar change run at a time.",
    createdBy: "`up` and other commands that change the cluster",
  },
  {
    names: ["tailmox-qdevice-vote.service"],
    sources: ["src/pve/corosync/restore-qdevice-vote.sh"],
    purpose: "Counts the QDevice's vote again once it or another node is back.",
    createdBy: "`failover` and `recover`, if the QDevice is down as well",
  },
  {
    names: ["tailmox-start-ha.service"],
    sources: ["src/membership/recover/start-ha.sh"],
    purpose: "Starts HA on a discarded side once it has reconnected to the kept side.",
    createdBy: "`recover --keep`, if HA is in use",
  },
  {
    names: ["tailmox-admit-ID.timer"],
    sources: ["src/membership/steps/authorize.ts"],
    purpose: "Revokes the temporary SSH key of a joining host.",
    createdBy: "`admit`, `up`",
  },
  {
    names: ["tailmox-pmxcfs.service"],
    sources: ["src/membership/steps/dissolve-cluster.ts"],
    purpose: "Runs `/etc/pve` in local mode while a cluster of one node is dissolved.",
    createdBy: "`up`",
  },
  {
    names: ["tailmox-replace-config.service"],
    sources: ["src/membership/recover/swap-database.sh"],
    purpose: "Replaces the configuration on the discarded side of a split brain.",
    createdBy: "`recover --keep`",
  },
  {
    names: ["tailmox-bandwidth-guard.timer"],
    sources: ["src/links/bandwidth/apply.ts"],
    purpose: "Removes new traffic shaping after 90 s unless it is confirmed.",
    createdBy: "`bandwidth apply`",
  },
  {
    names: ["tailmox-network-packages.service"],
    sources: ["src/guest-network/part.ts"],
    purpose: "Installs the packages that the guest network needs.",
    createdBy: "`tailmox-config.service`, on a node that joins the guest network",
  },
  {
    names: ["tailmox-dhcp-LAN.service"],
    sources: ["src/guest-network/kernel/dhcp.ts"],
    purpose: "Gives offsite guests their addresses by DHCP, on the isolated bridge only.",
    createdBy: "The network service, while this node has offsite guests",
  },
  {
    names: ["tailmox-restart-VMID.service"],
    sources: ["src/migrate/restart-watcher.sh"],
    purpose: "Starts a guest again that powers off within 6 hours after its migration was given up.",
    createdBy: "`migrate`",
  },
  {
    names: ["tailmox-upgrade.service", "tailmox-reboot.timer"],
    sources: ["src/upgrade/install.ts", "src/upgrade/reboot.ts"],
    purpose: "Run apt, and reboot the node.",
    createdBy: "`upgrade`",
  },
  {
    names: ["tailmox-test-failover.service"],
    sources: ["src/services/test-failover.ts"],
    purpose: "Runs this node's scheduled test failovers, and deletes their clones.",
    createdBy: "`tailmox-config.service`, when a test is due",
  },
  {
    names: ["tailmox-restore-points.service"],
    sources: ["src/services/restore-points.ts"],
    purpose:
      "Takes and prunes the scheduled restore points of this node's guests without the tag `tailmox-no-points`. It also unlocks a guest after a failed snapshot, measures saved data, and deletes the expired disks of deleted guests.",
    createdBy: "`tailmox-config.service`, when any of that is due",
  },
  {
    names: ["tailmox-backup-copies.service"],
    sources: ["src/services/backup-copies.ts"],
    purpose:
      "Copies the newest backups of this node's guests without a replica to another site, and makes a first backup that you have asked for in `setup`. The tag `tailmox-no-backup` leaves a guest out.",
    createdBy: "`tailmox-config.service`, when an archive is waiting",
  },
  {
    names: ["tailmox-directories.service"],
    sources: ["src/services/directories.ts"],
    purpose: "Mirrors the [directories](../howto/directories.md) of this node's guests to another site.",
    createdBy: "`tailmox-config.service`, every hour, with the setting `replicate-directories`",
  },
  {
    names: ["tailmox-restore-VMID.service"],
    sources: ["src/failover/from-backup/restore-unit.ts"],
    purpose: "Runs the restore of a backup, and keeps its result until tailmox has read it.",
    createdBy: "`failover`, for a guest that is restored from a backup",
  },
  {
    names: ["tailmox-qm-VMID-COMMAND-PID.service"],
    sources: ["src/pve/guests/qm.ts"],
    purpose: "Runs a long `qm` command.",
    createdBy: "`testbed`",
  },
];
