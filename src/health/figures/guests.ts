/** Decides each guest's state. The assessment can be 20 minutes old, so the newer reports of the guest's node correct it. */

import { isFuture } from "../../ages.ts";
import type { ClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { failoversOf, type InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { hasNoReplicaTag } from "../../cluster/replicas/remembered.ts";
import { listed } from "../../format.ts";
import {
  type Assessment,
  dataTimeOf,
  type LeftOutItem,
  needsConsent,
  verdictOf,
} from "../../placement/assessment.ts";
import { replicaNodes } from "../../placement/checks/unreplicated.ts";
import { formatItem, volumeItem } from "../../placement/left-out.ts";
import { unmirroredDisks } from "../../placement/needs-mirror.ts";
import { whyOnlyByName } from "../../placement/selection.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { isRecentBackup } from "../../replica-plan/backup-age.ts";
import { stepOf } from "../../replica-plan/plan.ts";
import { whyOf } from "../../replica-plan/wording.ts";
import { guestsOf } from "../../state/problem.ts";
import { awaitedSync } from "../../state/records/initial-syncs.ts";
import { type KnownPoint, knownPoints } from "../../versions/known-points.ts";
import { isCopyLate } from "../checks/backups.ts";
import { strandedGuests } from "../checks/holds.ts";
import { fixesOf, formatProblems, survives } from "../guest-protection.ts";
import type { KnownGuests } from "../situation/guests.ts";
import { missingNodes, namesOf } from "../situation/missing.ts";
import type { LocatedGuest } from "../situation/schema.ts";
import { lastTests } from "../test-failovers.ts";
import { transferOf } from "../transfers.ts";
import { adviceIn } from "./advice.ts";
import type { FigureLevel, GuestFigures, RestorePoint } from "./schema.ts";
import type { GuestState } from "./states.ts";

/** What becomes of a guest if its site fails, and if only its node does. */
export interface Prospect {
  readonly guest: GuestSetup;
  readonly assessment: Assessment;
  readonly ofNode: () => Assessment | undefined;
}

const STATES: Readonly<Record<GuestState, readonly [FigureLevel, label: string]>> = {
  unprotected: ["danger", "not protected"],
  blocked: ["danger", "cannot start"],
  down: ["danger", "down"],
  "test-failed": ["danger", "test failed"],
  behind: ["danger", "out of date"],
  partial: ["danger", "incomplete"],
  "target-offline": ["danger", "target offline"],
  "same-site": ["danger", "same site only"],
  unknown: ["unknown", "unknown"],
  "first-sync": ["advice", "initial sync"],
  excluded: ["advice", "excluded"],
  "by-name": ["good", "only if named"],
  protected: ["good", "protected"],
};

type Judgement = Pick<GuestFigures, "state"> &
  Partial<Pick<GuestFigures, "detail" | "fixes" | "target" | "level" | "label" | "source">> & {
    /** What it lacks besides that which its assessment names. */
    readonly leftOut?: NonNullable<GuestFigures["leftOut"]>;
  };

/** `replicate --leave-out` does not apply to it. The owner chooses it by giving the exclusion to tailmox's own job. */
const EXCLUDED = {
  ...{ key: "exclude-path", name: "the files that its backups exclude", isData: true, needsChoice: false },
  why: "vzdump leaves them out",
};

/** Returns the function that gives the figures of one guest. Without a prospect, the guest has not been checked yet. */
export function guestFiguresOf(facts: InspectedCluster, known: KnownGuests, nowMs: number) {
  const [tests, records] = [lastTests(facts), failoversOf(facts.members)];
  const { cluster } = known;
  const missing = missingNodes(facts);
  const [unreachable, away] = [namesOf(missing.unreachable), namesOf(missing.away)];
  const offline = [...unreachable, ...away, ...namesOf(missing.disconnected)];
  const advice = adviceIn(facts);
  return (located: Omit<LocatedGuest, "failedOverFrom">, prospect: Prospect | undefined): GuestFigures => {
    const { guest: id, name, node, running } = located;
    const own = reportsOn(facts, known, id, node);
    const test = tests.get(id);
    const judged: Judgement = prospect
      ? judge({
          ...prospect,
          cluster,
          own,
          offline,
          away,
          unreachable,
          test,
          isPaused: advice.isPaused(id),
          readMs: known.readMs,
          nowMs,
        })
      : { state: "unknown", detail: "it is new, and is checked within 20 minutes" };
    const { guest, assessment } = prospect ?? {};
    const target = judged.target ?? (assessment?.source.kind === "none" ? null : assessment?.node) ?? null;
    const source = judged.source ?? assessment?.source.kind ?? "none";
    const syncedMs = source === "replica" ? 1000 * (own.stateTo(target)?.last_sync ?? 0) : 0;
    const dataMs = Math.max(syncedMs, (assessment && dataTimeOf(assessment.source)) ?? 0);
    const replica = source === "replica" && target ? { node: target, syncedMs: dataMs } : undefined;
    const { points = [], unknownOn = [node] } = guest ? knownPoints(known, records, guest, replica) : {};
    const [level, label] = STATES[judged.state];
    return {
      ...{ guest: id, name, node, running, state: judged.state, target, source },
      type: guest ? (guest.tool === "pct" ? "ct" : "vm") : null,
      level: judged.level ?? level,
      label: judged.label ?? label,
      detail: judged.detail ?? "",
      dataTime: dataMs > 0 ? Math.floor(dataMs / 1000) : null,
      leftOut: (prospect && leftOutOf(cluster, prospect, judged.state)?.concat(judged.leftOut ?? [])) ?? null,
      wouldStart:
        prospect !== undefined && STARTING.includes(judged.state) && startsUnasked(cluster, prospect),
      reach: (assessment && advice.reach(assessment)) ?? null,
      fixes: advice.fixes(id, judged.fixes ?? []),
      lastTest: test
        ? { time: Math.floor(test.atMs / 1000), outcome: test.outcome, message: test.message }
        : null,
      transfer: own.transfer,
      points: points.map(pointFigures),
      pointsUnknownOn: unknownOn,
    };
  };
}

export function pointFigures({ timeMs, ...point }: KnownPoint): RestorePoint {
  return { ...point, time: Math.floor(timeMs / 1000) };
}

/** Until the target has shown its replica, only the plan says what that lacks, and it knows nothing of devices. */
function leftOutOf(
  cluster: ClusterFacts,
  { guest, assessment }: Prospect,
  state: GuestState,
): GuestFigures["leftOut"] {
  const { source, adjustments, plan } = assessment;
  const figuresOf = (key: string, why: string, item: LeftOutItem) => ({
    ...{ key, name: formatItem(item), isData: true, why },
    needsChoice: !item.isChosen && !item.isAwaited,
  });
  if (source.kind !== "none")
    return adjustments.flatMap(
      ({ kind, key, why, items }) =>
        items?.map((item) => figuresOf(key, why, item)) ??
        (kind === "device" ? { key, name: key, isData: false, needsChoice: false, why } : []),
    );
  const isAwaited = state === "first-sync" || state === "target-offline";
  if (!isAwaited || !plan || stepOf(plan) !== "partial-replica") return null;
  return unmirroredDisks(cluster, plan).map((disk) =>
    figuresOf(disk.volume.slot, whyOf(plan, disk), volumeItem(cluster, guest, disk.volume)),
  );
}

/** In these states, the node that takes over has the guest's data and can start it. */
const STARTING: readonly GuestState[] = ["protected", "behind", "partial", "test-failed", "down"];

/** Whether a failover selects the guest by itself, and has no question about it. */
function startsUnasked(cluster: ClusterFacts, { guest, assessment }: Prospect): boolean {
  return whyOnlyByName(cluster, guest) === undefined && !assessment.adjustments.some(needsConsent);
}

/** What the guest's node has last said about it. */
function reportsOn({ members }: InspectedCluster, { cluster }: KnownGuests, id: string, node: string) {
  const home = members.find(({ name }) => name === node);
  const isOwn = ({ guest }: { readonly guest: string }) => guest === id;
  // If this node has not reported lately, the jobs are unknown, which must not count as none.
  const jobs = members.find(({ here }) => here)?.replication?.jobs ?? jobsOf(cluster);
  const problems = (home?.applied?.parts ?? []).flatMap((part) => part.problems);
  return {
    jobs: jobs.filter((job) => isOwn(job) && !job.isBeingRemoved),
    /** As the assessment has seen them. */
    earlierTargets: replicaNodes(cluster, { id, home: node }),
    isSilent: home?.silent !== undefined,
    /** What ends its syncs before any job is late. */
    standstill: [...strandedGuests({ members }), ...problems.filter((one) => one.id === "guest-locked")].find(
      ({ guest }) => guest === id,
    ),
    /** What its backups lack, although the owner has not chosen that for them. */
    exclusions: problems.filter((one) => one.id === "backup-incomplete" && guestsOf(one).includes(id)),
    stateTo: (target: string | null) =>
      home?.replication?.states.find((one) => isOwn(one) && one.target === target),
    sync: awaitedSync(home?.initialSyncs ?? [], id),
    untried: home?.untriedJobs?.find(isOwn),
    late: home?.lateCopies?.filter(isOwn) ?? [],
    tickets: home?.tickets?.filter(isOwn) ?? [],
    transfer: transferOf(home, id),
    copy: cluster.backupCopies.find((one) => isOwn(one) && one.from === node),
  };
}

interface Case extends Prospect {
  readonly cluster: ClusterFacts;
  readonly own: ReturnType<typeof reportsOn>;
  readonly offline: readonly string[];
  readonly away: readonly string[];
  readonly unreachable: readonly string[];
  readonly isPaused: boolean;
  readonly nowMs: number;
  readonly test: { readonly outcome: string; readonly message: string } | undefined;
  readonly readMs: number | undefined;
}

function judge(one: Case): Judgement {
  const { guest, assessment, test } = one;
  const verdict = verdictOf(assessment);
  const mayArrive =
    (assessment.source.kind === "none" || hasOldBackup(one)) && !one.offline.includes(guest.home);
  const waiting = withOfflineTarget(one) ?? (mayArrive ? firstSync(one) : undefined);
  if (waiting) return waiting;
  const detail = formatProblems(assessment.obstacles);
  const fixes = fixesOf(assessment);
  if (verdict === "unprotected") {
    const near = one.ofNode();
    const onSite =
      near && survives(verdictOf(near)) && `it starts on ${near.node}, unless the whole site fails`;
    if (hasNoReplicaTag(guest))
      return {
        state: "excluded",
        detail: `its tag keeps it from being replicated${onSite ? `; ${onSite}` : ""}`,
      };
    return onSite ? { state: "same-site", detail: onSite, fixes } : { state: "unprotected", detail, fixes };
  }
  if (verdict === "blocked") return { state: "blocked", detail, fixes };
  if (one.unreachable.includes(guest.home) && assessment.source.kind !== "none")
    return { state: "down", detail: assessment.unknowns.join("; ") };
  if (isFuture(dataTimeOf(assessment.source) ?? 0, one.nowMs))
    return { state: "unknown", detail: "its data is dated in the future, so its age is unknown" };
  const lag = behind(one);
  if (lag) return { state: "behind", ...lag };
  if (test?.outcome === "failed") return { state: "test-failed", detail: test.message };
  if (verdict === "unknown") return { state: "unknown", detail: assessment.unknowns.join("; ") };
  if (one.own.isSilent && assessment.source.kind === "replica" && !one.away.includes(guest.home))
    return { state: "unknown", detail: `${guest.home} has not reported whether its syncs succeed` };
  const { remarks, adjustments } = assessment;
  const lacking = adjustments
    .filter(needsConsent)
    .flatMap(({ items = [] }) => items.filter((item) => !item.isChosen));
  if (lacking.length > 0) {
    const without = `it would start without ${listed(lacking.map(formatItem))}`;
    if (adjustments.filter(needsConsent).every(({ awaitsMirror }) => awaitsMirror))
      return { state: "first-sync", label: "first mirror", detail: `${without} until that has arrived` };
    const when = lacking.every(({ isAwaited }) => isAwaited)
      ? ` until ${lacking[0]?.until ?? "its next sync"}`
      : "";
    return { state: "partial", detail: [without + when, ...remarks].join("; "), fixes };
  }
  const exclusions = assessment.source.kind === "backup" ? one.own.exclusions : [];
  if (exclusions.length > 0)
    return {
      state: "partial",
      detail: [...exclusions.map(({ what }) => what), ...remarks].join("; "),
      fixes: exclusions.map(({ fix }) => fix),
      leftOut: [EXCLUDED],
    };
  const unasked = whyOnlyByName(one.cluster, guest);
  if (!unasked) return { state: "protected", detail: remarks.join("; ") };
  const why = {
    router: "a router fails over only if you name it",
    unrecorded: `it does not start at boot, and ${guest.home} has yet to record whether it runs`,
    off: `it was off when ${guest.home} last looked, and does not start at boot`,
  }[unasked];
  return {
    state: "by-name",
    detail: [why, ...remarks].join("; "),
    ...(unasked === "unrecorded" && { level: "advice" }),
  };
}

/** A node that is off cannot start anything, whatever it had when it was last read. */
function withOfflineTarget({ assessment, own, offline, away }: Case): Judgement | undefined {
  const { source, node } = assessment;
  if (source.kind !== "none" && !offline.includes(node)) return undefined;
  const job = own.jobs.find(({ target }) => offline.includes(target));
  const target = job?.target ?? (source.kind === "none" ? own.copy?.to : node);
  if (target === undefined || !offline.includes(target)) return undefined;
  const isAway = away.includes(target);
  return {
    state: "target-offline",

    detail: `${target} is offline${isAway ? " on purpose" : ""}`,
    target,
    ...(job && own.stateTo(target)?.last_sync && { source: "replica" }),
    ...(isAway && { level: "advice" }),
  };
}

function firstSync({ assessment, own, readMs }: Case): Judgement | undefined {
  const { sync, untried, copy, jobs } = own;
  if (sync?.fix)
    return {
      state: "unprotected",
      detail: "its initial sync has stalled",
      fixes: [sync.fix],
      target: sync.target,
    };
  if (sync) return { state: "first-sync", target: sync.target };
  const untriedState = untried && own.stateTo(untried.target);
  if (untried && !untriedState?.fail_count)
    return { state: "first-sync", detail: "its job has yet to finish its first run", target: untried.target };
  const arrived = jobs.find(({ target }) => {
    const { last_sync: last = 0, duration = 0 } = own.stateTo(target) ?? {};
    const wasAwaited = !own.earlierTargets.includes(target) || lacksOnlySync(assessment);
    return wasAwaited && last > 0 && 1000 * (last + duration) > (readMs ?? Infinity);
  });
  if (arrived) {
    const detail = "its replica has arrived, and is checked within 20 minutes";
    return { state: "first-sync", detail, target: arrived.target, source: "replica" };
  }
  if (!copy || copy.obstacle || isCopyLate({ assessment, copy })) return undefined;
  const detail =
    own.tickets.length > 0 ? "" : `it is backed up on the schedule ${copy.schedule}, and then copied`;
  return { state: "first-sync", label: "first backup", detail, target: copy.to };
}

function lacksOnlySync({ obstacles, unknowns }: Assessment): boolean {
  return (
    unknowns.length === 0 && obstacles.every(({ code }) => code === "no-replica" || code === "not-synced")
  );
}

function hasOldBackup({ assessment: { source }, own, nowMs }: Case): boolean {
  return source.kind === "backup" && !isRecentBackup(source.backup, own.copy, nowMs);
}

function behind(one: Case): Pick<Judgement, "detail" | "fixes"> | undefined {
  const { standstill } = one.own;
  if (standstill) return { detail: standstill.what, fixes: [standstill.fix] };
  const { assessment, own, isPaused } = one;
  const { source, node } = assessment;
  const { copy, sync } = own;
  if (hasOldBackup(one)) {
    const overdue = copy ? "the copy of its newest backup is overdue" : "it gets no daily backup";
    return { detail: copy?.obstacle?.reason ?? overdue };
  }
  if (source.kind !== "replica") return undefined;
  const [job, state] = [own.jobs.find(({ target }) => target === node), own.stateTo(node)];
  if (sync?.target === node)
    return sync.fix ? { detail: "its sync has stalled", fixes: [sync.fix] } : undefined;
  if (isPaused) return { detail: "its replication is paused until the unreplicated changes are saved" };
  if (!job) return { detail: "it has no replication job any more" };
  if (!job.isEnabled) return { detail: "its replication job is disabled" };
  if (state?.fail_count) return { detail: `its last sync has failed${state.error && `: ${state.error}`}` };
  return own.late.some(({ target }) => target === node) ? { detail: "its next sync is overdue" } : undefined;
}
