/** Finds the guests of one node that lack a replica. It reads only files, because it runs every few minutes. */

import { type Activity, activitiesOf } from "../../activity/activity.ts";
import { findLeftLock, isHarmless, type LeftLock } from "../../activity/left-locks.ts";
import { readActivityFacts } from "../../activity/read.ts";
import { hindranceTo } from "../../activity/rules.ts";
import { awaitsItsStorages } from "../../cluster/guests/former-storages.ts";
import {
  hasNoReplicaTag,
  NO_REPLICA_TAG,
  observeJobs,
  type ReplicaRecords,
  readFailedOver,
  recordOf,
} from "../../cluster/replicas/remembered.ts";
import { isSameSite, siteOf } from "../../cluster/sites/sites.ts";
import { readState } from "../../host/state-file.ts";
import { unix } from "../../host/unix-text.ts";
import { allVolumesOf, isReplicated, systemDiskOf } from "../../pve/guests/config.ts";
import { type GuestSetup, readConfigFiles, setupOf } from "../../pve/guests/guest.ts";
import { isAvailableOn } from "../../pve/guests/storage.ts";
import { HA_RESOURCES, requestedState } from "../../pve/ha/resources.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { guestOfJob, jobsOf, type ReplicationJob } from "../../pve/replication/jobs.ts";
import { hasOtherMarks } from "../../pve/replication/thin-jobs.ts";
import { planReplica, stepOf } from "../../replica-plan/plan.ts";
import type { ReplicaPlan } from "../../replica-plan/types.ts";
import { readAdjustments } from "../../state/records/adjustments.ts";
import type { InitialSync } from "../../state/records/initial-syncs.ts";
import type { LostJob, ReplicaRecord } from "../../state/records/replicas.ts";
import { RESTORES_STATE } from "../../state/records/restores.ts";
import { AUTO_REPLICATE, REPLICATE_THIN } from "../../state/settings/keys.ts";
import type { Settings } from "../../state/settings/settings.ts";
import { isThin } from "../../storage-tools/volume-names.ts";
import { isClone } from "../../versions/clone-config.ts";
import { withLeftOut } from "../left-out.ts";
import { readQueue } from "../queue.ts";

export interface ClusterView {
  readonly config: ClusterConfig;
  readonly settings: Settings;
  readonly records: ReplicaRecords;
}

export interface Survey {
  readonly source: PveNode;
  readonly queue: readonly InitialSync[];
  readonly guests: readonly Surveyed[];
}

export interface Surveyed {
  readonly guest: GuestSetup;
  /** Its record as it should be stored. */
  readonly record: ReplicaRecord;
  /** The lost jobs that the owner has to be told about. */
  readonly missed: readonly LostJob[];
  /** The nodes that have taken the place of a removed node with its replica. */
  readonly replacements: readonly string[];
  /** Whether automatic replication has to find it a node at another site. */
  readonly needsOffsite: boolean;
  /** Why automatic replication passes it over, unless that is for having a replica. */
  readonly skipped: string | undefined;
  /** What has to end before its initial sync may be queued. */
  readonly busy: string | undefined;
  readonly leftLock: LeftLock | undefined;
  readonly isQueued: boolean;
  /** One for each of its jobs and initial syncs, unless that is for another kind of storage than its disks. */
  readonly plans: readonly ReplicaPlan[];
}

