/** The findings about guests without a replica. Guests with the same cause share one, so that it gives one alert. */

import { NO_REPLICA_TAG } from "../../cluster/replicas/remembered.ts";
import { isSameSite, siteOf } from "../../cluster/sites/sites.ts";
import { summaryOf, type UserError } from "../../errors.ts";
import { formatGuests } from "../../format.ts";
import { systemDiskOf } from "../../pve/guests/config.ts";
import { wantsBackup } from "../../replica-plan/backup.ts";
import { planReplica, stepOf } from "../../replica-plan/plan.ts";
import { skipSteps } from "../../replica-plan/skip.ts";
import type { Problem } from "../../state/problem.ts";
import type { BackupCopy } from "../../state/records/backup-copies.ts";
import type { LostJob } from "../../state/records/replicas.ts";
import { AUTO_REPLICATE, BACKUP_COPIES, REPLICATE_THIN } from "../../state/settings/keys.ts";
import { isThin } from "../../storage-tools/volume-names.ts";
import { unfrozenSyncs } from "./fuse.ts";
import { HarmfulFreeze, isWanted, type Placement } from "./place.ts";
import { type ClusterView, isRestorable, type Survey, type Surveyed } from "./survey.ts";

/** A finding before it is known which guests share it. */
interface Draft extends Omit<Problem, "members" | "what"> {
  /** `guests` is such as "guests 100, 104", and `because` introduces a reason. */
  readonly what: (guests: string, because: string) => string;
}

export function problemsOf(
  view: ClusterView,
  { guests }: Survey,
  { refused }: Placement,
  copies: readonly BackupCopy[],
): Problem[] {
  const drafts = guests.flatMap((one) => {
    const errors = refused.get(one.guest.id) ?? [];
    const own =
      one.missed.length > 0
        ? one.missed.map((job) => loss(view, one, job, errors))
        : gap(view, one, errors, copies);
    return [...own, ...unfrozenSyncs(one), ...unskipped(view, one), ...locked(one)].map((draft) => ({
      draft,
      guest: one.guest,
    }));
  });
  const keyOf = (draft: Draft) => JSON.stringify({ ...draft, what: draft.what("", "") });
  return [...Map.groupBy(drafts, ({ draft }) => keyOf(draft)).values()].flatMap((same) => {
    const ids = same.map(({ guest }) => guest.id).sort((a, b) => Number(a) - Number(b));
    return same.slice(0, 1).map(({ draft, guest }) => ({
      ...draft,
      members: [guest.home],
      guests: ids,
      what: draft.what(ids.length === 1 ? guest.title : formatGuests(ids), because(ids)),
      fix: withVmids(draft.fix, ids),
    }));
  });
}

function loss(view: ClusterView, one: Surveyed, job: LostJob, errors: readonly UserError[]): Draft {
  const { guest, record } = one;
  const cause = job.cause === "node" ? "a node left the cluster" : "the job was deleted";
  const what = (guests: string) =>
    `replication of ${guests} from ${guest.home} to ${job.target} ended when ${cause}`;
  if (one.isQueued || (isWanted(one) && errors.length === 0 && one.busy === undefined)) {
    const why =
      "A new initial sync is under way or about to begin. Its replica can be used once it is complete.";
    return {
      id: "protection-returning",
      level: "advice",
      what,
      why,
      fix: "to see its progress: tailmox replicate",
    };
  }
  const replicas = record.jobs.flatMap(({ nodes }) => nodes).filter((name) => name !== guest.home);
  const isOnsite = (name: string) => isSameSite(view.settings, guest.home, name) === true;
  const wasOffsite = job.site !== undefined && job.site !== siteOf(view.settings, guest.home);
  const isExposed = replicas.length === 0 || (wasOffsite && replicas.every(isOnsite));
  const consequence = isExposed
    ? `If ${replicas.length === 0 ? "" : "the site of "}${guest.home} fails, there is no current replica to start from.`
    : "Another replica remains.";
  const obstacle = errors.length > 0 ? reasonsOf(errors) : isWanted(one) ? one.busy : undefined;
  const free = [...view.config.members.keys()].filter(
    (name) => name !== guest.home && !replicas.includes(name),
  );
  const node =
    free.find((name) => name === job.target) ?? free.findLast((name) => !isOnsite(name)) ?? free[0];
  const restore = [
    ...(isRestorable(job) && !job.wasTagged && !view.config.members.has(job.target)
      ? [
          `run tailmox up on a host with the name or the site of ${job.target}, and replication returns by itself`,
        ]
      : []),
    `restore it with its schedule and rate: tailmox replicate VMID ${node ?? "NODE"}`,
  ];
  return {
    id: "protection-lost",
    // Each deletion is an event of its own.
    ...(job.cause === "deleted" && { guest: guest.id }),
    level: isExposed ? "danger" : "advice",
    what,
    why: obstacle === undefined ? consequence : `${consequence} It cannot be restored yet: ${obstacle}.`,
    fix: `${errors.length > 0 ? fixesOf(errors) : restore.join(". Or ")}. To accept the loss, which deletes nothing: tailmox replicate --remove --keep VMID ${job.target}`,
  };
}

