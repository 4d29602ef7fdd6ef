import { QUEUE_STATE } from "../records/initial-syncs.ts";
import { POINTS_STATE } from "../records/restore-points.ts";
import { SAVED_SPACE_STATE } from "../records/saved-space.ts";
import { THIN_SAMPLES_STATE, ZFS_SAMPLES_STATE } from "../records/space-samples.ts";
import { THIN_POOLS_STATE } from "../records/thin-pools.ts";
import { DAILY_CHANGES_STATE } from "../records/unusual-changes.ts";
import { WORKING_ALONE_STATE } from "../records/working-alone.ts";
import { type Installed, READ_BY_SCRIPT } from "./installed.ts";

/** The part of the registry with a node's files for its guests' replicas, restore points and backups. */
export const GUEST_FILES: readonly Installed[] = [
  {
    names: ["/run/tailmox-no-quorum", "/run/systemd/system/UNIT.d/tailmox.conf"],
    purpose:
      "The Perl module that starts guests without quorum, its list of guests, the configuration of a failed-over router while that starts, and the drop-ins that load it into `qmeventd` and those containers",
    createdBy: "The setting `start-without-quorum`, and `guest` without quorum",
    removedBy: "Only a reboot, because running guests need the module",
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
    names: ["/etc/tailmox/backup-hook"],
    part: "backup-copies",
    purpose:
      "The script of the Proxmox jobs `tailmox-backups` and `tailmox-backups-stop`. It labels each archive, and refuses a backup that might not fit, that would freeze a container which is using FUSE, or that would stop a guest without the tag `tailmox-backup-stop`.",
    createdBy: "The setting `backup-copies`",
    removedBy: "Switching that off",
    leave: "step",
    apt: "remove",
  },
  {
    names: ["/var/lib/vz/tailmox-backups"],
    purpose:
      "The storage `tailmox-backups`, with the [archives of guests without a replica](../howto/backups.md#where-the-archives-are), and a label `ARCHIVE.tailmox` for each. `setup` may mount a thin volume on it, with a line in `/etc/fstab`.",
    createdBy: "The setting `backup-copies`",
    removedBy: "Only you, because it may have the last copy of a guest",
  },
  {
    names: ["/mnt/tailmox-directories"],
    purpose:
      "The mount points of the [mirrors of directories](../howto/directories.md). A clone on which guests run has a line in `/etc/fstab`, and for a VM also an entry for its node in the VM's directory mapping.",
    createdBy: "`tailmox-directories.service`, a failover or its test, and `restore --mount`",
    removedBy: "Whatever deletes the volume. The empty directory stays.",
  },
  {
    names: ["DIRECTORY/.tailmox-set-aside"],
    purpose:
      "The files that a [failback](../howto/directories.md#in-a-failback) has replaced or deleted, and that only this node had",
    createdBy: "`failback`",
    removedBy: "Only you",
  },
  {
    names: ["DIRECTORY/.tailmox-partial"],
    purpose: "The part of a file that has arrived, in its folder of a mirror or of a guest's directory",
    createdBy: "A pass or a failback that is interrupted",
    removedBy: "The next one",
  },
  {
    names: ["/mnt/tailmox-directories/empty"],
    purpose:
      "A container that fails over without a mount point gets this directory in its place, read-only. For an `lxc.mount.entry`, it gets the tmpfs `tailmox-empty` instead.",
    createdBy: "That failover, and then `tailmox-config.service` on the other nodes",
    removedBy: "Only you, once no container's configuration names it",
  },
  {
    names: ["/var/lib/vz/tailmox-transit"],
    purpose:
      "The disks of a [restored guest on its way back](../trouble/failover-cases.md#guests-that-were-restored-from-a-backup) to or from ZFS. Meanwhile, `/etc/pve/storage.cfg` has the storage `tailmox-transit-VMID`.",
    createdBy: "`failback` and `migrate`",
    removedBy: "The same commands, once the guest no longer uses it. Empty directories stay.",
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
    names: ["/run/udev/rules.d/57-tailmox.rules"],
    purpose:
      "Keeps udev from examining replicas, saved data and clones on LVM-thin, so that the node does not assemble a guest's RAID from them",
    createdBy: "Each change of a thin volume",
    removedBy: "A reboot",
    leave: "delete",
    undo: "delete",
    apt: "remove",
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
    names: [WORKING_ALONE_STATE.path],
    purpose: "Your decision that this node works alone during a failover, also after a reboot",
    createdBy: "`failover`, on a single node without quorum",
    removedBy: "`tailmox-takeover.service`, when another node is seen or the failover ends",
    leave: "delete",
    undo: "delete",
    state: WORKING_ALONE_STATE,
  },
];
