/** Reports the guests for which a failover of their site would find no recent backup, although they had or were promised one. */

import { isFuture } from "../../ages.ts";
import type { ClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import type { InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { inspectedSites } from "../../cluster/inspection/sites.ts";
import { plannedOffline } from "../../cluster/inspection/votes.ts";
import { formatGuests, utcTime } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import { dataTimeOf } from "../../placement/assessment.ts";
import type { Backup } from "../../pve/guests/backups.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { longestPauseMs } from "../../pve/replication/schedule.ts";
import { wantsBackup } from "../../replica-plan/backup.ts";
import { expiryOf, isRecentBackup, pauseOfCopies } from "../../replica-plan/backup-age.ts";
import {
  type BackupCopy,
  COPIES_STORAGE,
  COPIES_UNIT,
  NO_BACKUP_TAG,
  needsStop,
  STOP_TAG,
} from "../../state/records/backup-copies.ts";
import { BACKUP_COPIES } from "../../state/settings/keys.ts";
import type { Finding } from "../finding.ts";
import { fixesOf, formatProblems, type GuestProtection } from "../guest-protection.ts";
import { type GuestFacts, ifSitesAreLost } from "../site-loss.ts";
import { isWaitingFor } from "./data.ts";
import { weightOf } from "./guests.ts";

const HOUR_MS = 3_600_000;
/** By then a node has recorded a change of its backups, and the monitor has read that. */
const LISTING_MS = HOUR_MS;
/** The first copy sends everything, and waits for the initial syncs. */
const FIRST_GRACE_MS = 72 * HOUR_MS;

interface Promised extends GuestProtection {
  readonly copy: BackupCopy;
}

/** `assessed` is the result of `ifSitesAreLost`, for a caller that has it already. */
export function backupFindings(
  facts: InspectedCluster,
  known: GuestFacts,
  assessed?: readonly GuestProtection[],
): Finding[] {
  const { backupCopies, listings } = known.cluster;
  const mayRestore = listings.some(({ archives }) => archives.some(({ restore }) => restore));
  if (backupCopies.length === 0 && !mayRestore) return [];
  const all = assessed ?? ifSitesAreLost(inspectedSites(facts), known);
  const promised = all.flatMap(({ guest, assessment }) => {
    const copy = backupCopies.find((one) => one.guest === guest.id && one.from === guest.home);
    // Nothing is known of a node that has not yet listed its backups.
    const isListed = listings.some(({ id }) => id === copy?.to);
    return copy && isListed && ["backup", "none"].includes(assessment.source.kind)
      ? { guest, assessment, copy }
      : [];
  });
  // A lack of room and the use of FUSE are reported at once, with their own advice.
  const late = promised.filter(
    (one) => one.copy.obstacle?.code !== "no-room" && !needsStop(one.copy) && isCopyLate(one),
  );
  return [
    ...[...Map.groupBy(late, ({ copy }) => `${copy.from} ${copy.to}`).values()].flatMap((own) =>
      lateCopies(facts, own),
    ),
    ...endedBackups(facts, known.cluster, all),
    ...promised.flatMap(cannotStart),
  ];
}

/** Whether the owner has to be told. A guest whose first copy is on its way is not protected yet, but nothing is wrong. */
export function isCopyLate({ assessment: { source }, copy }: Pick<Promised, "assessment" | "copy">): boolean {
  const nowMs = clock.now();
  if (source.kind === "backup" && isRecentBackup(source.backup, copy, nowMs)) return false;
  if (copy.last) return source.kind === "backup" || nowMs > copy.last.atMs + LISTING_MS;
  if (copy.passedOver && source.kind === "backup") return true;
  // A copy from before the promise has not been kept current, so the next one may be as large as the first.
  const dueMs = copy.sinceMs + pauseOfCopies(copy, nowMs) + FIRST_GRACE_MS;
  return nowMs > dueMs || isFuture(dataTimeOf(source) ?? 0, nowMs);
}

/** Finds the guests that depend on a backup which nothing renews in time, because its job or its copying has ended. */
function endedBackups(
  { members }: InspectedCluster,
  cluster: ClusterFacts,
  assessed: readonly GuestProtection[],
): Finding[] {
  const nowMs = clock.now();
  // A guest's own node reports a job that fails or has been left behind in a move, and is given the time to do that.
  const reported = members
    .flatMap(({ applied }) => applied?.parts.flatMap(({ problems }) => problems) ?? [])
    .flatMap(({ id, guests = [] }) => (["backup-late", "backup-job-lost"].includes(id) ? guests : []));
  const others = new Set([
    ...reported,
    ...[...jobsOf(cluster), ...cluster.backupCopies].map(({ guest }) => guest),
  ]);
  const isSwitchedOn = cluster.settings.peek(BACKUP_COPIES);
  const ended = assessed.flatMap(({ guest, assessment: { source } }) => {
    if (source.kind !== "backup" || others.has(guest.id) || !wantsBackup(guest)) return [];
    const { backup } = source;
    const isEndedByOwner = isSwitchedOn === false && backup.storage.id === COPIES_STORAGE;
    // A node that does not answer makes no backups, and is reported itself.
    const hasAnswered = members.some(({ name, applied }) => name === guest.home && applied);
    if (isEndedByOwner || !hasAnswered || nowMs <= expiryOf(backup, undefined, nowMs) + LISTING_MS) return [];
    return { guest, backup, fix: renewalFix(backup, isSwitchedOn) };
  });
  return [...Map.groupBy(ended, ({ guest, fix }) => `${guest.home} ${fix}`).values()].flatMap(
    (own): Finding[] => {
      const [first] = own.toSorted((a, b) => a.backup.timeMs - b.backup.timeMs);
      if (!first) return [];
      const guests = own.map(({ guest }) => guest.id);
      return [
        {
          ...{ id: "backup-late", level: "danger", members: [first.guest.home], guests },
          what: `the backups of ${formatGuests(guests)} at another site are out of date: the oldest is from ${utcTime(first.backup.timeMs)} UTC`,
          why: `If the site of ${first.guest.home} fails, all changes since then are lost.`,
          fix: `${first.fix}\nIf a guest needs no backup, give it the Proxmox tag ${NO_BACKUP_TAG}.`,
        },
      ];
    },
  );
}

function renewalFix({ storage }: Backup, isSwitchedOn: boolean | undefined): string {
  if (storage.id !== COPIES_STORAGE) {
    const job = `Under Datacenter > Backup, enable or add a daily job that writes to ${storage.id}.`;
    return isSwitchedOn ? job : `${job} Or let tailmox make nightly backups: ${SWITCH_ON}`;
  }
  return isSwitchedOn
    ? "Under Datacenter > Backup, check the job that has taken over from tailmox's."
    : SWITCH_ON;
}

const SWITCH_ON = `tailmox config set ${BACKUP_COPIES.key} on`;

/** A link or a node that is down makes all of its copies late, so they are one finding. */
function lateCopies(facts: InspectedCluster, late: readonly Promised[]): Finding[] {
  const [first] = late;
  if (!first) return [];
  const { from, to } = first.copy;
  const oldestMs = Math.min(...late.map(({ assessment }) => dataTimeOf(assessment.source) ?? 0));
  const isAway = plannedOffline(facts).some(({ name }) => name === to);
  const rare = late.find(
    ({ copy }) => pauseOfCopies(copy, clock.now()) !== longestPauseMs(copy.schedule, clock.now()),
  );
  const state =
    oldestMs > 0
      ? `the oldest backup there is from ${utcTime(oldestMs)} UTC`
      : "a usable backup is missing there";
  return [
    {
      id: "backup-copy-late",
      level: oldestMs > 0 && isWaitingFor(facts, to) ? "advice" : "danger",
      members: [from],
      guests: late.map(({ guest }) => guest.id),
      dependsOn: [to],
      what: `copying the backups of ${formatGuests(late.map(({ guest }) => guest.id))} from ${from} to ${to} is overdue: ${state}`,
      why: `If the site of ${from} fails, ${oldestMs > 0 ? "all changes since then are lost" : "a guest without a backup cannot start"}.`,
      fix: isAway
        ? `power ${to} on from time to time; the copying then resumes by itself`
        : `on ${from}, check that the backups are made (Datacenter > Backup), and how far the copy is: journalctl -u ${COPIES_UNIT}${rare ? `\n${rareFix(rare.copy)}` : ""}`,
    },
  ];
}

function rareFix({ guest, schedule }: BackupCopy): string {
  return `Your job for guest ${guest} runs only at ${schedule}. Make it daily, or let tailmox shut the guest down for a nightly backup with the Proxmox tag ${STOP_TAG}.`;
}

function cannotStart({ guest, assessment }: Promised): Finding[] {
  const { source, obstacles, node } = assessment;
  if (source.kind !== "backup" || obstacles.length === 0) return [];
  const reasons = formatProblems(obstacles);
  return [
    {
      id: "guest-cannot-start",
      guest: guest.id,
      members: [guest.home, node],
      what: `${guest.title} cannot start on ${node} if the site of ${guest.home} fails: ${reasons}`,
      ...weightOf(guest, obstacles, "It has a backup there"),
      fix: fixesOf(assessment).join(". Also: "),
    },
  ];
}
