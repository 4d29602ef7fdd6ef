/**
 * Only this file disables and enables replication jobs, and makes HA ignore a guest. What an operation owes is written into
 * its own record first, so that whichever node or release finishes it can give that back. Nothing is forgotten, because:
 *
 * - The record of a restore, an undo or a migration ends here, after what it has paused has been given back.
 * - A failover inherits what every other record has paused, and gives it back when it starts the guest and when it closes.
 * - If two records hold the same pause, the one that needs it longer gives it back.
 * - An initial sync stays in its node's queue until its job is enabled (src/replication/give-way.ts).
 * - The timer looks after a restore whose guest has left in any other way, and after `freeHa` (`releaseSteps`).
 */

import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { formatGuests } from "../format.ts";
import { waitFor } from "../host/run.ts";
import type { Step } from "../host/step.ts";
import { type GuestSetup, readSetup } from "../pve/guests/guest.ts";
import { isUnderWay, readListedTasks } from "../pve/guests/task-lists.ts";
import { endResetSteps } from "../pve/ha/stuck.ts";
import { listRunning } from "../pve/membership.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import { jobsOf, type ReplicationJob } from "../pve/replication/jobs.ts";
import { changeFailovers, readOpenFailovers, updateFailovers } from "../state/records/failover-file.ts";
import { dueStart, type Failover, type FailoverRecord, isOpen, nameOf } from "../state/records/failovers.ts";
import {
  migrationState,
  readMigrationRecords,
  removeMigrationRecord,
  writeMigrationRecord,
} from "../state/records/migration.ts";
import { type DataSwitch, isOpenSwitch, readSwitches, setSwitch } from "../state/records/switches.ts";

/** What one record has to give back. */
export interface Pause {
  readonly guest: string;
  readonly jobs: readonly string[];
  readonly haState?: string | undefined;
}

interface Pauses {
  readonly failovers: readonly Failover[];
  readonly exchanges: readonly Pause[];
  /** The switches whose guest has left their node. */
  readonly overtaken: readonly DataSwitch[];
  readonly all: readonly Pause[];
}

/** What an unreadable record of a switch or a migration has paused stays so, which is no reason to hold up a failover. */
export async function readPauses(config: ClusterConfig): Promise<Pauses> {
  const { here, homes } = config;
  const [failovers, switches, migrations] = await Promise.all([
    readOpenFailovers(here),
    readSwitches(here).catch(() => []),
    readMigrationRecords(here, [...homes.keys()]).catch(() => []),
  ]);
  const begun = switches.filter(({ stage }) => stage !== "planned");
  const ofMigrations = [...migrations].map(([guest, { haState }]) => ({ guest, haState, jobs: [] }));
  return {
    failovers,
    exchanges: begun.filter((one) => one.stage === "switching" && isOpenSwitch(one, homes)).map(pauseOf),
    overtaken: begun.filter((one) => !isOpenSwitch(one, homes)),
    all: [...failovers, ...begun.map(pauseOf), ...ofMigrations],
  };
}

function pauseOf(change: DataSwitch): Pause {
  const { guest, stage, jobs } = change;
  return {
    guest,
    jobs: stage === "switching" ? jobs : [],
    haState: change.kind === "restore" && stage !== "planned" ? change.haState : undefined,
  };
}

/** The jobs that would run without these pauses. One that the owner has disabled is not among them. */
export function wantedJobs(
  config: Pick<ClusterConfig, "jobs" | "homes">,
  guest: string,
  pauses: readonly Pause[],
): string[] {
  return jobsOf(config, guest)
    .filter(({ id, isEnabled }) => isEnabled || pauses.some(({ jobs }) => jobs.includes(id)))
    .map(({ id }) => id);
}

/** The jobs of an overtaken switch that no failover has inherited. They resume only once the data on its node is compared. */
export function abandonedJobs({ overtaken, failovers }: Pauses, guest: string, node: string): string[] {
  return overtaken
    .flatMap((one) => (one.guest === guest && one.node === node ? pauseOf(one).jobs : []))
    .filter((id) => !failovers.some(({ jobs }) => jobs.includes(id)));
}

/** The state that HA would have without these pauses. "disabled" is not inherited, because it would prevent a failover. */
export function wantedHaState({ id, ha }: HaGuest, pauses: readonly Pause[]): string | undefined {
  return (
    ha ?? pauses.find(({ guest, haState }) => guest === id && haState && haState !== "disabled")?.haState
  );
}

