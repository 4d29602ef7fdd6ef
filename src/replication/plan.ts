import { basename, dirname } from "node:path/posix";
import { activitiesOf } from "../activity/activity.ts";
import { readActivityFacts } from "../activity/read.ts";
import { hindranceTo, refuseFor } from "../activity/rules.ts";
import { formatAgo } from "../ages.ts";
import type { Cluster } from "../cluster/cluster.ts";
import {
  predecessorOf,
  type ReplicaRecords,
  readRecords,
  recordOf,
  unlessDamaged,
} from "../cluster/replicas/remembered.ts";
import { assertCapacity, findShortage, type SpaceNeed, snapshotNeeds } from "../cluster/storages/space.ts";
import { obstacleOf, summaryOf, throwAll, UserError } from "../errors.ts";
import { interval, longTime, size } from "../format.ts";
import { clock } from "../host/clock.ts";
import type { Host } from "../host/host.ts";
import { detail, type Loss } from "../host/plan.ts";
import type { Plan, Step } from "../host/step.ts";
import { holdServicePart } from "../parts/holds.ts";
import { partSteps } from "../parts/steps.ts";
import { readSetup } from "../pve/guests/guest.ts";
import { addressOf, type ClusterConfig } from "../pve/nodes.ts";
import { DEFAULT_SCHEDULE, isSameReplica } from "../pve/replication/jobs.ts";
import { longestPauseMs } from "../pve/replication/schedule.ts";
import { readShaping, readUplinks } from "../state/records/bandwidth.ts";
import { formatDuration, type InitialSync, sendingMs } from "../state/records/initial-syncs.ts";
import type { ReplicaRecord } from "../state/records/replicas.ts";
import { REPLICATE_RATE } from "../state/settings/keys.ts";
import { readSettings } from "../state/settings/settings.ts";
import { limitsByMinute } from "../state/settings/transfer-limit.ts";
import { formatRate, reliableRate, USABLE_SHARE } from "../state/uplinks.ts";
import { transferLimitOf } from "../storage/admission/link.ts";
import { driver } from "../storage/disks.ts";
import { nameOnTarget } from "../storage/names.ts";
import { propertiesOf } from "../storage/properties.ts";
import type { Replica, ReplicaFacts } from "../storage/replicas.ts";
import { assertHasSystemDisk } from "../storage/replicated-guest.ts";
import { thinPart } from "../storage/thin/part.ts";
import { enqueue, readQueue } from "./queue.ts";

export interface SyncSettings extends Pick<InitialSync, "target" | "limitMbit" | "schedule"> {
  /** The hours during which data may be sent, such as "23:00-07:00". */
  readonly window?: string | undefined;
}

export interface SyncRequest extends SyncSettings {
  readonly guests: readonly string[] | "all";
  /** Replicate a guest although its system disk is left out. */
  readonly mayLackSystemDisk?: boolean;
  /** Replicate LVM-thin although a kernel may damage its pool. */
  readonly mayRiskKernel?: boolean;
}

export interface PlannedSync {
  readonly facts: Replica;
  readonly sync: InitialSync;
}

export interface Findings {
  /** The guests that need an initial sync. Templates come before their clones. */
  readonly planned: readonly PlannedSync[];
  /** The guests whose replicas a job already keeps up to date. */
  readonly replicated: readonly Replica[];
  /** The guests that cannot be replicated. They are skipped only if all guests were requested. */
  readonly skipped: readonly { readonly guest: string; readonly why: string }[];
}

