import { isOn, type Section, setting } from "../files/section-file.ts";
import type { ClusterConfig } from "../nodes.ts";
import { ownMbit } from "./job-rate.ts";

/** Proxmox runs the jobs of guests on ZFS, and tailmox those of guests on LVM-thin. */
export type JobKind = "zfs" | "thin";

/** A replication job, with the direction in which it runs now. */
export interface ReplicationJob {
  /** Such as "100-0", or "100-thin0", which Proxmox would not accept. */
  readonly id: string;
  readonly kind: JobKind;
  readonly guest: string;
  /** The node that has the guest, and therefore runs the job. It is undefined if the guest no longer exists. */
  readonly source: string | undefined;
  /** The node that has the replica. */
  readonly target: string;
  /** Whether the guest has moved to the configured target, and the job has not yet been rewritten accordingly. */
  readonly awaitsReversal: boolean;
  readonly isEnabled: boolean;
  /** Whether the job was deleted, and Proxmox has yet to clean up after it. */
  readonly isBeingRemoved: boolean;
  readonly schedule: string;
  /** The guest's own rate, whatever its node's limit is. */
  readonly limitMbit: number | undefined;
}

/** A guest and the node of one of its replicas. Proxmox allows one job for each such pair. */
export type ReplicaId = Pick<ReplicationJob, "guest" | "target">;

export const DEFAULT_SCHEDULE = "*/15";

type JobConfig = Pick<ClusterConfig, "jobs" | "homes">;

/** The jobs of one guest, or of all guests. */
export function jobsOf({ jobs, homes }: JobConfig, guest?: string): ReplicationJob[] {
  return jobs
    .filter(({ id }) => guest === undefined || (id.startsWith(guest) && guestOfJob(id) === guest))
    .map((section) => parseJob(section, homes.get(guestOfJob(section.id))));
}

/** Whether the owner has chosen to replicate a guest on LVM-thin. Until then, tailmox leaves its volumes alone. */
export function hasThinJob(config: JobConfig, guest: string): boolean {
  return jobsOf(config, guest).some(({ kind }) => kind === "thin");
}

export function findJob(config: JobConfig, { guest, target }: ReplicaId): ReplicationJob | undefined {
  return jobsOf(config, guest).find((job) => job.target === target);
}

/**
 * Reads a job whose guest is on `source`. A job reverses its direction when its guest arrives on its target
 * (docs/dev/facts/zfs.md#a-lost-host).
 */
export function parseJob(section: Section, source: string | undefined): ReplicationJob {
  const known = parsedJobs.get(section) ?? new Map<string | undefined, ReplicationJob>();
  const job = known.get(source) ?? jobOf(section, source);
  parsedJobs.set(section, known.set(source, job));
  return job;
}

/** The monitor asks for every job several times a minute. */
const parsedJobs = new WeakMap<Section, Map<string | undefined, ReplicationJob>>();

function jobOf(section: Section, source: string | undefined): ReplicationJob {
  const configured = setting(section, "target") ?? "";
  const awaitsReversal = configured === source;
  return {
    id: section.id,
    kind: kindOfJob(section.id),
    guest: guestOfJob(section.id),
    source,
    target: awaitsReversal ? (setting(section, "source") ?? "") : configured,
    awaitsReversal,
    isEnabled: !isOn(section, "disable"),
    isBeingRemoved: setting(section, "remove_job") !== undefined,
    schedule: setting(section, "schedule") ?? DEFAULT_SCHEDULE,
    limitMbit: ownMbit(section),
  };
}

export function guestOfJob(id: string): string {
  const dash = id.indexOf("-");
  return dash < 0 ? id : id.slice(0, dash);
}

export function kindOfJob(id: string): JobKind {
  return id.includes("-thin") ? "thin" : "zfs";
}

export function isSameReplica(one: ReplicaId, other: ReplicaId): boolean {
  return one.guest === other.guest && one.target === other.target;
}

/** Whether it is in replication.cfg, so that the owner can create and delete it with Proxmox's own tools. */
export function isProxmoxJob({ kind }: Pick<ReplicationJob, "kind">): boolean {
  return kind === "zfs";
}