/** The caller has stored these records. */
export function pauseJobs({ replication }: Cluster, records: readonly Pick<Pause, "jobs">[]): Promise<void> {
  return replication.setEnabled(
    records.flatMap(({ jobs }) => jobs),
    false,
  );
}

/**
 * Enables paused jobs. One that another record needs paused is added to that record instead, which then owes it. `ending`
 * is what the caller is about to end.
 */
export async function resumeJobs(
  cluster: Cluster,
  jobs: readonly string[],
  ending: readonly Failover[] | "exchange" = [],
): Promise<void> {
  if (jobs.length === 0) return;
  const config = await cluster.config();
  const { failovers, exchanges } = await readPauses(config);
  const names = ending === "exchange" ? [] : ending.map(nameOf);
  const free: string[] = [];
  for (const job of jobsOf(config).filter(({ id, isEnabled }) => jobs.includes(id) && !isEnabled)) {
    const withJob = <T extends Pause>(one: T) => ({ ...one, jobs: [...new Set([...one.jobs, job.id])] });
    const failover = failovers.find((one) => awaits(one, job) && !names.includes(nameOf(one)));
    const isExchanging = ending !== "exchange" && exchanges.some(({ guest }) => guest === job.guest);
    const change = isExchanging ? await readSwitch(cluster, job.guest, job.source) : undefined;
    if ((failover ?? change)?.jobs.includes(job.id)) continue;
    if (failover)
      await changeFailovers(cluster.here, [failover], `job ${job.id} waits`, (one) =>
        isOpen(one) ? withJob(one) : one,
      );
    else if (change) await setSwitch(cluster.here, change, withJob(change));
    else free.push(job.id);
  }
  await cluster.replication.setEnabled(free, true);
}

function awaits(record: FailoverRecord, { guest, source, target }: ReplicationJob): boolean {
  return record.guest === guest && isOpen(record) && [source, target].includes(record.fromNode);
}

/** Those of the paused jobs that involve no node whose unreplicated data has yet to be saved. */
export function resumableJobs(
  config: Pick<ClusterConfig, "jobs" | "homes">,
  { jobs }: Pick<Pause, "jobs">,
  records: readonly FailoverRecord[],
): ReplicationJob[] {
  return jobsOf(config).filter(
    (job) => jobs.includes(job.id) && !job.isEnabled && !records.some((one) => awaits(one, job)),
  );
}

type HaGuest = Pick<GuestSetup, "id" | "ha">;

/** HA's master checks its resources every 10 s, and is replaced within 2 minutes if it has failed. */
const FORGET_MS = 180_000;

/** Sets the guests that HA manages to "ignored", and waits until HA has forgotten them. Throws E_HA_UNKNOWN. */
export async function takeFromHa(cluster: Cluster, guests: readonly HaGuest[]): Promise<void> {
  const ids = guests.filter(({ ha }) => ha !== undefined).map(({ id }) => id);
  if (ids.length === 0) return;
  await cluster.ha.setStates(
    { what: `let HA ignore ${formatGuests(ids)}`, undo: "ha-manager set --state started" },
    new Map(ids.map((id) => [id, "ignored"])),
  );
  const isForgotten = await waitFor(FORGET_MS, 1_000, async () => {
    const memory = await cluster.ha.memory();
    return memory !== undefined && !ids.some((id) => memory.states.has(id));
  });
  if (isForgotten) return;
  throw new UserError("E_HA_UNKNOWN", `HA still manages ${formatGuests(ids)}`, {
    likely: "HA has no active master, so the request to ignore these guests was not processed",
    fix: `on ${cluster.here.name}: systemctl restart pve-ha-crm; then run the same command again`,
  });
}

/** Returns the guests of these failovers to HA, in `state` or else in the state that they had before. */
export function returnAfterFailover(
  cluster: Cluster,
  failovers: readonly Pause[],
  state?: string,
): Promise<void> {
  const owed = failovers.map(({ guest, haState }) => ({ guest, haState: haState && (state ?? haState) }));
  // A guest that has stayed on the failed node may still be in the middle of its restore.
  return returnToHa(cluster, owed, "exchanges");
}