/** Checks the requested guests on both nodes. Throws E_COPY_*, E_BANDWIDTH_UNKNOWN, and what `cluster.node` throws. */
export async function findSyncs(
  cluster: Cluster,
  config: ClusterConfig,
  request: SyncRequest,
): Promise<Findings> {
  const { guests, target } = request;
  addressOf(config, target);
  await cluster.node(target);
  const planned: PlannedSync[] = [];
  const replicated: Replica[] = [];
  const skipped: Findings["skipped"][number][] = [];
  let records: Promise<ReplicaRecords | undefined> | undefined;
  const activity = await readActivityFacts(config, "replicate", [...config.homes.keys()]);
  const add = async (guest: string): Promise<void> => {
    if ([...planned.map(({ facts }) => facts), ...replicated].some((one) => one.guest.id === guest)) return;
    const busy = hindranceTo("replicate", { id: guest }, activitiesOf(activity, { id: guest }));
    refuseFor(busy, "E_COPY_GUEST", `guest ${guest} cannot be replicated now`);
    const facts = await driver.readReplica(cluster, config, { guest, target });
    if (!request.mayLackSystemDisk) assertHasSystemDisk(facts.guest);
    const queued = (await readQueue(facts.source)).find((one) => isSameReplica(one, { guest, target }));
    if (facts.disks.length === 0 && !queued) {
      replicated.push(facts);
      return;
    }
    if (!facts.job && !queued?.isThin) await facts.assertSupported(request.mayRiskKernel ?? false);
    records ??= readRecords(config.here).catch(unlessDamaged);
    const lost =
      facts.job || queued ? undefined : await lostJobOf(config, (await records)?.get(guest), target);
    const { own, mbit } = await withSafeRate(facts.source, withSettingsOf(request, { ...lost, target }));
    const one = await planSync(facts, own, mbit, queued);
    for (const template of facts.missingTemplates()) await add(template);
    planned.push(one);
  };
  const errors: UserError[] = [];
  for (const guest of guests === "all" ? config.homes.keys() : guests) {
    if (guests === "all" && config.homes.get(guest) === target) continue;
    const error = await obstacleOf(() => add(guest));
    if (!error) continue;
    if (guests !== "all") errors.push(error);
    else if (error.code === "E_BANDWIDTH_UNKNOWN") throw error;
    else skipped.push({ guest, why: summaryOf(error).message });
  }
  throwAll(errors);
  await assertTargetCapacity(
    cluster,
    target,
    planned.map(({ facts }) => facts),
  );
  return { planned, replicated, skipped };
}

/** The job that the guest has lost, from which a new one inherits the settings that the request leaves out. */
async function lostJobOf(config: ClusterConfig, record: ReplicaRecord | undefined, target: string) {
  if (!record?.lost.length) return undefined;
  const [guest, settings] = await Promise.all([readSetup(config, record.guest), readSettings(config.here)]);
  const job = predecessorOf(recordOf(record, guest).lost, target, settings);
  // Whoever asks now does not expect to wait for the night.
  return job && { ...job, window: undefined };
}

/** Falls back on the rate of automatic replication, instead of refusing a request that needs a limit and has none. */
export async function withSafeRate(source: Host, request: SyncSettings, what?: string) {
  try {
    return { own: request, mbit: await expectedMbit(source, request) };
  } catch (error) {
    if (!(error instanceof UserError) || error.code !== "E_BANDWIDTH_UNKNOWN") throw error;
    const own = { ...request, limitMbit: (await readSettings(source)).peek(REPLICATE_RATE) };
    return { own, mbit: await expectedMbit(source, own, what) };
  }
}

export function withSettingsOf(
  first: Omit<SyncSettings, "target"> | undefined,
  rest: SyncSettings,
): SyncSettings {
  const { schedule = rest.schedule, limitMbit = rest.limitMbit, window = rest.window } = first ?? {};
  return { target: rest.target, schedule, limitMbit, window };
}

/** The entry takes its settings from this request alone, even if it is already queued with others. Throws E_COPY_*. */
export async function planSync(
  facts: Replica,
  request: SyncSettings & Pick<InitialSync, "isAutomatic">,
  mbit: number,
  queued?: InitialSync,
): Promise<PlannedSync> {
  const { target, window, limitMbit, schedule, isAutomatic } = request;
  const leftBytes = missingBytes(facts);
  const sync: InitialSync = {
    guest: facts.guest.id,
    target,
    only: window,
    limitMbit,
    schedule,
    isAutomatic,
    isThin: facts.jobKind === "thin" || undefined,
    askedMs: queued?.askedMs ?? clock.now(),
    stage: "queued",
    datasets: facts.disks.map(({ dataset }) => dataset),
    sent: queued?.sent ?? [],
    totalBytes: Math.max(queued?.totalBytes ?? 0, leftBytes),
    leftBytes,
    mbit,
  };
  await facts.assertSafe(sync);
  assertCapacity(facts.source.name, facts.onSource, snapshotNeeds(facts.onSource, facts.disks));
  return { facts, sync };
}