/** Throws if one of the state files cannot be used. */
export async function surveyNode(view: ClusterView, source: PveNode, home: string): Promise<Survey> {
  const { config, settings, records } = view;
  const { here } = config;
  const [files, queue, facts, failedOver, restores, adjustments, resources = ""] = await Promise.all([
    readConfigFiles(here, home),
    readQueue(source),
    readActivityFacts(config, "auto", [...config.homes.keys()], source),
    readFailedOver(here),
    readState(here, RESTORES_STATE),
    readAdjustments(here),
    here.text(HA_RESOURCES),
  ]);
  const stalled = queue.find(({ stage, trouble }) => stage === "handing over" && trouble?.fix);
  const whyBusy = (guest: GuestSetup, left: LeftLock | undefined) =>
    hindranceTo(
      "auto",
      guest,
      activitiesOf(facts, guest).filter((one) => !isHarmless(one, left)),
    )?.why ??
    (stalled && `the initial sync of guest ${stalled.guest} has stalled`);
  const seen = { members: [...config.members.keys()], settings, failedOver, queue };
  const jobs = Map.groupBy(jobsOf(config), ({ guest }) => guest);
  const sections = Map.groupBy(config.jobs, ({ id }) => guestOfJob(id));
  // A guest may have arrived or left since the list of guests was read.
  const guests = files
    .filter(({ id, text }) => text !== "" && config.homes.get(id) === home)
    .map(async ({ id, tool, text }): Promise<Surveyed> => {
      const guest = setupOf({ id, tool, home, ha: requestedState(resources, id) }, text, config.storages);
      const own = jobs.get(id) ?? [];
      // On LVM-thin, the job of a deleted guest stays until the service notices. If it were recorded for the next guest
      // with this VMID, its end would count as the owner's decision, and that guest would never get a replica.
      const isInDoubt = (sections.get(id) ?? []).some((job) => hasOtherMarks(job, guest));
      const plans = isInDoubt ? [] : plansOf(config, guest, own, queue);
      const record = isInDoubt
        ? recordOf(records.get(id), guest)
        : withLeftOut(observeJobs(records.get(id), guest, own, seen), plans);
      const isRestored = restores?.restores.some(
        (one) => one.vmid === id || (one.guest === id && !one.isTest),
      );
      const unfit = isRestored
        ? "it is being restored"
        : (whyUnfit(view, guest, text) ??
          (isInDoubt ? "its job may be that of an earlier guest with this VMID" : undefined) ??
          (awaitsItsStorages(config, adjustments, guest) ? RESTORED : undefined));
      const isQueued = queue.some((sync) => sync.guest === id && !sync.cancelled);
      const kinds = activitiesOf(facts, guest).map(({ kind }) => kind);
      // tailmox's own work takes locks without a task, and has findings of its own if it is interrupted.
      const isOurs = isRestored || kinds.some((kind) => LOCKING.includes(kind));
      const leftLock = isOurs ? undefined : await findLeftLock(source, guest);
      const busy = whyBusy(guest, leftLock);
      return { guest, record, isQueued, plans, busy, leftLock, ...needsOf(view, guest, record, unfit) };
    });
  return { source, queue, guests: await Promise.all(guests) };
}

const LOCKING: readonly Activity["kind"][] = ["exchanging", "failing over"];

function plansOf(
  config: ClusterConfig,
  guest: GuestSetup,
  jobs: readonly ReplicationJob[],
  queue: readonly InitialSync[],
): ReplicaPlan[] {
  const kinds = new Map([
    ...queue
      .filter((sync) => sync.guest === guest.id && !sync.cancelled)
      .map(({ target, isThin }) => [target, isThin ? "thin" : "zfs"] as const),
    ...jobs
      .filter(({ isBeingRemoved }) => !isBeingRemoved)
      .map(({ target, kind }) => [target, kind] as const),
  ]);
  return [...kinds]
    .filter(([target]) => config.members.has(target))
    .flatMap(([target, kind]) => {
      const plan = planReplica(guest, config, target);
      return plan.kind === kind && stepOf(plan) !== "none" ? plan : [];
    });
}

