import { THIN_JOBS_FILE } from "../../../src/pve/files/job-files.ts";
import {
  editSections,
  isOn,
  parseSections,
  type Section,
  type SectionEdit,
  setting,
} from "../../../src/pve/files/section-file.ts";
import { bytesOnlyIn, rewrittenIn } from "../blocks.ts";
import type { Database } from "../database.ts";
import { replicableOf } from "../guest-needs.ts";
import { assertStreamFits, freeBytesOn } from "../pool-space.ts";
import { pidOf } from "../processes.ts";
import { assertActive } from "../storage-status.ts";
import { datasetOf, storageOf } from "../storages.ts";
import { crossUplink, fillerOf } from "../uplink.ts";
import { Exit, type Program, type SimNode, type Snapshot, type Volume } from "../world.ts";
import {
  addSnapshot,
  destroySnapshot,
  destroyVolume,
  isBusy,
  newerThan,
  rollBack,
  takeSnapshot,
  volumeOn,
} from "./zfs.ts";

/* Proxmox's storage replication: `pvesr` and the scheduler (docs/dev/facts/zfs.md#what-proxmox-can-build-on, docs/dev/facts/zfs.md#a-lost-host). */

export const JOBS = "/etc/pve/replication.cfg";
const STATE = "/var/lib/pve-manager/pve-replication-state.json";

interface JobState {
  readonly last_sync?: number;
  readonly last_try?: number;
  readonly fail_count?: number;
  readonly error?: string | undefined;
  /** The process of a run that is under way, and its start time. */
  readonly pid?: number | undefined;
  readonly ptime?: number | undefined;
}
type States = Record<string, Record<string, JobState>>;

export function jobsOf(db: Database, guest?: string): readonly Section[] {
  const jobs = db.derive(JOBS, () => parseSections(db.files.get(JOBS) ?? ""));
  return guest === undefined ? jobs : jobs.filter((job) => guestOf(job) === guest);
}

/** This includes tailmox's jobs for LVM-thin, of which Proxmox knows nothing. */
export function allJobsOf(db: Database, guest?: string): Section[] {
  const thin = parseSections(db.files.get(THIN_JOBS_FILE) ?? "");
  return [...jobsOf(db), ...thin].filter((job) => guest === undefined || guestOf(job) === guest);
}

const guestOf = (job: Section) => job.id.split("-")[0] ?? "";
const readStates = (node: SimNode): States => JSON.parse(node.read(STATE) ?? "{}");

function stateOf(node: SimNode, job: Section): JobState {
  return readStates(node)[guestOf(job)]?.[`local/${setting(job, "target")}`] ?? {};
}

function setState(node: SimNode, job: Section, change: JobState): void {
  const [states, guest] = [readStates(node), guestOf(job)];
  states[guest] = {
    ...states[guest],
    [`local/${setting(job, "target")}`]: { ...stateOf(node, job), ...change },
  };
  node.write(STATE, JSON.stringify(states));
}

function editJobs(node: SimNode, edit: (job: Section) => SectionEdit): void {
  node.write(JOBS, editSections(node.read(JOBS) ?? "", edit));
}

/** The guest's replicated disks. */
export function datasetsOf(db: Database, guest: string): string[] {
  return replicableOf(db, guest).volids.map(
    (volid) => `${datasetOf({ db }, storageOf(volid))}/${volid.split(/[:/]/).at(-1)}`,
  );
}

/** Returns the volumes that a job sends. */
function assertReplicable(node: SimNode, guest: string): string[] {
  const { volids, obstacle } = replicableOf(node.db, guest);
  if (obstacle) throw new Exit(obstacle, 255);
  return volids;
}

/** Points the job that led to the guest's new node back at its old one. */
function reverseJobs(node: SimNode, guest: string, from: string, to: string): void {
  editJobs(node, (job) =>
    guestOf(job) === guest ? { source: to, ...(setting(job, "target") === to && { target: from }) } : {},
  );
}