/** Leaves out a guest that one of the `others` has taken too, and one whose state the owner has changed meanwhile. */
async function returnToHa(
  cluster: Cluster,
  owed: readonly Omit<Pause, "jobs">[],
  others: "failovers" | "exchanges",
) {
  const states = new Map(owed.flatMap(({ guest, haState }) => (haState ? [[guest, haState] as const] : [])));
  if (states.size === 0) return;
  for (const { guest, haState } of (await readPauses(await cluster.config()))[others])
    if (haState) states.delete(guest);
  const what = `give ${formatGuests([...states.keys()])} back to HA`;
  if (states.size > 0)
    await cluster.ha.setStates({ what, undo: "ha-manager set --state ignored" }, states, "ignored");
}

/** A migration gives its guest back whatever has happened, although its record stays until the guest runs. */
export async function returnAfterMigration(cluster: Cluster, guest: string): Promise<void> {
  const record = await cluster.state(migrationState(guest)).read();
  await returnToHa(cluster, [{ guest, haState: record?.haState }], "failovers");
}

export async function endMigration(cluster: Cluster, guest: string): Promise<void> {
  await returnAfterMigration(cluster, guest);
  const record = await cluster.state(migrationState(guest)).read();
  // Another node still has the guest's disks, which the next migration deals with.
  if (record?.handover)
    await writeMigrationRecord(cluster.here, guest, { ...record, way: "off", haState: undefined });
  else await removeMigrationRecord(cluster.here, guest);
}

/** Stores the record of a switch that has paused nothing yet, and ends the guest's earlier ones. */
export async function beginSwitch(cluster: Cluster, change: DataSwitch): Promise<void> {
  for (const one of await readSwitchesOf(cluster, change.guest))
    await (one.node === change.node ? returnAfterSwitch(cluster, one) : endStored(cluster, one));
  await setSwitch(cluster.here, change, change);
}

/**
 * Takes a switch to the stage "switching", and pauses its guest's jobs and HA. It reads both anew, because the plan may be
 * hours old. It inherits nothing from a failover, whose record keeps its own jobs paused.
 */
export async function beginExchange(cluster: Cluster, change: DataSwitch): Promise<void> {
  const { guest: id, kind } = change;
  const [config, stored] = await Promise.all([cluster.config(), readSwitch(cluster, id, change.node)]);
  const own = stored && pauseOf(stored);
  const jobs = wantedJobs(config, id, own ? [own] : []);
  // In an undo, the migration deals with HA.
  const ha = kind === "restore" ? ((await readSetup(config, id)).ha ?? own?.haState) : undefined;
  await setSwitch(cluster.here, change, withPause({ ...change, stage: "switching" }, jobs, ha));
  await pauseJobs(cluster, [{ jobs }]);
  await takeFromHa(cluster, [{ id, ha }]);
}

/** Records that the volumes of a restore no longer have the present state, so that a second run does not delete the point. */
export async function markDiscarded(cluster: Cluster, { guest, node }: DataSwitch): Promise<void> {
  const stored = await readSwitch(cluster, guest, node);
  if (stored?.kind === "restore") await setSwitch(cluster.here, stored, { ...stored, discard: "done" });
}

/** Resumes replication once all disks are from the same time. With "cancelled", none of them has been touched. */
export async function endExchange(
  cluster: Cluster,
  { guest, node }: DataSwitch,
  outcome: "switched" | "cancelled",
): Promise<void> {
  const stored = await readSwitch(cluster, guest, node);
  if (!stored) return;
  await resumeJobs(cluster, pauseOf(stored).jobs, "exchange");
  await (outcome === "switched"
    ? setSwitch(cluster.here, stored, { ...stored, stage: outcome })
    : endStored(cluster, stored));
}

/** Returns the guest of a switch to HA. */
export async function returnAfterSwitch(cluster: Cluster, { guest, node }: DataSwitch): Promise<void> {
  const stored = await readSwitch(cluster, guest, node);
  const haState = stored && pauseOf(stored).haState;
  if (!haState) return;
  const home = (await cluster.config()).homes.get(guest) ?? stored.node;
  // HA would shut down a guest that has been started on another node since.
  const runs =
    home !== stored.node &&
    haState !== "started" &&
    (await listRunning(await cluster.node(home))).includes(guest);
  await returnToHa(cluster, [{ guest, haState: runs ? "started" : haState }], "failovers");
}

export async function endSwitch(cluster: Cluster, guest: string): Promise<void> {
  for (const one of await readSwitchesOf(cluster, guest)) await endStored(cluster, one);
}