/** Throws E_BANDWIDTH_UNKNOWN. */
export async function expectedMbit(
  source: Host,
  { target, limitMbit }: SyncSettings,
  what = "the initial sync",
): Promise<number> {
  const [uplinks, shaping] = await Promise.all([readUplinks(source), readShaping(source)]);
  const linkMbit = reliableRate(source.name, target, uplinks);
  const limits = limitsByMinute(transferLimitOf(await readSettings(source), source.name, "peek"));
  const mostMbit = Math.min(limitMbit ?? Infinity, USABLE_SHARE * (linkMbit ?? Infinity));
  const isSafe =
    limitMbit !== undefined ||
    limits.every(Number.isFinite) ||
    (linkMbit !== undefined && shaping === "ours");
  if (isSafe) return limits.reduce((sum, mbit) => sum + Math.min(mbit, mostMbit), 0) / limits.length;
  throw new UserError(
    "E_BANDWIDTH_UNKNOWN",
    `${what} could saturate the uplink of ${source.name} and slow down the cluster`,
    {
      likely: `corosync traffic is not yet prioritized between ${source.name} and ${target}`,
      fix: "run tailmox bandwidth measure, then tailmox bandwidth apply. Or set a limit well below the link's speed, such as --rate 5mbit",
    },
  );
}

/** Plans the initial syncs over the network, and the new settings of the guests that are already replicated. */
export async function planSyncs(
  { planned, replicated }: Pick<Findings, "planned" | "replicated">,
  request: SyncRequest,
): Promise<Plan> {
  const nodes = [...planned.map(({ facts }) => facts), ...replicated].flatMap(({ source, target }) => [
    source,
    target,
  ]);
  const steps = await partSteps(holdServicePart, nodes, sourcesOf(planned));
  steps.push(...(await thinServiceSteps([...planned.map(({ facts }) => facts), ...replicated])));
  for (const source of sourcesOf(planned)) {
    const own = planned.filter(({ facts }) => facts.source.name === source.name);
    steps.push(queueStep(source, own));
  }
  const settings = { schedule: request.schedule, limitMbit: request.limitMbit };
  steps.push(...replicated.flatMap((one) => one.settingsSteps(settings)));
  const losses =
    planned.length > 0
      ? syncNotes(planned)
      : [...new Set(replicated.flatMap((one) => rateNotes(one, request.limitMbit)))];
  return { title: "Plan", steps, losses };
}

/** Both pools are watched before they get their first snapshot. */
export function thinServiceSteps(replicas: readonly Replica[]): Promise<Step[]> {
  const nodes = replicas.flatMap(({ jobKind, source, target }) =>
    propertiesOf(jobKind).hasProxmoxJobs ? [] : [source, target],
  );
  return partSteps(thinPart, nodes, nodes);
}

export function sourcesOf(planned: readonly PlannedSync[]): Host[] {
  return [...new Map(planned.map(({ facts: { source } }) => [source.name, source])).values()];
}

/** Such as "20 GB from pve1 to pve2 at 40 Mbit/s: about 1 h". The syncs have the same source and target. */
export function describeTransfer(own: readonly PlannedSync[]): string {
  const { facts, sync: first } = own[0] ?? {};
  const bytes = own.reduce((sum, { sync }) => sum + sync.leftBytes, 0);
  const mbit = Math.min(...own.map(({ sync }) => sync.mbit));
  const time = formatDuration(sendingMs(bytes, mbit), first?.only);
  return `${size(bytes)} from ${facts?.source.name} to ${first?.target} at ${formatRate(mbit)}: ${time}`;
}

function queueStep(source: Host, own: readonly PlannedSync[]): Step {
  const syncs = own.map(({ sync }) => sync);
  return {
    name: "initial sync",
    title: `send ${describeTransfer(own)}`,
    usually: "usually 2 s",
    do: async () => {
      await enqueue(source, syncs);
      return `queued on ${source.name}`;
    },
  };
}

/** Returns one line for each guest and each storage. */
export function describeFindings({ planned, replicated, skipped }: Findings): string[] {
  const formatDisks = ({ disks }: ReplicaFacts) =>
    disks.map((disk) => `${disk.storage}:${basename(disk.dataset)} ${size(disk.missingBytes)}`).join(", ");
  const freeSpace = planned.flatMap(({ facts: { disks, onTarget, target } }) =>
    disks.map((disk) => {
      const { storage, targetStorage = storage } = disk;
      const free = size(onTarget.get(dirname(nameOnTarget(disk)))?.available ?? 0);
      const where =
        targetStorage === storage
          ? `storage ${storage} on ${target.name}`
          : `${target.name} keeps the replicas of ${storage} in ${targetStorage}, which`;
      return [storage, `${where} has ${free} free`] as const;
    }),
  );
  return [
    ...planned.map(({ facts }) => `${facts.guest.title}: ${formatDisks(facts) || "all data has been sent"}`),
    ...replicated.map(
      ({ guest, job, lastSync }) =>
        `${guest.title}: already replicated by job ${job?.id}, last sync ${formatAgo(lastSync * 1000, clock.now())}`,
    ),
    ...new Map(freeSpace).values(),
    ...skipped.map(({ guest, why }) => `!! guest ${guest} is skipped: ${why}`),
  ];
}

