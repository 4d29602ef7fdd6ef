import { isRecent } from "../../ages.ts";
import type { ClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { failoversOf, type InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { describeSpace } from "../../cluster/storages/space.ts";
import { utcTime } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import { needsConsent, type Obstacle, verdictOf } from "../../placement/assessment.ts";
import type { NodeFacts } from "../../placement/node-facts.ts";
import { type GuestSetup, haServiceId } from "../../pve/guests/guest.ts";
import { jobsOf, type ReplicationJob } from "../../pve/replication/jobs.ts";
import { isOpen } from "../../state/records/failovers.ts";
import { awaitedSync } from "../../state/records/initial-syncs.ts";
import { hasListedReplicas } from "../../storage/probed.ts";
import { propertiesOf } from "../../storage/properties.ts";
import type { Finding } from "../finding.ts";
import { fixesOf, formatProblems, type GuestProtection } from "../guest-protection.ts";
import { runAdvice } from "./data.ts";

const DAY_MS = 86_400_000;

/**
 * Finds the guests that a failover would not start as they are. A replication job shows that somebody means to protect
 * a guest, so the others cause no finding. Neither does a replica on a node that did not answer, which is reported as
 * such.
 */
export function guestFindings(
  { members }: InspectedCluster,
  cluster: ClusterFacts,
  nodes: readonly NodeFacts[],
  protections: readonly GuestProtection[],
): Finding[] {
  const failovers = failoversOf(members).filter(isOpen);
  const homes = new Map(protections.map(({ guest }) => [guest.id, guest.home]));
  const jobsByGuest = Map.groupBy(jobsOf({ jobs: cluster.jobs, homes }), ({ guest }) => guest);
  return protections.flatMap(({ guest, assessment }): Finding[] => {
    const { id, home, title } = guest;
    const { node, source, obstacles, adjustments, unknowns } = assessment;
    const jobs = jobsByGuest.get(id) ?? [];
    const targets = jobs.flatMap(({ target, isBeingRemoved }) => (isBeingRemoved ? [] : target));
    const owner = members.find(({ name }) => name === home);
    const syncs = owner?.initialSyncs ?? [];
    // Even a cancelled sync keeps its job paused, and only its service may enable that.
    const isPausedBySync = syncs.some((sync) => sync.guest === id);
    const isUntried = targets.every((target) =>
      owner?.untriedJobs?.some((job) => job.guest === id && job.target === target),
    );
    const there = nodes.find(({ name }) => name === node);
    if (targets.length === 0 || !there?.hardware) return [];
    // A guest whose first replica is still on its way has not lost anything.
    if (source.kind === "none" && (awaitedSync(syncs, id) || isUntried)) return [];
    // Its job must stay paused until the unreplicated changes on that node are saved, which is a finding of its own.
    if (failovers.some((one) => one.guest === id && one.fromNode === node)) return [];

    const about = { guest: id, members: [home, ...targets], fix: fixesOf(assessment).join(". Also: ") };
    const lacking = adjustments.filter((one) => needsConsent(one) && !one.awaitsMirror);
    const problems =
      source.kind === "none" && !hasListedReplicas(there, guest) ? [] : [...obstacles, ...lacking];
    const reasons = formatProblems(problems);
    const blockers = obstacles.filter((one) => problems.includes(one));
    // One finding about the pool stands for all of its guests.
    const isPoolReported = members.some(
      ({ name, replicatedPools }) => name === node && replicatedPools?.length,
    );
    const isAboutPool = (why: string) =>
      isPoolReported && [...(there.space?.values() ?? [])].some((one) => describeSpace(node, one) === why);
    const job = jobs.find(({ target }) => target === node);
    // The replica keeps ageing whatever else is wrong, and the other finding may be mere advice.
    const disabled =
      source.kind === "replica" && job && !isPausedBySync && !jobs.some(({ isEnabled }) => isEnabled)
        ? [{ ...about, ...disabledJobFinding(members, guest, job, source.syncedMs) }]
        : [];
    if (blockers.length > 0 && blockers.every(({ why }) => isAboutPool(why))) return disabled;
    if (blockers.length > 0) {
      // HA's obstacles do not depend on the node that could start the guest.
      const what = `${title} ${blockers.every(({ key }) => key === "ha") ? "may stay off" : `cannot start on ${node}`} if ${home} fails: ${reasons}`;
      return [{ ...about, id: "guest-cannot-start", what, ...weightOf(guest, blockers) }, ...disabled];
    }
    if (disabled.length > 0) return disabled;
    if (reasons !== "") {
      // The owner has been told what a replica lacks, and a new disk arrives with the next run.
      const level = lacking.some(({ kind }) => kind === "script") ? "danger" : "advice";
      const mayChoose = lacking.some(({ kind, code }) => kind === "data" && code !== "not-synced");
      const fix = mayChoose
        ? `${about.fix}. Or, to do without it: tailmox replicate --leave-out ${id}`
        : about.fix;
      const what = `${title} would be incomplete on ${node} if ${home} fails: ${reasons}`;
      const why = "A failover starts it without that, and only with --accept-risk missing-data.";
      return [{ ...about, id: "guest-incomplete", level, what, why, fix }];
    }
    const ofHa: Finding = {
      ...about,
      id: "guest-ha-thin",
      level: "advice",
      what: `HA cannot start ${title} from its replica on LVM-thin`,
      why: `Proxmox knows nothing of that replica. If ${home} fails, the guest stays off until you run: tailmox failover ${home}`,
      fix: `move its disks to ZFS, or take it out of HA: ha-manager remove ${haServiceId(guest)}`,
    };
    if (verdictOf(assessment) !== "unknown" || unknowns.every(isAboutPool))
      return guest.ha === "started" && job && !propertiesOf(job.kind).canHaStartReplica ? [ofHa] : [];
    return [
      {
        ...about,
        id: "guest-unconfirmed",
        level: "advice",
        what: `${title} may not start on ${node} if ${home} fails: ${unknowns.join("; ")}`,
        why: "A failover would try to start it.",
        fix: `try it: tailmox failover ${home} ${id} --test`,
      },
    ];
  });
}

function disabledJobFinding(
  members: InspectedCluster["members"],
  { home, title }: GuestSetup,
  { id, kind, guest, target }: ReplicationJob,
  syncedMs: number,
): Omit<Finding, "members"> {
  return {
    id: "replication-disabled",
    // A short pause is usually deliberate.
    level: isRecent(syncedMs, clock.now(), DAY_MS) ? "advice" : "danger",
    what: `replication job ${id} of ${title} is disabled, and its replica is from ${utcTime(syncedMs)} UTC`,
    why: `If ${home} fails, all changes since then are lost.`,
    fix: runAdvice(
      members,
      target,
      `on ${home}: ${propertiesOf(kind).hasProxmoxJobs ? `pvesr enable ${id}` : `tailmox replicate ${guest} ${target}`} (its next run overwrites the replica)`,
    ),
  };
}

export function weightOf(
  { ha, home }: GuestSetup,
  blockers: readonly Obstacle[],
  protection = "It has a replication job",
): Pick<Finding, "level" | "why"> {
  if (ha === "disabled")
    return { level: "advice", why: "It is switched off on purpose, and a failover leaves it off." };
  // Free memory changes all the time, and a failover can be told to overcommit it.
  if (blockers.every(({ override, isTooLarge }) => override === "overcommit" && !isTooLarge)) {
    const why = `The guests of ${home} do not all fit. A failover starts this one only with --accept-risk memory.`;
    return { level: "advice", why };
  }
  return { level: "danger", why: `${protection}, but a failover would not start it.` };
}