/** What a migration does with the jobs of a guest and with their state. */
export function handOverJobs(source: SimNode, target: SimNode, guest: string): void {
  if (jobsOf(source.db, guest).length === 0) return;
  const { [`local/${target.name}`]: reversed, ...others } = readStates(source)[guest] ?? {};
  const state = { ...others, ...(reversed && { [`local/${source.name}`]: reversed }) };
  target.write(STATE, JSON.stringify({ ...readStates(target), [guest]: state }));
  reverseJobs(source, guest, source.name, target.name);
}

/** The guests for which a node holds the lock of replication runs and migrations. */
const lockedGuests = () => new Set<string>();

/** Another job of the node runs for this long, so that `pvesr run` gives up on Proxmox's lock. */
export function runOtherJob({ name, world }: SimNode, ms: number): void {
  const endMs = world.clock.monotonic() + ms;
  const stderr = "trying to acquire lock...\ncan't lock file '/var/lock/pvesr.lck' - got timeout";
  world.interceptors.push((line) =>
    line.startsWith(`${name}: `) && line.includes("pvesr run") && world.clock.monotonic() < endMs
      ? { exitCode: 4, stderr }
      : undefined,
  );
}

export function isLocked(node: SimNode, guest: string): boolean {
  return node.remember(lockedGuests).has(guest);
}

export async function withGuestLock(node: SimNode, guest: string, work: () => Promise<void>): Promise<void> {
  while (isLocked(node, guest)) await pause(node, 1_000);
  const locked = node.remember(lockedGuests).add(guest);
  await work().finally(() => locked.delete(guest));
}

/** A task of Proxmox ends only with its node. */
export function pause(node: SimNode, ms: number): Promise<void> {
  const { system } = node;
  return new Promise((resolve) => node.world.clock.after(ms, () => system.isAlive && resolve()));
}

const FAILED_PIPELINE =
  "command 'set -o pipefail && pvesm export | ssh -- pvesm import' failed: exit code 255";

/** One run of a job. The caller holds the guest's lock. */
export async function runJob(source: SimNode, job: Section): Promise<void> {
  const { world } = source;
  await pause(source, 1_000);
  const started = world.seconds;
  const { last_sync: lastSync = 0, fail_count: failures = 0 } = stateOf(source, job);
  setState(source, job, { last_try: started, pid: pidOf(source, source.system), ptime: 0 });
  const ended = { pid: undefined, ptime: undefined };
  world.log.push(`${source.name}: (replication job ${job.id} runs to ${setting(job, "target")})`);
  const log = `/var/log/pve/replicate/${job.id}`;
  source.files.delete(log);
  const progress = { sent: 0, total: 0 };
  const runs = source.remember(runProgress).set(job.id, progress);
  try {
    await replicate(source, world.node(setting(job, "target") ?? ""), job, lastSync, started, progress);
    setState(source, job, { ...ended, last_sync: started, fail_count: 0, error: undefined });
  } catch (error) {
    if (!(error instanceof Exit)) throw error;
    source.files.set(log, `2026-01-05 12:00:00 ${job.id}: ${error.message}\n`);
    // Only the log has what `zfs recv` said, or why a stale volume could not be deleted.
    const message = error.message.startsWith("cannot receive")
      ? FAILED_PIPELINE
      : /being held|dependent clones/.test(error.message)
        ? `command 'ssh -- pvesr prepare-local-job ${job.id}' failed: exit code 255`
        : error.message;
    setState(source, job, { ...ended, fail_count: failures + 1, error: message });
    throw new Exit(message, 255);
  } finally {
    runs.delete(job.id);
  }
}

