/**
 * Remembers each guest's replication jobs, because replication.cfg says nothing about a job that is gone. The guest's
 * node records the jobs that it sees, and whatever ends a job on purpose records why. A job that disappears without
 * such a note, while both of its nodes remain, was deleted by the owner.
 *
 * The records are in /etc/pve like the jobs, so a split discards or puts back both together. If they ever disagree, a
 * job that exists overrides what is recorded about it.
 */

import { UserError } from "../../errors.ts";
import type { Host, Reader } from "../../host/host.ts";
import { hasTag } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { haveSameMarks, marksOf } from "../../pve/guests/identity.ts";
import { MIN_LIMIT_MBIT } from "../../pve/replication/job-rate.ts";
import { isProxmoxJob, type ReplicationJob } from "../../pve/replication/jobs.ts";
import { openState } from "../../state/records/access.ts";
import { failoversIn } from "../../state/records/failover-file.ts";
import { FAILOVERS_FILE } from "../../state/records/failover-format.ts";
import { isOpen } from "../../state/records/failovers.ts";
import type { InitialSync } from "../../state/records/initial-syncs.ts";
import {
  type KnownJob,
  type LostJob,
  REPLICAS_STATE,
  type ReplicaRecord,
} from "../../state/records/replicas.ts";
import type { Settings } from "../../state/settings/settings.ts";
import { siteOf } from "../sites/sites.ts";

/** The ID of the part that keeps the records up to date, reports lost jobs and restores them. */
export const REPLICATION_PART = "replication";

export type ReplicaRecords = ReadonlyMap<string, ReplicaRecord>;

/** What is known about the cluster when a guest's jobs are compared with its record. */
export interface Observation {
  readonly members: readonly string[];
  readonly settings: Settings;
  /** The guests with an open failover, whose jobs tailmox itself has disabled. */
  readonly failedOver: ReadonlySet<string>;
  /** The initial syncs of the guest's node. */
  readonly queue: readonly InitialSync[];
  /** The IDs of the jobs that are about to end with a node. */
  readonly ending?: readonly string[];
}

/** Brings a guest's record up to date with its jobs. */
export function observeJobs(
  stored: ReplicaRecord | undefined,
  guest: GuestSetup,
  present: readonly ReplicationJob[],
  seen: Observation,
): ReplicaRecord {
  const record = recordOf(stored, guest);
  const lose = ({ id: _, nodes, ...job }: KnownJob, endsWithNode: boolean): LostJob => {
    const missing = nodes.find((name) => !seen.members.includes(name));
    const target = missing ?? nodes.find((name) => name !== guest.home) ?? "";
    if (!endsWithNode && missing === undefined) return { ...job, target, cause: "deleted" };
    const others = seen.members.filter((name) => name !== target);
    const wasTagged = hasNoReplicaTag(guest) || undefined;
    return { ...job, target, cause: "node", site: siteOf(seen.settings, target), others, wasTagged };
  };
  let { lost } = record;
  for (const job of record.jobs.filter(({ id }) => !present.some((one) => one.id === id)))
    lost = withLost(lost, lose(job, false));
  const jobs: KnownJob[] = [];
  for (const job of present) {
    const known = record.jobs.find(({ id }) => id === job.id);
    const current = describeJob(job, guest, known, seen);
    const isEnding = !job.isBeingRemoved && seen.ending?.includes(job.id) === true;
    if (isEnding || job.isBeingRemoved || !seen.members.includes(job.target)) {
      const isNoted = !known && lost.some(({ target }) => target === job.target);
      if (!isNoted) lost = withLost(lost, lose(current, isEnding));
      continue;
    }
    // The owner has deleted Proxmox's job, and given its ID to one with another target. A thin job cannot be replaced
    // with Proxmox's tools, so its target has changed because the guest has moved twice since it was last seen.
    if (isProxmoxJob(job) && known?.nodes.includes(guest.home) && !known.nodes.includes(job.target))
      lost = withLost(lost, { ...lose(known, false), cause: "accepted" });
    if (!known) lost = replacedBy(lost, job.target, seen.settings);
    jobs.push(current);
  }
  lost = lost.filter(
    ({ target }) => target === guest.home || !jobs.some(({ nodes }) => nodes.includes(target)),
  );
  const isQueued = seen.queue.some((one) => one.guest === guest.id && one.target === record.claim?.target);
  return { ...record, jobs, lost, claim: isQueued ? record.claim : undefined };
}

