/** What becomes of each guest if its node fails, as `replicate`, `doctor`, the dashboard and the metrics report it. */

import { isScheduledVmid } from "../activity/test-failovers.ts";
import { formatOld } from "../ages.ts";
import type { ClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { type CardReport, cardReport, isReachable, whyNotReached } from "../cluster/guests/reach.ts";
import { placeGuests } from "../placement/assess.ts";
import {
  type Assessment,
  type AssessOptions,
  codeOf,
  dataTimeOf,
  formatAdjustments,
  type LeftOutItem,
  needsConsent,
  type Obstacle,
  type Verdict,
  verdictOf,
  withoutData,
} from "../placement/assessment.ts";
import { volumeItem } from "../placement/left-out.ts";
import { unmirroredDisks } from "../placement/needs-mirror.ts";
import type { NodeFacts } from "../placement/node-facts.ts";
import { failsOverOnlyByName } from "../placement/routers.ts";
import { isSet, sizeOf } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { stepOf } from "../replica-plan/plan.ts";
import type { ReplicaPlan } from "../replica-plan/types.ts";
import { isClone } from "../versions/clone-config.ts";

export interface GuestProtection {
  readonly guest: GuestSetup;
  /** That of the node which a failover would choose, or which comes closest. */
  readonly assessment: Assessment;
}

/** A template never starts, and the clone of a test is not worth a failover. */
export function getsVerdict(guest: GuestSetup): boolean {
  return !isSet(guest, "template") && !isScheduledVmid(guest.id) && !isClone(guest);
}

/**
 * Plans the failover of each node in turn, so that its guests compete for memory and space as they would then. `nodes` are all
 * nodes, including those that did not answer.
 * With `lost`, these nodes fail together instead, and only their guests are returned.
 */
export function assessProtection(
  cluster: ClusterFacts,
  guests: readonly GuestSetup[],
  nodes: readonly NodeFacts[],
  options: Pick<AssessOptions, "backups" | "lost" | "lostSite"> = {},
): GuestProtection[] {
  const startable = guests.filter(getsVerdict);
  const homes = new Set(startable.map(({ home }) => home));
  const outages = options.lost ? [options.lost] : [...homes].map((home) => new Set([home]));
  const all = outages.flatMap((lost) => {
    const own = startable.filter(({ home }) => lost.has(home));
    const { placed, left } = placeGuests(cluster, own, nodes, { ...options, lost, guests });
    const nowhere = lost.size > 1 ? NO_OTHER_SITE : NO_OTHER_NODE;
    return [
      ...placed.map(({ guest, ...assessment }) => ({
        guest,
        assessment: failsOverOnlyByName(cluster, guest)
          ? { ...assessment, onlyByName: true as const }
          : assessment,
      })),
      ...left.map(({ guest, assessment = nowhere }) => ({ guest, assessment })),
    ];
  });
  return all.sort((a, b) => Number(a.guest.id) - Number(b.guest.id));
}

const NO_OTHER_NODE = withoutData("", [
  { key: "node", why: "there is no other node", fix: "run tailmox up on a second host" },
]);

const NO_OTHER_SITE = withoutData("", [
  { key: "node", why: "there is no node at another site", fix: "run tailmox up on a host at another site" },
]);

/** Whether the guest is known to start. */
export function survives(verdict: Verdict): boolean {
  return verdict === "starts" || verdict === "adjusted";
}

/** Completes "if its node fails", such as "starts on pve2 without usb0". */
export function formatVerdict(assessment: Assessment, nowMs: number): string {
  const { node, source, obstacles, adjustments, unknowns } = assessment;
  const verdict = verdictOf(assessment);
  if (verdict === "unprotected") return "NOT PROTECTED";
  if (verdict === "blocked") return `CANNOT START: ${formatProblems(obstacles)}`;
  if (source.kind === "none") return `unknown: ${unknowns.join("; ")}`;
  const outcome =
    source.kind === "backup"
      ? `restores on ${node} from a backup (${formatOld(source.backup.timeMs, nowMs)})`
      : `starts on ${node}`;
  const condition = assessment.onlyByName ? " (a router: only if you name it)" : "";
  const adjusted = `${outcome} ${formatAdjustments(adjustments)}`.trimEnd() + condition;
  return verdict === "unknown" ? `probably ${adjusted}, but ${unknowns.join("; ")}` : adjusted;
}

/** Continues the verdict on the dashboard. It is undefined for a guest that would not start, or whose reach is unknown. */
export function reachView(assessment: Assessment) {
  const { cards } = assessment;
  const reachable = isReachable(cards);
  if (reachable === undefined || !survives(verdictOf(assessment))) return undefined;
  const kept = cards.flatMap(({ kind, address }) => (kind === "offsite" && address) || []);
  const text = !reachable
    ? `NOT REACHABLE: ${whyNotReached(cards)}`
    : kept.length > 0
      ? `reachable at ${kept.join(", ")}`
      : "stays on its LAN";
  return { isReachable: reachable, text, fixes: [...new Set(cards.flatMap(({ fix }) => fix ?? []))] };
}

type Problem = Pick<Obstacle, "code" | "key" | "why" | "fix">;

/**
 * What keeps the guest from starting, or from starting with its data and scripts. A device or a CD that stays behind is
 * nothing to fix, and neither is what the owner has chosen to leave out.
 */
export function problemsOf({ obstacles, adjustments }: Assessment): Problem[] {
  return [...obstacles, ...adjustments.filter(needsConsent)];
}

/**
 * The data and the scripts without which the guest starts. Until the node has its data, only the plan of its replica says
 * that. It is undefined if there is neither.
 */
export function itemsOf(
  cluster: ClusterFacts,
  guest: GuestSetup,
  { source, adjustments, plan }: Assessment,
): LeftOutItem[] | undefined {
  if (source.kind !== "none") return adjustments.flatMap(({ items = [] }) => items);
  if (!plan || stepOf(plan) === "none") return undefined;
  return unmirroredDisks(cluster, plan).map(({ volume }) => volumeItem(cluster, guest, volume));
}

/** The reasons of these problems, each once. */
export function formatProblems(problems: readonly Problem[]): string {
  return [...new Set(problems.map(({ why }) => why))].join("; ");
}

/** The fixes of these problems, each once. */
export function fixesOf(assessment: Assessment): string[] {
  return [...new Set(problemsOf(assessment).map(({ fix }) => fix))];
}

type ProblemReport = Omit<Problem, "code"> & { readonly code: ReturnType<typeof codeOf> };

/** An assessment as --json shows it. */
export interface ProtectionReport extends Pick<Assessment, "unknowns" | "remarks" | "onlyByName"> {
  readonly verdict: Verdict;
  /** The verdict for people. */
  readonly text: string;
  /** The node on which the guest starts, or which comes closest. It is null if there is no other node. */
  readonly node: string | null;
  readonly source: Assessment["source"]["kind"];
  /** The time of the replica or backup, in seconds since 1970. */
  readonly time: number | null;
  /** The volume of the backup. */
  readonly backup: string | null;
  readonly obstacles: readonly ProblemReport[];
  /** A `risky` one leaves out data or a script, which the owner has not chosen, so that a failover asks first. */
  readonly adjustments: readonly (ProblemReport & { readonly kind: string; readonly risky: boolean })[];
  /** Whether it can be reached under its addresses there. It is null if tailmox cannot know, or if it does not start. */
  readonly reachable: boolean | null;
  readonly network: readonly CardReport[];
  /** What a replica on `node` has, or would have. It is null if there is no other node. */
  readonly replica: ReturnType<typeof replicaReport> | null;
}

export function protectionReport(assessment: Assessment, nowMs: number): ProtectionReport {
  const { node, source, obstacles, adjustments, cards, unknowns, remarks } = assessment;
  const backup = source.kind === "backup" ? source.backup : undefined;
  const timeMs = dataTimeOf(source);
  const problemOf = (one: Problem) => ({ code: codeOf(one), key: one.key, why: one.why, fix: one.fix });
  return {
    verdict: verdictOf(assessment),
    text: formatVerdict(assessment, nowMs),
    node: node || null,
    source: source.kind,
    time: timeMs === undefined ? null : timeMs / 1000,
    backup: backup?.volid ?? null,
    obstacles: obstacles.map(problemOf),
    adjustments: adjustments.map((one) => ({ ...problemOf(one), kind: one.kind, risky: needsConsent(one) })),
    reachable: obstacles.length > 0 ? null : (isReachable(cards) ?? null),
    network: cards.map(cardReport),
    replica: assessment.plan ? replicaReport(assessment.plan) : null,
    unknowns,
    remarks,
    ...(assessment.onlyByName && { onlyByName: true }),
  };
}

function replicaReport(plan: ReplicaPlan) {
  const disks = plan.disks.map((disk) => ({
    key: disk.volume.slot,
    volume: disk.volume.volid,
    bytes: sizeOf(disk.volume) || null,
    use: disk.use,
    fate: disk.fate,
    code: disk.fate === "replicated" ? null : disk.reason,
    remedy: disk.fate === "replicated" ? null : disk.remedy.code,
  }));
  return { step: stepOf(plan), kind: plan.kind, disks };
}