async function replicate(
  source: SimNode,
  target: SimNode,
  job: Section,
  lastSync: number,
  started: number,
  progress: { sent: number; total: number },
): Promise<void> {
  const guest = guestOf(job);
  const prefix = `__replicate_${job.id}_`;
  const [last, next] = [`${prefix}${lastSync}__`, `${prefix}${started}__`];
  const volids = assertReplicable(source, guest);
  const datasets = datasetsOf(source.db, guest);
  const { system } = target;
  const assertConnected = () => {
    if (!source.reaches(target) || !system.isAlive)
      throw new Exit(`ssh root@${target.address} failed: exit code 255`);
  };
  /** Deletes the job's other snapshots, but only where the one to keep exists. */
  const prune = (node: SimNode, volume: Volume | undefined, keep: string) => {
    if (keep === `${prefix}0__` || !volume?.snapshots.some(({ name }) => name === keep)) return;
    for (const one of volume.snapshots)
      if (one.name.startsWith(prefix) && one.name !== keep) destroySnapshot(node, volume, one);
  };
  for (const name of datasets) prune(source, volumeOn(source, name), last);
  assertConnected();
  if (datasets.length === 0) throw new Exit("no volumes specified");
  for (const volid of volids) assertActive(target, storageOf(volid));
  if (target.db.guests.get(guest)?.node === target.name) throw new Exit(`guest '${guest}' is on local node`);
  for (const [name, volume] of [...target.volumes].filter(([name]) =>
    new RegExp(`/(vm|subvol|base|basevol)-${guest}-[^/]*$`).test(name),
  )) {
    const isStale = !datasets.includes(name) && volume.snapshots.some((one) => one.name.startsWith(prefix));
    prune(target, volume, last);
    if (isStale) destroyVolume(target, name);
  }
  const config = source.read(source.db.guests.get(guest)?.path ?? "") ?? "";
  const bases = datasets.map((name) =>
    baseOf(volumeOn(source, name), target.volumes.get(name), last, name, config),
  );
  const taken: (readonly [Volume, Snapshot])[] = [];
  try {
    for (const name of datasets)
      taken.push([volumeOn(source, name), takeSnapshot(source, `${name}@${next}`)]);
    for (const [index, [volume, snapshot]] of taken.entries()) {
      await pause(source, 1_000);
      assertConnected();
      const sent = volume.snapshots.slice(0, volume.snapshots.indexOf(snapshot) + 1);
      const known = sent.findIndex(({ name }) => name === bases[index]);
      const bytes = bytesOnlyIn(sent.slice(known + 1), [sent[known]]);
      progress.total += bytes;
      for (const chunk of fillerOf(source, bytes)) {
        // The rate is in MB/s, and is the one that the job had when the run began.
        const ms = chunk.length / (1_000 * Number(setting(job, "rate") ?? Infinity));
        await Promise.all([crossUplink(chunk), pause(source, ms)]);
        progress.sent += chunk.length;
        assertConnected();
      }
      source.zfsSentBytes += Math.min(bytes, freeBytesOn(target));
      importVolume(target, datasets[index] ?? "", sent, bases[index]);
    }
  } catch (error) {
    for (const [volume, snapshot] of taken) destroySnapshot(source, volume, snapshot);
    throw error;
  }
  for (const [volume] of taken)
    for (const one of volume.snapshots) if (one.name === last) destroySnapshot(source, volume, one);
  for (const name of datasets) prune(target, target.volumes.get(name), next);
}

/** Returns the name of the snapshot to build on, or undefined if the target lacks the volume. */
function baseOf(
  volume: Volume,
  replica: Volume | undefined,
  last: string,
  dataset: string,
  config: string,
): string | undefined {
  if (!replica) return undefined;
  // A side that has the last run's snapshot does not offer the job's others, even if a hold has kept them.
  const hasLast = [volume, replica].some(({ snapshots }) => snapshots.some(({ name }) => name === last));
  const isStale = (name: string) =>
    hasLast && !last.endsWith("_0__") && name !== last && name.startsWith(last.replace(/\d+__$/, ""));
  const common = volume.snapshots.filter(
    ({ name, guid }) =>
      !isStale(name) &&
      (name.startsWith("__replicate_") || config.includes(`\n[${name}]`)) &&
      replica.snapshots.some((one) => one.name === name && one.guid === guid),
  );
  const parent = /^parent: (.+)$/m.exec(config.split("\n[")[0] ?? "")?.[1];
  const named = (wanted: string | undefined) => common.find(({ name }) => name === wanted);
  const base = named(last) ?? named(parent) ?? common.at(-1);
  if (!base) throw new Exit(`No common base snapshot on volume(s) ${dataset}`);
  if (base.name.length > 40) throw new Exit("base: value may only be 40 characters long");
  return base.name;
}

