/** What has to hold before replication on LVM-thin is switched on, and what the owner has to know about it. */

import { throwAll, UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import { detail, type Loss } from "../../host/plan.ts";
import { snapshotNames } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { COUNT_LIMITS, countFrom, describeCount, renewalAdvice } from "../../storage-tools/lvm/counters.ts";
import { type LvName, lvPath } from "../../storage-tools/lvm/list.ts";
import { escaped, LONGEST_GROUP } from "../../storage-tools/lvm/names.ts";
import { thinObstacles } from "../../storage-tools/lvm/support.ts";
import { FULL_POOL } from "./part.ts";
import type { ThinNode } from "./pools.ts";

/** Throws E_COPY_STORAGE for an unsafe kernel on one of these nodes. */
export async function assertSafeKernels(...nodes: readonly Reader[]): Promise<void> {
  const kernels = (await Promise.all(nodes.map(thinObstacles))).flat().map(
    ({ what, fix }) =>
      new UserError("E_COPY_STORAGE", what, {
        likely:
          "a discard on a replicated disk can trigger that bug, and all guests in the pool could lose data",
        fix: `${fix}. To replicate with this kernel anyway: tailmox replicate VMID NODE --accept-risk thin-kernel`,
      }),
  );
  throwAll(kernels);
}

/** A volume group of the default size cannot list two versions of many more disks, and a sync needs both. */
const MOST_DISKS = 128;

/** Throws E_COPY_STORAGE if LVM could not hold the versions of these volumes. `pools` are theirs on both nodes. */
export function assertWithinLimits(
  title: string,
  volumes: readonly string[],
  pools: readonly LvName[],
): void {
  if (volumes.length > MOST_DISKS)
    throw new UserError(
      "E_COPY_STORAGE",
      `${title} has ${volumes.length} disks, but a replica on LVM-thin can have only ${MOST_DISKS}`,
      {
        likely: "the area in which LVM lists its volumes is too small for the snapshots of more",
        fix: 'delete unused disks, or leave some disks out with their option "Skip replication"',
      },
    );
  const long = pools.find(({ vg }) => escaped(vg).length > LONGEST_GROUP);
  if (long)
    throw new UserError(
      "E_COPY_STORAGE",
      `the name of the volume group ${long.vg} has more than ${LONGEST_GROUP} characters, where a hyphen counts twice`,
      {
        likely: "LVM limits the names of a group and a volume together, so none would be left for snapshots",
        fix: "stop its guests, give the group a shorter name with vgrename, and correct it in /etc/pve/storage.cfg",
      },
    );
}

/** Throws E_COPY_STORAGE if a pool of these volumes must not take further snapshots for this purpose. */
export async function assertCountLeft(
  node: Reader,
  thin: ThinNode,
  volumes: readonly string[],
  purpose: "sync" | "command",
): Promise<void> {
  for (const pool of new Set(thin.pools.values())) {
    if (!volumes.some((name) => thin.isPlaceOf(name, { vg: pool.vg, pool: pool.name }))) continue;
    const count = await countFrom(node, pool, COUNT_LIMITS[purpose]);
    if (count !== undefined)
      throw new UserError("E_COPY_STORAGE", describeCount(lvPath(pool), node.name, count), {
        likely: "the pool would damage its volumes beyond its last snapshot, so tailmox takes no more",
        fix: renewalAdvice(lvPath(pool), node.name),
      });
  }
}

// These are constants, so that a plan can drop the repetitions for several guests.
const PAUSES = detail(
  "On LVM-thin, each sync briefly freezes or pauses the guest for a snapshot. A guest with a job also gets the scheduled restore points, if you have set any. More: tailmox help lvm-thin",
  "On LVM-thin, each sync briefly freezes or pauses the guest.",
);
const OWN_SNAPSHOTS = detail("Snapshots that you take in Proxmox are not replicated on LVM-thin.");

export function thinNotes(guest: GuestSetup): Loss[] {
  const { title, home, ha } = guest;
  const snapshots = snapshotNames(guest).join(", ");
  return [
    PAUSES,
    FULL_POOL,
    snapshots === ""
      ? OWN_SNAPSHOTS
      : `!! The snapshots of ${title} are not replicated, and exist only on ${home}: ${snapshots}.`,
    ...(ha === undefined
      ? []
      : [
          `!! HA cannot start ${title} from a replica on LVM-thin. If ${home} fails, run: tailmox failover ${home}`,
        ]),
  ];
}
