import type { Problem } from "../../../model/problem.ts";
import { isReplicated, volumesOf } from "../../../pve/guests/config.ts";
import { mayHangWhenFrozen } from "../../../pve/guests/fuse.ts";
import type { GuestSetup } from "../../../pve/guests/guest.ts";
import type { ClusterConfig } from "../../../pve/nodes.ts";
import { jobsOf } from "../../../pve/replication/jobs.ts";
import { isThin } from "../../../storage/volume-names.ts";

/** A container on LVM-thin keeps its syncs when it gets FUSE or a second volume, but they promise less (quiesce.pl). */
export function unfrozenSyncs(config: ClusterConfig, guest: GuestSetup): Omit<Problem, "members">[] {
  const wanted = new Set(volumesOf(guest).flatMap((volume) => (isReplicated(volume) ? volume.volid : [])));
  const volumes = guest.disks.flatMap(({ volid, dataset }) =>
    wanted.has(volid) && dataset !== undefined && isThin(dataset) ? dataset : [],
  );
  if (!mayHangWhenFrozen(guest, volumes)) return [];
  if (!jobsOf(config, guest.id).some(({ kind }) => kind === "thin")) return [];
  return [
    {
      id: "replica-not-frozen",
      level: "advice",
      what: "the volumes in the replica of GUESTS may be a moment apart",
      why:
        "A sync does not freeze a container while it uses FUSE, because it could hang. Each volume is consistent in " +
        "itself, but an application that writes to several of them may need a repair after a failover.",
      fix: "keep each application's data on one volume. If the container does not need FUSE, clear it under Options > Features",
    },
  ];
}