/** `zfs send -R -I BASE | zfs recv -F`. It erases whatever the target has beyond the source's snapshots. */
export function importVolume(
  target: SimNode,
  name: string,
  snapshots: readonly Snapshot[],
  baseName: string | undefined,
): void {
  if (baseName === undefined && target.volumes.has(name)) throw new Exit(`volume '${name}' already exists`);
  if (baseName === undefined) {
    assertStreamFits(target, "receive new filesystem stream", bytesOnlyIn(snapshots));
    target.volumes.set(name, { data: [], snapshots: [] });
  }
  const replica = volumeOn(target, name);
  const base = replica.snapshots.find((one) => one.name === baseName);
  if (baseName !== undefined && !base) throw new Exit(`base snapshot '${name}@${baseName}' doesn't exist`);
  const foreign = replica.snapshots.filter(({ guid }) => !snapshots.some((one) => one.guid === guid));
  for (const one of foreign.filter((snapshot) => !destroySnapshot(target, replica, snapshot)))
    Object.assign(one, { name: `recv-${target.world.nextSerial()}-1`, isDeferred: true });
  // The stream lists all snapshots with their GUIDs, so one that was renamed on the source is renamed here too.
  for (const one of replica.snapshots)
    one.name = snapshots.find(({ guid }) => guid === one.guid)?.name ?? one.name;
  const isBlocked = foreign.some((one) => isBusy(target, one));
  const known = base ? newerThan(replica, base) : [];
  // A run that fails rolls back too, unless a newer snapshot has a hold.
  if (base)
    rollBack(
      target,
      replica,
      isBlocked ? base : (known.findLast((one) => isBusy(target, one)) ?? base),
      true,
    );
  if (isBlocked) throw new Exit(`cannot destroy snapshot of ${name}: dataset is busy`);
  const newest = snapshots.findIndex(({ guid }) => guid === replica.snapshots.at(-1)?.guid);
  assertStreamFits(
    target,
    "receive incremental stream",
    bytesOnlyIn(snapshots.slice(newest + 1), [snapshots[newest]]),
  );
  for (const [at, snapshot] of snapshots.entries())
    if (at > newest) addSnapshot(replica, snapshot, rewrittenIn(snapshot, snapshots[at - 1]));
}

const scheduler = () => ({ isBusy: false });

/** Once a minute, the scheduler runs the jobs that are due, one after the other. */
export function tick(node: SimNode): void {
  if (!node.world.isTickOf(60_000) || !node.canWrite || node.remember(scheduler).isBusy) return;
  if (node.stopped.has("pvescheduler")) return;
  const state = Object.assign(node.remember(scheduler), { isBusy: true });
  const work = async () => {
    for (const { id } of jobsOf(node.db)) {
      const job = node.canWrite ? ownJob(node, id) : undefined;
      if (!job || isOn(job, "disable") || !isDue(node, job) || isLocked(node, guestOf(job))) continue;
      await withGuestLock(node, guestOf(job), () => runJob(node, job)).catch(ignoreExit);
    }
    state.isBusy = false;
  };
  void work();
}

export function ignoreExit(error: unknown): void {
  if (!(error instanceof Exit)) throw error;
}

/** A job of a guest on this node. If the guest came here without a migration, the job is reversed first. */
export function ownJob(node: SimNode, id: string): Section | undefined {
  const find = () => jobsOf(node.db).find((job) => job.id === id);
  const job = find();
  if (!job || node.db.guests.get(guestOf(job))?.node !== node.name) return undefined;
  const source = setting(job, "source") ?? node.name;
  if (source !== node.name) reverseJobs(node, guestOf(job), source, node.name);
  return find();
}

/** Only schedules of the form "every N minutes" ever become due again. */
function isDue(node: SimNode, job: Section): boolean {
  const { last_try: tried = 0, fail_count: failures = 0 } = stateOf(node, job);
  const { seconds } = node.world;
  if (failures > 0)
    return (
      node.ring.some(({ name }) => name === setting(job, "target")) &&
      seconds >= tried + 60 * (failures <= 3 ? 5 * failures : 30)
    );
  const [, count = 1e6, inHours] = /^\*\/(\d+)(:00)?$/.exec(setting(job, "schedule") ?? "*/15") ?? [];
  const period = Number(count) * (inHours ? 3_600 : 60);
  return tried === 0 || Math.floor(seconds / period) > Math.floor(tried / period);
}