/** An overtaken switch stays while it alone knows of a paused job, unless the data on its node `isSaved`. */
async function endStored(cluster: Cluster, stored: DataSwitch, isSaved = false): Promise<void> {
  await returnAfterSwitch(cluster, stored);
  const config = await cluster.config();
  const jobs = isSaved ? [] : abandonedJobs(await readPauses(config), stored.guest, stored.node);
  const isOwing = config.members.has(stored.node) && resumableJobs(config, { jobs }, []).length > 0;
  await setSwitch(cluster.here, stored, isOwing ? withPause(stored, jobs, undefined) : undefined);
}

/** Resumes the jobs of closing failovers, and ends the switches that they have overtaken, which a failback would revive. */
export async function releaseFailovers(cluster: Cluster, ending: readonly Failover[]): Promise<void> {
  if (ending.length === 0) return;
  const config = await cluster.config();
  // A guest that has stayed on the failed node may be in an exchange, so this throws if that is unknown.
  if (ending.some(({ guest, fromNode }) => config.homes.get(guest) === fromNode))
    await readSwitches(cluster.here);
  await resumeJobs(
    cluster,
    ending.flatMap(({ jobs }) => jobs),
    ending,
  );
  for (const change of (await readPauses(config)).overtaken) {
    const nodes = ending.filter((one) => one.guest === change.guest).map(({ fromNode }) => fromNode);
    if (nodes.length > 0) await endStored(cluster, change, nodes.includes(change.node));
  }
}

/** Besides its open switch, a guest may have an overtaken one on each node that it has left. */
async function readSwitchesOf({ here }: Cluster, guest: string): Promise<DataSwitch[]> {
  return (await readSwitches(here)).filter((one) => one.guest === guest);
}

async function readSwitch(cluster: Cluster, guest: string, node: string | undefined) {
  return (await readSwitchesOf(cluster, guest)).find((one) => one.node === node);
}

function withPause(change: DataSwitch, jobs: string[], haState: string | undefined): DataSwitch {
  return change.kind === "restore" ? { ...change, jobs, haState } : { ...change, jobs };
}

/** What the timer of `node` releases after commands that were interrupted. */
export async function releaseSteps(cluster: Cluster, node: string): Promise<Step[]> {
  return [
    ...(await overtakenSteps(cluster, node)),
    ...(await abandonedUndoSteps(cluster, node)),
    ...(await endResetSteps(cluster.here, node)),
  ];
}

/** If the guest of an offline undo runs and is not shutting down, the owner has given that undo up. */
async function abandonedUndoSteps(cluster: Cluster, node: string): Promise<Step[]> {
  const { here } = cluster;
  const steps: Step[] = [];
  // `doctor` reports a damaged file.
  for (const record of await readOpenFailovers(here).catch(() => [])) {
    const { guest, isBeingUndone } = record;
    if (!isBeingUndone || (await cluster.config()).homes.get(guest) !== node) continue;
    const shutdowns = await readListedTasks(here, guest, ["qmshutdown", "vzshutdown"]);
    if (shutdowns.some(isUnderWay) || !(await listRunning(here)).includes(guest)) continue;
    steps.push({
      name: `guest ${guest}`,
      title: `forget the interrupted undo of guest ${guest}, which runs`,
      usually: "usually 1 s",
      do: () => updateFailovers(here, [record], { isBeingUndone: false }).then(() => "done"),
    });
  }
  return steps;
}

/** No command can finish a restore whose guest has been moved by hand. */
async function overtakenSteps(cluster: Cluster, node: string): Promise<Step[]> {
  // `doctor` reports a damaged file.
  if ((await readSwitches(cluster.here).catch(() => [])).length === 0) return [];
  const config = await cluster.config();
  const { overtaken, failovers } = await readPauses(config);
  return overtaken.flatMap((change): Step[] => {
    const { guest, jobs, haState } = pauseOf(change);
    if (config.homes.get(guest) !== node || failovers.some((one) => one.guest === guest && dueStart(one)))
      return [];
    // The record forgets what is no longer paused, because the owner may pause it on purpose later.
    const paused = jobs.filter((id) => !wantedJobs(config, guest, []).includes(id));
    if (haState === undefined && paused.length === jobs.length) return [];
    const release = async () => {
      await returnAfterSwitch(cluster, change);
      await setSwitch(cluster.here, change, withPause(change, paused, undefined));
      return "done";
    };
    const title = `release guest ${guest} from its interrupted restore on ${change.node}`;
    return [{ name: `guest ${guest}`, title, usually: "usually 1 s", do: release }];
  });
}