/** Why there is nothing to protect, at least for now. */
function whyUnfit({ config, settings }: ClusterView, guest: GuestSetup, text: string): string | undefined {
  if (guest.settings.get("lock") === "create") return "it is still being created or restored";
  if (isClone(guest) || isTestVm(guest, text)) return "it exists only for a test";
  if (!systemDiskOf(guest)) return "it has no disk yet";
  if (guest.disks.length === 0 || !guest.disks.every(({ isShared }) => isShared)) return undefined;
  // A storage that no other site can use protects nothing there.
  const offsite = [...config.members.keys()].filter(
    (name) => isSameSite(settings, guest.home, name) === false,
  );
  const canUse = (name: string) =>
    guest.disks.every(({ storage }) => storage && isAvailableOn(storage, name));
  return offsite.length === 0 || offsite.some(canUse) ? "its disks are on shared storage" : undefined;
}

const RESTORED = "it was restored from a backup, and its failback returns it to its former storage";

/** The marker in the description of a VM of `tailmox testbed` (src/testbed/vms.ts) counts only on the VM that it names. */
export function isTestVm({ id }: GuestSetup, text: string): boolean {
  return unix(/^#tailmox-testbed.*?vmid(?:"|%22)(?::|%3A)(\d+)/m).exec(text)?.[1] === id;
}

function needsOf(
  { config, settings }: ClusterView,
  guest: GuestSetup,
  { jobs, lost }: ReplicaRecord,
  unfit: string | undefined,
): Pick<Surveyed, "missed" | "replacements" | "needsOffsite" | "skipped"> {
  if (unfit !== undefined) return { missed: [], replacements: [], needsOffsite: false, skipped: unfit };
  const isTagged = hasNoReplicaTag(guest);
  const taken = new Set([guest.home, ...jobs.flatMap(({ nodes }) => nodes)]);
  const missed = lost.filter(
    ({ cause, wasTagged }) =>
      (cause === "node" || (cause === "deleted" && jobs.length === 0)) && (!isTagged || wasTagged),
  );
  const restorable = isTagged ? [] : lost.filter(isRestorable);
  const replacements = [...config.members.keys()].filter(
    (name) =>
      !taken.has(name) &&
      restorable.some((job) =>
        config.members.has(job.target) ? name === job.target : isNewAtSite(job, name, settings),
      ),
  );
  // A job to a node of unknown site may well be offsite.
  const isOffsite = [...taken].some((name) => isSameSite(settings, guest.home, name) !== true);
  const skipped = isOffsite ? undefined : whyExcluded(guest, lost, settings);
  const needsOffsite = !isOffsite && skipped === undefined && settings.get(AUTO_REPLICATE) === true;
  return { missed, replacements, needsOffsite, skipped };
}

/** Whether automatic replication is seeing to a guest's replica, by what its node has recorded in /etc/pve. */
export function awaitsReplica(
  guest: GuestSetup,
  stored: ReplicaRecord | undefined,
  settings: Settings,
): boolean {
  const { claim, isRefused, lost } = recordOf(stored, guest);
  const isWanted = settings.get(AUTO_REPLICATE) === true && whyExcluded(guest, lost, settings) === undefined;
  return claim !== undefined || (isWanted && !isRefused);
}

function whyExcluded(guest: GuestSetup, lost: readonly LostJob[], settings: Settings): string | undefined {
  if (guest.pools.some(isThin) && settings.get(REPLICATE_THIN) === false)
    return `it is on LVM-thin, and ${REPLICATE_THIN.key} is off`;
  if (hasNoReplicaTag(guest)) return `it has the tag ${NO_REPLICA_TAG}`;
  if (lost.length > 0 && !lost.some(isRestorable))
    return "you removed or disabled its job (tailmox replicate VMID NODE creates a new one)";
  return allVolumesOf(guest).some((volume) => !volume.isCdrom && isReplicated(volume))
    ? undefined
    : 'its disks have "Skip replication" set';
}

export function isRestorable({ cause, isDisabled }: LostJob): boolean {
  return cause === "node" && !isDisabled;
}

/** Whether a node has joined at the site of the removed one since. */
function isNewAtSite({ site, others }: LostJob, node: string, settings: Settings): boolean {
  return site !== undefined && siteOf(settings, node) === site && !others?.includes(node);
}