/** The last run of a job that is being removed. Proxmox's scheduler does this up to a minute later. */
async function cleanUpJob(source: SimNode, id: string): Promise<void> {
  const job = ownJob(source, id);
  if (!job) return;
  const target = source.world.node(setting(job, "target") ?? "");
  const ofJob = ({ snapshots }: Volume) =>
    snapshots.filter(({ name }) => name.startsWith(`__replicate_${id}_`));
  await withGuestLock(source, guestOf(job), async () => {
    for (const name of datasetsOf(source.db, guestOf(job))) {
      const [volume, replica] = [volumeOn(source, name), target.volumes.get(name)];
      if (replica && source.reaches(target) && ofJob(replica).length > 0) destroyVolume(target, name);
      for (const snapshot of ofJob(volume)) destroySnapshot(source, volume, snapshot);
    }
  });
}

/** Turns `--key value` pairs into settings. */
export function settingsOf(args: readonly string[]): Record<string, string | null> {
  const pairs = args.flatMap((arg, index) =>
    arg.startsWith("--") ? [[arg.slice(2), args[index + 1] ?? ""] as const] : [],
  );
  return Object.fromEntries(pairs.map(([key, value]) => (key === "delete" ? [value, null] : [key, value])));
}

/** What the run of each job has sent, and the size of the disks that it has begun, as its log would tell. */
const runProgress = () => new Map<string, { sent: number; total: number }>();

export const programs: Record<string, Program> = {
  "list-zfs-runs.pl"({ node }) {
    const runs = [...node.remember(runProgress)];
    if (runs.length === 0) return "";
    const lines = runs.map(([id, { sent, total }]) => `job ${id} ${Math.round(sent)} ${Math.round(total)}\n`);
    return `process ${pidOf(node, node.system)} 0\n${lines.join("")}`;
  },
  async pvesr({ node, args: [verb, id = "", ...args] }) {
    const edit = (change: SectionEdit) => editJobs(node, (job) => (job.id === id ? change : {}));
    const find = (wanted: string) => {
      const job = ownJob(node, wanted);
      if (!job) throw new Exit(`no such job '${wanted}' on this node`, 255);
      return job;
    };
    if (/^(?:update|disable|enable)$/.test(verb ?? "") && !jobsOf(node.db).some((job) => job.id === id))
      throw new Exit(`no such job '${id}'`, 255);
    if (verb === "delete" && !args.includes("--force")) await cleanUpJob(node, id);
    if (verb === "create-local-job") {
      const [target] = args;
      if (assertReplicable(node, id.split("-")[0] ?? "").length === 0)
        throw new Exit("No replicatable volumes found", 255);
      if (
        jobsOf(node.db).some(
          (job) => job.id === id || (guestOf(job) === id.split("-")[0] && setting(job, "target") === target),
        )
      )
        throw new Exit(`replication job for guest to target '${target}' already exists`, 255);
      node.write(JOBS, `${node.read(JOBS) ?? ""}local: ${id}\n\ttarget ${target}\n\tsource ${node.name}\n\n`);
      edit(settingsOf(args));
    } else if (verb === "set-state")
      node.write(STATE, JSON.stringify({ ...readStates(node), [id]: JSON.parse(args[0] ?? "") }));
    else if (verb === "update") edit(settingsOf(args));
    else if (verb === "disable" || verb === "enable") edit({ disable: verb === "disable" ? "1" : null });
    else if (verb === "delete")
      node.write(JOBS, node.read(JOBS)?.replace(new RegExp(`^local: ${id}\n(\t.*\n)*\n?`, "m"), ""));
    else if (verb === "schedule-now") setState(node, find(id), { last_try: 0 });
    else if (verb === "run") {
      // Unlike the scheduler, this does not reverse a job whose guest has moved.
      const entry = jobsOf(node.db).find((one) => one.id === args[0]);
      if (entry && isOn(entry, "disable")) throw new Exit(`job '${entry.id}' is disabled`, 255);
      if (entry && setting(entry, "target") === node.name)
        throw new Exit("unable to sync to local node", 255);
      const job = find(args[0] ?? "");
      await withGuestLock(node, guestOf(job), () => runJob(node, job));
    } else return undefined;
    return "";
  },
};
