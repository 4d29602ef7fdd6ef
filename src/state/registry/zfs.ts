import { MIRROR_PREFIX } from "../../storage-tools/mirror-names.ts";
import {
  MOUNTED_PREFIX,
  RESTORING_PREFIX,
  SAVED_PREFIX,
  TEST_INFIX,
} from "../../storage-tools/volume-names.ts";
import {
  BARRIER_PREFIX,
  CLONE_PROPERTY,
  HOLD_TAG,
  LEFT_PREFIX,
  ORIGIN_PREFIX,
  POINT_PREFIX,
  SYNC_PREFIX,
  TWIN_PREFIX,
} from "../../storage-tools/zfs/names.ts";
import type { Installed } from "./installed.ts";

/** Our hold tag, user property, snapshots and datasets. test/static/zfs-names.test.ts finds undeclared names. */
export const ZFS_OBJECTS: readonly Installed[] = [
  {
    names: [HOLD_TAG],
    purpose: "The tag of all holds, including those on the origin snapshots of saved data",
    createdBy: "`tailmox-protect.service`, `failover`, `restore`",
    removedBy: "tailmox, together with what the hold protects",
  },
  {
    names: [`${MIRROR_PREFIX}ID`, `${MIRROR_PREFIX}ID.USE-VERSION`],
    purpose:
      "The [mirror of a directory](../howto/directories.md), whose snapshots are its versions, and their clones",
    createdBy: "`tailmox-directories.service`, a failover or its test, and `restore --mount`",
    removedBy: "`replicate --remove DIRECTORY`. Versions and clones also go when they are no longer needed.",
  },
  {
    names: [CLONE_PROPERTY],
    purpose:
      "The user property that marks a disk as a clone of tailmox. On LVM-thin, it is the tag `tmx.clone`.",
    createdBy: "`restore --as`, `failover --test`",
    removedBy: "Whatever deletes that disk",
  },
  {
    names: [`@${SYNC_PREFIX}NODE_TIME__`],
    purpose: "The base of an initial sync",
    createdBy: "`replicate`, `migrate`",
    removedBy: "The handover to Proxmox's job, a cancellation, or `replicate --remove`, which deletes it",
  },
  {
    names: [`@${BARRIER_PREFIX}TIME`, "@recv-NUMBER"],
    purpose: "Its hold keeps replication from overwriting unreplicated changes. A failed run renames it.",
    createdBy: "`tailmox-protect.service`, `failover`",
    removedBy: "tailmox, after it has compared or saved the data",
  },
  {
    names: [`@${LEFT_PREFIX}NUMBER:NAME`],
    purpose: "A snapshot of a disk that a failover left out, renamed so that no job rolls back to it",
    createdBy: "`failover`, when the node returns",
    removedBy: "The failback, or you with `zfs rename`",
  },
  {
    names: [`@${POINT_PREFIX}TIME`],
    purpose: "A [scheduled restore point](../guide/restore.md#schedule-restore-points)",
    createdBy: "`tailmox-restore-points.service`",
    removedBy: "The same unit, or `restore VMID scheduled --delete`",
  },
  {
    names: [`@${ORIGIN_PREFIX}ID`, `@${TWIN_PREFIX}ID`],
    purpose: "These let Proxmox delete a snapshot whose content a saved state needs",
    createdBy: "`restore`",
    removedBy: "`tailmox-restore-points.service`, once nothing needs them",
  },
  {
    names: [`${SAVED_PREFIX}VMID-TIME-VOLUME`],
    purpose:
      "Saved [unreplicated changes](../trouble/failover-cases.md#special-cases-of-a-failback), a state from before a restore, or a whole disk",
    createdBy: "`tailmox-takeover.service`, `tailmox-compare.service`, `restore`, `failback --undo`",
    removedBy: "`failover --unreplicated VMID --delete` or `restore --delete`, which destroy the data",
  },
  {
    names: [`${RESTORING_PREFIX}VMID-TIME-VOLUME`],
    purpose: "The clone of a restore point, until it has taken the disk's place",
    createdBy: "`restore`, `failover --from`",
    removedBy: "The same command, which renames it",
  },
  {
    names: [`${MOUNTED_PREFIX}VMID-POINT-VOLUME`],
    purpose: "The clone of a mounted restore point",
    createdBy: "`restore --mount`",
    removedBy: "`restore VMID --unmount`",
  },
  {
    names: [`vm-VMID${TEST_INFIX}N`, `subvol-VMID${TEST_INFIX}N`],
    purpose: "The disks of test guests, which have the tag `tailmox-rehearsal` and VMIDs from 999999000",
    createdBy: "`failover --test`",
    removedBy: "The end of the test, or the next test if it was interrupted",
  },
];