/** A guest that is about to get its first replica is no finding. */
function gap(
  { settings, config }: ClusterView,
  one: Surveyed,
  errors: readonly UserError[],
  copies: readonly BackupCopy[],
): Draft[] {
  const what = (reason: string) => (guests: string, because: string) =>
    `${guests} on ${one.guest.home} cannot be replicated automatically${because}${reason}`;
  const why = "If that site fails, no other site has a replica. tailmox tries again every 5 min.";
  if (errors.length === 0) {
    if (!isWanted(one) || one.busy === undefined || one.leftLock?.isHarmless === false) return [];
    const fix = "wait for that to end. If it does not, check the guest's task history and the other findings";
    return [{ id: "not-replicated", level: "advice", what: what(one.busy), why, fix }];
  }
  // An offline node has an alert of its own, and a guest on other storage may be protected by its backups.
  const system = systemDiskOf(one.guest)?.slot;
  const isCovered = one.guest.disks.some(
    ({ slot, dataset }) =>
      slot === system && dataset !== undefined && (!isThin(dataset) || settings.get(REPLICATE_THIN)),
  );
  const codes = errors.map(({ code }) => code);
  const isDeliberate = errors.some((error) => error instanceof HarmfulFreeze);
  // Once a copy of its backup has arrived, that promise has alerts of its own.
  const isBackedUp = copies.some(
    ({ guest, from, last }) => guest === one.guest.id && from === one.guest.home && last,
  );
  const isUrgent = isCovered && !isDeliberate && !isBackedUp && !codes.includes("E_MEMBER_UNREACHED");
  // If its disks rule a replica out, the nightly backup is what the owner has chosen, and that has findings of its own.
  const isRuledOut = [...config.members.keys()]
    .filter((name) => name !== one.guest.home && isSameSite(settings, one.guest.home, name) !== true)
    .every((name) => stepOf(planReplica(one.guest, config, name)) === "none");
  if (isRuledOut && !isUrgent && settings.peek(BACKUP_COPIES) && wantsBackup(one.guest)) return [];
  const without = settings.peek(BACKUP_COPIES) ? "both a replica and a nightly backup" : "a replica";
  const fix = `${fixesOf(errors)}. To do without ${without}, add the tag ${NO_REPLICA_TAG}`;
  return [
    {
      id: codes.includes("E_COPY_ROOM") ? "replica-no-room" : "not-replicated",
      ...(codes.includes("E_COPY_IN_THE_WAY") && { guest: one.guest.id }),
      level: isUrgent ? "danger" : "advice",
      what: what(reasonsOf(errors)),
      why,
      fix,
    },
  ];
}

/** No wait ends a lock that has outlived its task, so the owner has to be told. */
function locked(one: Surveyed): Draft[] {
  const { guest, leftLock, plans } = one;
  if (!leftLock || (plans.length === 0 && !isWanted(one))) return [];
  const { lock, isHarmless, fix } = leftLock;
  const about = {
    guest: guest.id,
    what: (guests: string) => `${guests} is locked (${lock}), although no task is working on it`,
    fix,
  };
  const refusal = "Proxmox refuses to start, change, migrate or back up a locked guest.";
  return isHarmless
    ? [{ id: "lock-left", level: "advice", ...about, why: `${refusal} Its replication continues.` }]
    : [
        {
          id: "guest-locked",
          level: "danger",
          ...about,
          why: `${refusal} Its disks may be incomplete, so it gets no first replica, no restore point, and on LVM-thin no sync.`,
        },
      ];
}

/** Fills in the placeholder of a command that was advised for each of these guests. */
export function withVmids(fix: string, ids: readonly string[]): string {
  return fix.replace(/(?<=tailmox replicate (?:--\S+ )*)VMID/g, ids.join(" "));
}

/** Introduces a reason that was written for one guest. */
export function because(ids: readonly string[]): string {
  return ids.length === 1 ? ": " : ", each because ";
}

/** Without automatic replication, the timer does not change a guest's disks. The job's failure has its own alert. */
function unskipped({ settings }: ClusterView, { guest, plans }: Surveyed): Draft[] {
  if (settings.get(AUTO_REPLICATE)) return [];
  return plans
    .filter((plan) => skipSteps([plan]).length > 0)
    .map((plan) => ({
      id: "disk-not-skipped",
      level: "advice",
      what: () => `${guest.title} has a disk that Proxmox cannot replicate to ${plan.target}`,
      why: 'Its job fails until that disk has "Skip replication" set.',
      fix: `replicate it without that disk: tailmox replicate ${guest.id} ${plan.target}`,
    }));
}

export function reasonsOf(errors: readonly UserError[]): string {
  return [...new Set(errors.map((error) => summaryOf(error).message))].join("; ");
}

export function fixesOf(errors: readonly UserError[]): string {
  return [...new Set(errors.map((error) => summaryOf(error).fix))].join(". Or ");
}
