/** Says why a node has no replica of a volume, in the words of the guest's protection plan. */

import type { ClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { isSameSite } from "../../cluster/sites/sites.ts";
import { backingOf, isAtSiteOf } from "../../cluster/storages/locate.ts";
import type { Section } from "../../pve/files/section-file.ts";
import type { GuestVolume } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { blockingDisks } from "../../replica-plan/plan.ts";
import type { UnreplicatedDisk } from "../../replica-plan/types.ts";
import { describeObstacles, fixOf, refersOn, whyOf } from "../../replica-plan/wording.ts";
import type { VolumeCode } from "../assessment.ts";
import type { Context } from "./context.ts";
import { moveAdvice } from "./storages.ts";

export function jobsOfGuest(
  { jobs }: Pick<ClusterFacts, "jobs">,
  { id, home }: Pick<GuestSetup, "id" | "home">,
) {
  return jobsOf({ jobs, homes: new Map([[id, home]]) }, id);
}

/** The nodes on which a job keeps a replica of the guest. A job that is being removed keeps none. */
export function replicaNodes(
  cluster: Pick<ClusterFacts, "jobs">,
  guest: Pick<GuestSetup, "id" | "home">,
): string[] {
  return jobsOfGuest(cluster, guest).flatMap((job) => (job.isBeingRemoved ? [] : job.target));
}

/** Why a node does not have a volume. */
export interface Missing {
  readonly code?: VolumeCode | undefined;
  readonly why: string;
  readonly fix: string;
  /** The node may have it, but could not tell. */
  readonly isUnknown?: boolean;
  /** Proxmox refuses to migrate a guest with this volume. */
  readonly stopsMigration?: boolean;
  /** Its storage fails together with the node or the site, so a backup may take its place. */
  readonly isLost?: boolean;
  /** No storage of the two nodes could hold a replica. */
  readonly needsBackup?: boolean;
}

export function unreplicated({ plan }: Context, { volid }: GuestVolume): UnreplicatedDisk | undefined {
  const disk = plan.disks.find(({ volume }) => volume.volid === volid);
  return disk?.fate === "replicated" ? undefined : disk;
}

/** A volume that could be replicated gets the reasons of those that block it, so that the advised command is not refused. */
export function withoutReplica(context: Context, volume: GuestVolume): Missing {
  const { guest, node, plan } = context;
  const [own, blocking] = [unreplicated(context, volume), blockingDisks(plan)];
  const isAlone = own && !blocking.includes(own);
  const disks = isAlone ? [own] : blocking;
  const described = isAlone ? { why: whyOf(plan, own), fix: fixOf(plan, own) } : describeObstacles(plan);
  if (!described)
    return {
      code: "no-replica",
      why: `${node.name} has no replica of ${volume.volid}`,
      fix: `tailmox replicate ${guest.id} ${node.name}`,
    };
  const needsBackup = disks.some(({ remedy }) => remedy.code === "back-up");
  const fix = needsBackup ? described.fix : thenReplicate(context, described.fix, disks);
  return { code: disks[0]?.reason, why: described.why, fix, needsBackup };
}

function thenReplicate(
  { cluster, guest, node }: Context,
  fix: string,
  disks: readonly UnreplicatedDisk[],
): string {
  const hasJob = replicaNodes(cluster, guest).includes(node.name);
  return disks.some(refersOn) || hasJob ? fix : `${fix}; then tailmox replicate ${guest.id} ${node.name}`;
}

/** The fix for a volume on a shared storage that fails together with the guest's node or site. */
export function offLostStorage(context: Context, volume: GuestVolume): string {
  const disk = unreplicated(context, volume);
  if (!disk) return moveAdvice(context, volume.slot);
  const fix = fixOf(context.plan, disk);
  return disk.remedy.code === "move" ? thenReplicate(context, fix, [disk]) : fix;
}

/** Whether offering a shared storage to the node would protect the guest as far as that node can. */
export function isWorthOffering({ cluster, guest, node }: Context, storage: Section): boolean {
  const { machines } = backingOf(cluster, storage, guest.home);
  return (
    isSameSite(cluster.settings, guest.home, node.name) !== false ||
    (machines.length > 0 && machines.every((one) => isAtSiteOf(cluster, one, guest.home) === false))
  );
}
