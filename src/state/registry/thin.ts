import type { Installed } from "./installed.ts";

/** The logical volumes that only LVM-thin needs. Saved data and clones have the same names as on ZFS. */
export const THIN_OBJECTS: readonly Installed[] = [
  {
    names: ["tmx_VOLUME_sync-TIME-ID"],
    purpose: "A disk of a replica. On the guest's node, it is the base of the next sync.",
    createdBy: "Each sync",
    removedBy: "The next sync, `replicate --remove`, or `tailmox-thin.service` before the pool fills up",
  },
  {
    names: ["tmx_VOLUME_auto-TIME"],
    purpose: "A disk of a [scheduled restore point](../guide/restore.md#schedule-restore-points)",
    createdBy: "`tailmox-restore-points.service`, and a sync on its target",
    removedBy:
      "The same, `restore VMID scheduled --delete`, or `tailmox-thin.service` before the pool fills up",
  },
  {
    names: ["tmxpart_NAME"],
    purpose: "A snapshot or a copy that is not complete yet",
    createdBy: "A sync, a scheduled restore point, `restore`",
    removedBy: "The same work, which renames it, or `tailmox-thin.service` before the pool fills up",
  },
  {
    names: ["tmxnew_VOLUME"],
    purpose: "A disk that is being made from a replica",
    createdBy: "`failover`, `migrate`, `failback`, `remove`",
    removedBy:
      "The same work, which renames it, or `tailmox-takeover.service` if the guest stays on its node",
  },
  {
    names: ["tailmox-dir-ID", "tailmox-dir-ID.VERSION", "tailmox-dir-ID.USE-VERSION"],
    purpose: "The [mirror of a directory](../howto/directories.md), its versions, and their clones",
    createdBy: "`tailmox-directories.service`, a failover or its test, and `restore --mount`",
    removedBy: "`replicate --remove DIRECTORY`. Versions and clones also go when they are no longer needed.",
  },
  {
    names: ["tmx_repair-POOL"],
    purpose: "An empty volume, whose creation makes LVM finish an interrupted command",
    createdBy: "`tailmox-thin.service`, after a power failure",
    removedBy: "The same, a moment later",
  },
  {
    names: ["snap_SAVED_NAME", "tmx_SAVED_auto-TIME"],
    purpose: "The snapshots and restore points of a volume that has become saved data",
    createdBy: "Whatever saves the volume",
    removedBy: "The command that deletes the saved data",
  },
];
