/** The last step of a guest's protection: whether it needs a backup at another site, and which job makes it. It is pure. */

import type { ClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { awaitsItsStorages } from "../cluster/guests/former-storages.ts";
import { hasNoReplicaTag } from "../cluster/replicas/remembered.ts";
import { isSameSite } from "../cluster/sites/sites.ts";
import { backingOf, isAtSiteOf } from "../cluster/storages/locate.ts";
import type { Section } from "../pve/files/section-file.ts";
import type { BackupJob } from "../pve/guests/backup-jobs.ts";
import { savedDisks } from "../pve/guests/backup-target.ts";
import { hasTag, isSet, systemDiskOf } from "../pve/guests/config.ts";
import { allowsFuse } from "../pve/guests/fuse.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { isAvailableOn, isShared, storageOf } from "../pve/guests/storage.ts";
import { folderOf } from "../pve/guests/storage-location.ts";
import { jobsOf } from "../pve/replication/jobs.ts";
import { longestPauseMs } from "../pve/replication/schedule.ts";
import { hasTrait } from "../pve/traits/storage-types.ts";
import type { AdjustmentRecord } from "../state/records/adjustments.ts";
import { COPIES_STORAGE, NO_BACKUP_TAG, STOP_TAG } from "../state/records/backup-copies.ts";
import { isTestVmid } from "../state/records/scheduled-tests.ts";
import { isDaily } from "./backup-age.ts";
import { planReplica, stepOf } from "./plan.ts";

export type BackupPlan =
  | { readonly step: "none"; readonly reason: "unwanted" | "one-site" | "replica" | "offsite-disks" }
  /** `jobs` are all of the owner's that write to another site, because a failover restores the newest backup of any. */
  | { readonly step: "none"; readonly reason: "offsite-job"; readonly jobs: readonly BackupJob[] }
  /** One of the owner's jobs writes archives at the guest's own site. */
  | { readonly step: "copy"; readonly job: BackupJob; readonly storage: string }
  /**
   * tailmox's job backs it up. In the mode "suspend", vzdump first copies all of a container's files. `rareJob` is a job of
   * the owner that would have served if it ran every day.
   */
  | {
      readonly step: "back-up";
      readonly mode: "snapshot" | "suspend" | "stop";
      readonly rareJob?: BackupJob;
    };

export interface BackupFacts {
  readonly cluster: ClusterFacts;
  readonly nodes: readonly string[];
  readonly adjustments: readonly AdjustmentRecord[];
  /** Whether a replica is on its way to a guest that has no job yet. */
  awaitsReplica(guest: GuestSetup): boolean;
  readonly nowMs: number;
}

/** A node whose site is not known may well be at another one. */
export function offsiteNodes({ cluster, nodes }: BackupFacts, home: string): string[] {
  return nodes.filter((node) => node !== home && isSameSite(cluster.settings, home, node) !== true);
}

/** `jobs` are those that back the guest up on its node. */
export function planBackup(guest: GuestSetup, jobs: readonly BackupJob[], facts: BackupFacts): BackupPlan {
  const { cluster, nowMs } = facts;
  const system = systemDiskOf(guest);
  const targets = offsiteNodes(facts, guest.home);
  if (!system?.storageId || !wantsBackup(guest)) return { step: "none", reason: "unwanted" };
  if (targets.length === 0) return { step: "none", reason: "one-site" };
  const isOffsite = (storage: Section) => {
    const { machines } = backingOf(cluster, storage, guest.home);
    const isAway =
      machines.length > 0 && machines.every((one) => isAtSiteOf(cluster, one, guest.home) === false);
    return isAway && targets.some((node) => isAvailableOn(storage, node));
  };
  const onSystem = storageOf(cluster.storages, system.volid);
  const reason =
    onSystem && isShared(onSystem)
      ? isOffsite(onSystem) && "offsite-disks"
      : getsReplica(guest, facts, targets) && "replica";
  if (reason) return { step: "none", reason };

  const pauseOf = ({ options }: BackupJob) =>
    longestPauseMs(options.get("schedule") ?? "", nowMs) ?? Infinity;
  const owners = jobs
    .filter((job) => Number.isFinite(pauseOf(job)))
    .sort((a, b) => pauseOf(a) - pauseOf(b))
    .flatMap((job) => {
      const storage = cluster.storages.find(({ id }) => id === job.options.get("storage"));
      return storage && storage.id !== COPIES_STORAGE ? { job, storage } : [];
    });
  // A Proxmox Backup Server has no files that could be copied.
  const usable = owners.filter(({ storage }) => isOffsite(storage) || folderOf(storage, "backup"));
  const offsite = usable.flatMap(({ job, storage }) => (isOffsite(storage) ? job : []));
  const byOwner = (some: typeof usable): BackupPlan | undefined =>
    some.some(({ storage }) => isOffsite(storage))
      ? { step: "none", reason: "offsite-job", jobs: offsite }
      : some[0] && { step: "copy", job: some[0].job, storage: some[0].storage.id };
  const daily = byOwner(usable.filter(({ job }) => isDaily(pauseOf(job))));
  if (daily) return daily;

  const rare = usable[0] && { rareJob: usable[0].job };
  // Proxmox does not stop a guest that HA manages.
  if (hasTag(guest, STOP_TAG) && guest.ha !== "started") return { step: "back-up", mode: "stop", ...rare };
  // tailmox's job may have to skip such a container every night (src/backups/fuse.ts), and a weekly backup is better than none.
  const weekly = allowsFuse(guest) && byOwner(usable);
  if (weekly) return weekly;
  const mode = guest.tool === "pct" && lacksSnapshots(guest, cluster) ? "suspend" : "snapshot";
  return { step: "back-up", mode, ...rare };
}

/** Whoever keeps a guest from being replicated does not want its data to cross the link in another form. */
export function wantsBackup(guest: GuestSetup): boolean {
  const isTemporary = isTestVmid(guest.id) || guest.settings.get("lock") === "create";
  return (
    !isTemporary && !isSet(guest, "template") && !hasTag(guest, NO_BACKUP_TAG) && !hasNoReplicaTag(guest)
  );
}

/** That a guest could have a replica protects nothing (docs/dev/decisions.md#backups-for-guests-without-a-replica). */
function getsReplica(guest: GuestSetup, facts: BackupFacts, targets: readonly string[]): boolean {
  const { cluster, adjustments } = facts;
  const jobs = jobsOf(cluster, guest.id).filter(({ isBeingRemoved }) => !isBeingRemoved);
  const isComing = () => facts.awaitsReplica(guest) && !awaitsItsStorages(cluster, adjustments, guest);
  return targets.some((node) => {
    const plan = planReplica(guest, cluster, node);
    return (
      stepOf(plan) !== "none" && (jobs.some(({ target }) => target === node) || (!plan.mayHang && isComing()))
    );
  });
}

/** Proxmox defines "local" even if storage.cfg does not. */
function lacksSnapshots(guest: GuestSetup, { storages }: ClusterFacts): boolean {
  return savedDisks(guest).some(({ volid }) => {
    const storage = storageOf(storages, volid);
    return !storage || hasTrait(storage, "files") || hasTrait(storage, "noSnapshots");
  });
}
