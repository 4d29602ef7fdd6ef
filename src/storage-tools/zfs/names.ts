/**
 * The names of snapshots. src/state/registry/zfs.ts says what each of ours is for. Proxmox builds on any snapshot whose
 * name begins with `__replicate_`, but a job deletes only those with its own ID (docs/dev/facts/zfs.md#what-proxmox-can-build-on).
 */

export const HOLD_TAG = "tailmox";
export const BARRIER_PREFIX = "tailmox-lost-";
export const LEFT_PREFIX = "tailmox-left-";
export const SYNC_PREFIX = "__replicate_tailmox_";
export const POINT_PREFIX = "__replicate_tailmox-point-";
export const TWIN_PREFIX = "__replicate_tailmox-twin-";

interface Named {
  readonly name: string;
}

/**
 * A barrier is a snapshot with our hold. No replication run can roll a volume back past it, so it protects whatever was
 * written before it. A run that fails at a barrier renames it (docs/dev/facts/zfs.md#a-lost-host).
 */
export function isBarrier({ name, isHeld }: Named & { readonly isHeld: boolean }): boolean {
  return name.startsWith(BARRIER_PREFIX) || (isHeld && name.startsWith("recv-"));
}

/** Whether a replication run or an initial sync has taken the snapshot. */
export function isOfJob({ name }: Named): boolean {
  return name.startsWith("__replicate_") && !isOfRestore({ name });
}

/** The beginning of the name of every snapshot that a job takes. */
export function jobPrefix(job: string): string {
  return `__replicate_${job}_`;
}

/** The snapshot of the run that began at `time`, in seconds since 1970. A job that has never run looks for time 0. */
export function jobSnapshot(job: string, time: number): string {
  return `${jobPrefix(job)}${time}__`;
}

/** The inverse of `jobSnapshot`. It returns undefined for a snapshot that no job took. */
export function parseJobSnapshot(name: string): { readonly job: string; readonly time: number } | undefined {
  const [, job, time] = /^__replicate_(\d+-\d+)_(\d+)__$/.exec(name) ?? [];
  return job === undefined ? undefined : { job, time: Number(time) };
}

/** The beginning of the name of every snapshot that tailmox takes for an initial sync to `target`. */
export function initialSyncPrefix(target: string): string {
  return `${SYNC_PREFIX}${target}_`;
}

/** When the run that took a snapshot began, in seconds since 1970. It is 0 if no job took the snapshot. */
export function runTime({ name }: Named): number {
  return parseJobSnapshot(name)?.time ?? 0;
}

/** When the newest run that has reached a replica began. It is 0 if there was none, as during an initial sync. */
export function lastSyncMs(replica: { readonly snapshots: readonly Named[] } | undefined): number {
  return 1000 * Math.max(0, ...(replica?.snapshots.map(runTime) ?? []));
}

/**
 * Whether a snapshot is a restore point or an origin. Proxmox replicates those, builds on them and deletes them for a
 * rollback, as if they were its own. They are no sign that a volume has ever been replicated.
 */
export function isOfRestore({ name }: Named): boolean {
  return name.startsWith("__replicate_tailmox-");
}

/** Whether Proxmox can send the changes since a snapshot. `listed` has the snapshots in the guest's configuration. */
export function canBeBase({ name }: Named, listed: readonly string[]): boolean {
  return name.startsWith("__replicate_") || listed.includes(name);
}

/**
 * A snapshot with this prefix exists only because something is a clone of it, and is pruned after its last clone. It is
 * the base for replication if that clone becomes the guest's disk.
 */
export const ORIGIN_PREFIX = "__replicate_tailmox-origin-";

/** Proxmox refuses a base with more than 40 characters, which a decimal GUID would exceed. */
export function originSnapshot(guid: string): string {
  return `${ORIGIN_PREFIX}${BigInt(guid).toString(36)}`;
}

/** The snapshot of a scheduled restore point, given a name such as "auto-20261228-2347". */
export function pointSnapshot(point: string): string {
  return point.replace(/^(?:auto-)?/, POINT_PREFIX);
}

/** The inverse of `pointSnapshot`. It returns undefined for any other snapshot. */
export function pointName({ name }: Named): string | undefined {
  const stamp = new RegExp(`^${POINT_PREFIX}(\\d{8}-\\d{4})$`).exec(name)?.[1];
  return stamp && `auto-${stamp}`;
}

/** The user property of a guest's disk that tailmox has cloned. Its value is the disk's name, so no copy is taken for it. */
export const CLONE_PROPERTY = "tailmox:clone";