function rateNotes({ jobKind }: Replica, limitMbit: number | undefined): string[] {
  if (limitMbit === undefined || limitMbit >= propertiesOf(jobKind).leastJobMbit) return [];
  return [
    `!! Scheduled replication runs will use up to 8 Mbit/s, not ${formatRate(limitMbit)}: Proxmox has no lower limit. ` +
      "On a slower link, run tailmox bandwidth apply, so that they do not delay corosync.",
  ];
}

function reservationNotes(planned: readonly PlannedSync[]): string[] {
  return [...Map.groupBy(planned, ({ facts }) => facts.source.name)].flatMap(([node, own]) => {
    const bytes = own
      .flatMap(({ facts }) => snapshotNeeds(facts.onSource, facts.disks))
      .reduce((sum, need) => sum + need.bytes, 0);
    if (bytes === 0) return [];
    return `!! This also takes ${size(bytes)} on ${node}, because a disk without thin provisioning reserves its data again for a snapshot.`;
  });
}

/** The notes that apply both to a sync over the network and to a seed disk. */
export function syncNotes(planned: readonly PlannedSync[], toChange = "add --schedule"): Loss[] {
  if (planned.length === 0) return [];
  const schedules = new Set(
    planned.map(({ facts: { job }, sync }) => sync.schedule ?? job?.schedule ?? DEFAULT_SCHEDULE),
  );
  const ages = [...schedules].map((one) => {
    const ms = longestPauseMs(one, clock.now());
    return ms === undefined || !Number.isFinite(ms)
      ? `on the schedule "${one}"`
      : `at least every ${interval(ms)} (schedule "${one}")`;
  });
  const isByProxmox = planned.every(({ facts }) => propertiesOf(facts.jobKind).hasProxmoxJobs);
  const perGb = longTime(sendingMs(1e9, Math.min(...planned.map(({ sync }) => sync.mbit))));
  const line =
    `After the initial sync, ${isByProxmox ? "Proxmox updates" : "jobs update"} the replicas ${ages.join(" or ")}. Each GB of changes takes ${perGb} to send.` +
    (planned.some(({ sync }) => sync.schedule === undefined)
      ? ` To change the schedule, ${toChange}, such as "*/5" (every 5 min) or "2:30" (daily).`
      : "");
  return [
    { code: "sync-schedule", subjects: [...schedules], lines: [line], brief: [] },
    ...new Set(planned.flatMap(({ facts, sync }) => rateNotes(facts, sync.limitMbit))),
    ...new Set(planned.flatMap(({ facts }) => facts.notes)),
    ...reservationNotes(planned),
    detail("The guests keep running. Migrating or deleting one cancels its initial sync."),
    ...planned.flatMap(({ facts: { job } }) =>
      job ? [`Replication job ${job.id} is disabled until the initial sync is complete.`] : [],
    ),
  ];
}

/** Throws E_COPY_ROOM unless the common target of these guests has space for all of them, once restore points have given way. */
export async function assertTargetCapacity(
  cluster: Cluster,
  target: string,
  guests: readonly ReplicaFacts[],
): Promise<void> {
  const needs = guests.flatMap(targetNeeds);
  const usages = new Map(guests.flatMap(({ onTarget }) => [...onTarget]));
  if (!findShortage(usages, needs)) return;
  const lacks = await driver.planRoom(cluster, { node: target, purpose: "replica", needs });
  const doPointsSuffice = lacks.length > 0 && lacks.every(({ decision }) => decision.verdict === "free");
  if (!doPointsSuffice) assertCapacity(target, usages, needs);
}

/** A volume without thin provisioning reserves its whole size, in addition to its snapshots. */
export function targetNeeds({ disks, onSource, onTarget }: ReplicaFacts): SpaceNeed[] {
  return disks.map((disk) => {
    const { dataset, missingBytes } = disk;
    const [wanted = 0, reserved = 0] = [onSource, onTarget].map((side) => side.get(dataset)?.reserved);
    return { dataset: nameOnTarget(disk), bytes: missingBytes + Math.max(0, wanted - reserved) };
  });
}

export function missingBytes({ disks }: ReplicaFacts): number {
  return disks.reduce((sum, disk) => sum + disk.missingBytes, 0);
}