/** Returns an empty record instead of that of an earlier guest with the same VMID. */
export function recordOf(stored: ReplicaRecord | undefined, guest: GuestSetup): ReplicaRecord {
  // While a backup is restored over a guest, its configuration may consist of nothing but the lock.
  const marks = stored && guest.settings.get("lock") === "create" ? stored.marks : marksOf(guest);
  return stored && haveSameMarks(stored.marks, marks)
    ? { ...stored, marks, hasLeft: undefined }
    : { guest: guest.id, marks, jobs: [], lost: [] };
}

function describeJob(
  { id, kind, target, schedule, limitMbit, isEnabled }: ReplicationJob,
  guest: GuestSetup,
  known: KnownJob | undefined,
  { queue, failedOver }: Observation,
): KnownJob {
  const sync = queue.find((one) => one.guest === guest.id && one.target === target);
  const wasRaised =
    isProxmoxJob({ kind }) && limitMbit === MIN_LIMIT_MBIT && (known?.limitMbit ?? limitMbit) < limitMbit;
  return {
    id,
    nodes: [guest.home, target].sort(),
    schedule: sync?.schedule ?? schedule,
    limitMbit: sync?.limitMbit ?? (wasRaised ? known?.limitMbit : limitMbit),
    window: sync ? sync.only : known?.window,
    isThin: kind === "thin" || undefined,
    isDisabled: isEnabled || sync ? undefined : failedOver.has(guest.id) ? known?.isDisabled : true,
  };
}

export function withLost(lost: readonly LostJob[], job: LostJob): LostJob[] {
  return [...lost.filter(({ target }) => target !== job.target), job];
}

/** A job that the owner has replaced with one to another node is no loss, but it must still not come back. */
function replacedBy(lost: readonly LostJob[], target: string, settings: Settings): LostJob[] {
  const replaced = predecessorOf(lost, target, settings);
  return lost.flatMap((job) => {
    if (job !== replaced) return job;
    return job.cause === "deleted" ? { ...job, cause: "accepted" } : [];
  });
}

/** The lost job whose place a new job to this target takes. */
export function predecessorOf(lost: readonly LostJob[], target: string, settings: Settings) {
  const open = lost.filter(({ cause }) => cause !== "accepted");
  return (
    open.find((job) => job.target === target) ??
    open.find(({ site }) => site !== undefined && site === siteOf(settings, target)) ??
    open.find(({ cause }) => cause === "node") ??
    open[0]
  );
}

export const NO_REPLICA_TAG = "tailmox-no-replica";

export function hasNoReplicaTag(guest: Pick<GuestSetup, "settings">): boolean {
  return hasTag(guest, NO_REPLICA_TAG);
}

/** Throws E_TAKEOVER if the records of failovers cannot be used. */
export async function readFailedOver(reader: Reader): Promise<Set<string>> {
  const { records } = failoversIn(await reader.text(FAILOVERS_FILE));
  return new Set(records.filter(isOpen).map(({ guest }) => guest));
}

/** Throws E_STATE_FILE. */
export async function readRecords(host: Host): Promise<ReplicaRecords> {
  return byGuest((await openState(host, REPLICAS_STATE).read())?.replicas);
}

/** Stores the records that `change` returns, and deletes those that are empty. Throws E_STATE_FILE or E_PVE_WRITE. */
export function changeRecords(
  host: Host,
  change: (stored: ReplicaRecords) => readonly ReplicaRecord[],
): Promise<void> {
  const what = `write ${REPLICAS_STATE.path}`;
  return openState(host, REPLICAS_STATE).update({ what, undo: "nothing" }, (current) => {
    const stored = byGuest(current?.replicas);
    const replicas = [...byGuest([...stored.values(), ...change(stored)]).values()].filter(hasContent);
    return replicas.length > 0 ? { replicas } : undefined;
  });
}

export function hasContent({ jobs, lost, lacks = [], claim, isRefused }: ReplicaRecord): boolean {
  return jobs.length + lost.length + lacks.length > 0 || claim !== undefined || isRefused === true;
}

function byGuest(records: readonly ReplicaRecord[] = []): ReplicaRecords {
  return new Map(records.map((record) => [record.guest, record]));
}

/** A handler for `catch`. A damaged file is a finding, and must not stop what the owner has asked for. */
export function unlessDamaged(error: unknown): undefined {
  if (!(error instanceof UserError && error.code === "E_STATE_FILE")) throw error;
}
