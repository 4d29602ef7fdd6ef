/** Where each guest is, and what an outage means for it. */

import { formatAgo, formatOld, isFuture } from "../../ages.ts";
import type { GuestConfigs } from "../../cluster/guests/guest-configs.ts";
import { failbackNodeOf, lackingKeys } from "../../cluster/guests/left-out.ts";
import { failoversOf, type InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { counted, listed, longTime } from "../../format.ts";
import { dataTimeOf, formatAdjustments, verdictOf } from "../../placement/assessment.ts";
import { whyOnlyByName } from "../../placement/selection.ts";
import { isMeantToRun } from "../../pve/guests/guest.ts";
import { isRecoveredByHa } from "../../pve/ha/rules.ts";
import { type FailoverRecord, isDisplaced } from "../../state/records/failovers.ts";
import { assessProtection, formatProblems, type GuestProtection, getsVerdict } from "../guest-protection.ts";
import type { GuestFacts } from "../site-loss.ts";
import type { AffectedGuest, LocatedGuest } from "./schema.ts";

export interface KnownGuests extends GuestFacts, GuestConfigs {
  /** When the oldest of these facts was read, unless that was just now. */
  readonly readMs?: number;
}

/** The records of real failovers, without those of restores and of data that a node has found by itself. */
export function failoverRecords({ members }: InspectedCluster): FailoverRecord[] {
  return failoversOf(members).filter((one) => one.cause === "failover" && isDisplaced(one));
}

/** The monitor reads the configurations less often than the list of guests, so that list says who owns them. */
export function withPresentOwners<Known extends GuestConfigs>(
  { members }: InspectedCluster,
  known: Known,
): Known {
  const owners = members.find(({ here }) => here)?.owners;
  if (!owners) return known;
  const guests = known.guests.flatMap((guest) => {
    const home = owners.get(guest.id);
    return home === undefined ? [] : [{ ...guest, home }];
  });
  return { ...known, guests };
}

/** Lists the guests by VMID, without templates and the clones of scheduled tests. */
export function locateGuests(
  facts: InspectedCluster,
  { guests, adjustments = [] }: GuestConfigs,
): LocatedGuest[] {
  const records = { adjustments, failovers: failoverRecords(facts) };
  const nodes = new Map(facts.members.map((member) => [member.name, member]));
  return guests
    .filter(getsVerdict)
    .map((guest) => {
      const origin = failbackNodeOf(records, guest);
      const lacks = lackingKeys(adjustments, guest);
      return {
        guest: guest.id,
        name: guest.name ?? null,
        node: guest.home,
        running: nodes.get(guest.home)?.guestProcesses?.some(({ id }) => id === guest.id) ?? null,
        failedOverFrom: origin !== undefined && origin !== guest.home && nodes.has(origin) ? origin : null,
        ...(lacks.length > 0 && { lacks }),
      };
    })
    .sort((a, b) => Number(a.guest) - Number(b.guest));
}

/** Such as "4 of 5 guests are running: 3 on pve1, 1 on pve2." It says nothing about guests whose state is unknown. */
export function describeRunning(guests: readonly LocatedGuest[]): string[] {
  const known = guests.filter(({ running }) => running !== null);
  if (known.length === 0) return [];
  const running = known.filter((one) => one.running);
  const byNode = [...Map.groupBy(running, ({ node }) => node)].sort(([a], [b]) => a.localeCompare(b));
  const places =
    byNode.length > 1
      ? `: ${byNode.map(([node, { length }]) => `${length} on ${node}`).join(", ")}`
      : byNode.map(([node]) => ` on ${node}`).join("");
  const unknown = guests.length - known.length;
  const rest = unknown > 0 ? ` The state of ${counted(unknown, "guest")} is unknown.` : "";
  return [`${countRunning(guests)}${places}.${rest}`];
}

export function countRunning(guests: readonly LocatedGuest[]): string {
  const { length } = guests.filter(({ running }) => running);
  return `${length} of ${counted(guests.length, "guest")} ${length === 1 ? "is" : "are"} running`;
}

interface Loss {
  /** All nodes that are missing, because none of them can take a guest. */
  readonly lost: ReadonlySet<string>;
  readonly lostSite: string | undefined;
  /** By node, as far as it is known. */
  readonly failedAtMs: ReadonlyMap<string, number>;
  readonly nowMs: number;
  /** HA does nothing without quorum. */
  readonly quorate: boolean;
}

/** Plans the failover of these guests as the command would, so that they compete for the remaining memory. */
export function strandedGuests(
  stranded: readonly LocatedGuest[],
  known: KnownGuests,
  loss: Loss,
): AffectedGuest[] {
  if (stranded.length === 0) return [];
  const { cluster, guests, nodes, backups } = known;
  const homes = new Set(stranded.map(({ node }) => node));
  // The guests of a node that is away on purpose are not failed over, so they need no memory.
  const competing = guests.filter(({ home }) => homes.has(home) || !loss.lost.has(home));
  const options = { lost: loss.lost, lostSite: loss.lostSite, ...(backups && { backups }) };
  const assessed = new Map(
    assessProtection(cluster, competing, nodes, options).map((one) => [one.guest.id, one]),
  );
  return stranded.flatMap((located) => {
    const protection = assessed.get(located.guest);
    return protection ? { ...located, ...prospectOf(protection, known, loss) } : [];
  });
}

const ONLY_BY_NAME = {
  router: "a router fails over only if you name it",
  unrecorded: "it does not start at boot, so it fails over only if you name it",
  off: "it was off, so it fails over only if you name it",
} as const;

type Prospect = Omit<AffectedGuest, keyof LocatedGuest>;

function prospectOf({ guest, assessment }: GuestProtection, known: KnownGuests, loss: Loss): Prospect {
  const { node, source, obstacles, adjustments, unknowns } = assessment;
  const verdict = verdictOf(assessment);
  const nowhere = { target: null, recoveryPoint: null, data: "" };
  if (verdict === "unprotected")
    return { ...nowhere, state: "unprotected", text: "NOT PROTECTED", remark: "" };
  if (source.kind === "none")
    return { ...nowhere, state: "unknown", text: "unknown", remark: unknowns.join("; ") };
  const pointMs = dataTimeOf(source);
  const current = guest.disks.length > 0 ? "shared storage" : "";
  const data = {
    recoveryPoint: pointMs === undefined ? null : Math.floor(pointMs / 1000),
    data: pointMs === undefined ? current : formatPoint(pointMs, source.kind === "backup", guest.home, loss),
  };
  if (verdict === "blocked") {
    const remark = formatProblems(obstacles);
    return { ...data, state: "blocked", target: null, text: "CANNOT START", remark };
  }
  // HA starts a guest only as it is. The failover takes over any other.
  const isLeftToHa = loss.quorate && source.kind !== "backup" && adjustments.length === 0;
  if (isLeftToHa && isMeantToRun(guest) && isRecoveredByHa(known.cluster.ha, guest.id))
    return { ...data, state: "ha", target: node, text: "HA will recover it", remark: "" };
  const unasked = whyOnlyByName(known.cluster, guest);
  const skipped = unasked && ONLY_BY_NAME[unasked];
  return {
    ...data,
    state: skipped ? "skipped" : "startable",
    target: node,
    text: `${verdict === "unknown" ? "may" : "can"} start on ${node}`,
    remark: [formatAdjustments(adjustments), skipped, ...unknowns].filter(Boolean).join("; "),
  };
}

type Times = Pick<Loss, "failedAtMs" | "nowMs">;

function formatPoint(pointMs: number, isBackup: boolean, node: string, { failedAtMs, nowMs }: Times): string {
  const sinceMs = failedAtMs.get(node);
  if (isBackup) return `a backup, ${formatOld(pointMs, nowMs)}`;
  return sinceMs === undefined || pointMs > sinceMs || isFuture(pointMs, nowMs)
    ? formatAgo(pointMs, nowMs)
    : `${longTime(sinceMs - pointMs)} before the outage`;
}

/** `times` is given while the outage lasts. Afterwards it no longer matters from which data the guest has started. */
export function movedGuest(
  located: LocatedGuest,
  records: readonly FailoverRecord[],
  times?: Times,
): AffectedGuest {
  const { guest, running, failedOverFrom, lacks } = located;
  const record = records.findLast((one) => one.guest === guest && one.fromNode === failedOverFrom);
  // A guest on shared storage has no recovery point.
  const pointMs = record?.copiedMs || undefined;
  return {
    ...located,
    state: "failed-over",
    target: null,
    recoveryPoint: pointMs === undefined ? null : Math.floor(pointMs / 1000),
    text: `${running === null ? "" : running ? "running, " : "STOPPED, "}was on ${failedOverFrom}`,
    data:
      pointMs !== undefined && times
        ? formatPoint(pointMs, record?.backup !== undefined, failedOverFrom ?? "", times)
        : "",
    remark: lacks ? `without ${listed(lacks)} until the failback` : "",
  };
}
