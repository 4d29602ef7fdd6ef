/**
 * Finishes the failovers whose command has ended early, with the command's own steps. A record with a `start` stays open
 * until one of these has happened:
 *
 * - The guest runs, or the owner has stopped or deleted it.
 * - The failed node has returned before the guest was reassigned, and keeps it.
 * - `START_ATTEMPTS` have failed. The guest is then a finding, also after the record has been closed.
 *
 * It waits for quorum, which only alone.ts may force. It never starts a guest on shared storage while the failed node is away, because it
 * cannot know that the node is still powered off.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { siteWith } from "../cluster/sites/sites.ts";
import { reasonOf } from "../errors.ts";
import { clock } from "../host/clock.ts";
import { line } from "../host/json.ts";
import { mapPerNode } from "../host/limit.ts";
import { ensureStep, type Step } from "../host/step.ts";
import { byBootOrder, type GuestSetup, readSetup } from "../pve/guests/guest.ts";
import { listRunning, readMembers } from "../pve/membership.ts";
import type { ClusterConfig, PveNode } from "../pve/nodes.ts";
import { hasThinJob } from "../pve/replication/jobs.ts";
import { hasCurrentFiles } from "../quorum/splits/current-files.ts";
import { readOpenFailovers, updateStarts } from "../state/records/failover-file.ts";
import { dueStart, type Failover, givenUp, willBeStarted } from "../state/records/failovers.ts";
import { recordLeftOff } from "../state/records/migration.ts";
import type { RestoreRecord } from "../state/records/restores.ts";
import { closingSteps } from "./cards.ts";
import { readRestores } from "./from-backup/restore.ts";
import { finishLive, isLive, readLiveState } from "./from-backup/restore-live.ts";
import { readRun } from "./handover.ts";
import { planAgain, readLastTasks, withdrawConfirmations } from "./plan/confirmed.ts";
import { type Outage, remainingNodes } from "./plan/outage.ts";
import { leftoverSteps, restoreGuest } from "./restore-steps.ts";
import { endStarts, giveUpStarts, recordFailures, SomeGuestsFailed } from "./start.ts";
import { failoverSteps } from "./steps.ts";

/** It also gives a program that a killed command has left running the time to end. */
const ROUND_MS = 10_000;
const RETRY_MS = 60_000;
const START_ATTEMPTS = 3;

/** Those of these nodes for which `finishFailover` has work. The nodes of a site form a group, which has one start order. */
export async function findUnfinished(cluster: Cluster, failed: readonly string[]): Promise<string[][]> {
  const nodes = await unfinishedAmong(cluster, failed);
  const sites = nodes.length > 1 ? await cluster.sites().catch(() => undefined) : undefined;
  return [...Map.groupBy(nodes, (name) => (sites && siteWith(sites, name)) ?? name).values()];
}

async function unfinishedAmong(cluster: Cluster, failed: readonly string[]): Promise<string[]> {
  const found = await Promise.all(failed.map((fromNode) => isUnfinished(cluster, fromNode)));
  return failed.filter((_, index) => found[index]);
}

async function isUnfinished(cluster: Cluster, fromNode: string): Promise<boolean> {
  const records = await readOwn(cluster, fromNode);
  if (records.some(dueStart)) return true;
  if (!records.some(({ backup }) => backup)) return false;
  // The command reports a damaged file, which must not keep the service from saving data.
  const restores = await readRestores(cluster).catch(() => []);
  return records.some((one) => liveRestoreOf(restores, one));
}

/** Returns when nothing is unfinished in the failover from these nodes. It writes nothing while it waits. */
export async function finishFailover(cluster: Cluster, failed: readonly string[]): Promise<void> {
  const { here } = cluster;
  const withoutCommand = async () => {
    const run = await readRun(here);
    return failed.filter((fromNode) => !run?.lost.includes(fromNode));
  };
  const surveyAll = async () =>
    Promise.all((await withoutCommand()).map((fromNode) => survey(cluster, fromNode)));
  while ((await unfinishedAmong(cluster, failed)).length > 0) {
    if ((await withoutCommand()).length === 0) {
      await clock.sleep(2_000);
      continue;
    }
    await clock.sleep(ROUND_MS);
    try {
      const isQuorate = (await readMembers(here))?.cluster?.quorate;
      if (!isQuorate || (await surveyAll()).every(({ due }) => due.length === 0)) continue;
      if (!(await hasCurrentFiles(cluster))) continue;
      if (await act(cluster, await surveyAll())) continue;
    } catch (error) {
      console.error(`the failover from ${failed.join(", ")}: ${reasonOf(error)}`);
    }
    await clock.sleep(RETRY_MS - ROUND_MS);
  }
}

async function readOwn({ here }: Cluster, fromNode: string): Promise<Failover[]> {
  const open = await readOpenFailovers(here);
  // If a guest was failed over again before it had started, the later failover starts it.
  const isSuperseded = ({ guest }: Failover, index: number) =>
    open.slice(index + 1).some((later) => later.guest === guest && willBeStarted(later));
  return open.filter(
    (one, index) => one.serviceNode === here.name && one.fromNode === fromNode && !isSuperseded(one, index),
  );
}

function liveRestoreOf(restores: readonly RestoreRecord[], { guest, fromNode, backup }: Failover) {
  return restores
    .filter(isLive)
    .find((one) => one.guest === guest && one.from === fromNode && one.backup === backup);
}

type Action =
  | { readonly kind: "start" | "runs" | "stopped" | "stays" | "restored" }
  | { readonly kind: "wait" | "give up"; readonly why: string };

interface Situation {
  readonly fromNode: string;
  readonly isBack: boolean;
  readonly config: ClusterConfig;
  readonly restores: readonly RestoreRecord[];
  /** The nodes that are online and have answered. */
  readonly nodes: readonly NodeState[];
  readonly haveAllAnswered: boolean;
}

interface NodeState {
  readonly node: PveNode;
  readonly running: readonly string[];
  readonly tasks: ReadonlyMap<string, string>;
}

async function survey(cluster: Cluster, fromNode: string) {
  const [config, records, isBack] = await Promise.all([
    cluster.config(),
    readOwn(cluster, fromNode),
    cluster.isOnline(fromNode),
  ]);
  const states = await Promise.all(
    [...config.members.keys()].map(async (name) =>
      (await cluster.isOnline(name)) ? readNode(cluster, name).catch(() => undefined) : [],
    ),
  );
  const situation: Situation = {
    ...{ fromNode, isBack, config, nodes: states.flatMap((state) => state ?? []) },
    haveAllAnswered: !states.includes(undefined),
    restores: records.some(({ backup }) => backup) ? await readRestores(cluster) : [],
  };
  const due = await mapPerNode(records, async (record) => {
    const action = await decide(cluster, situation, record).catch((error: unknown) => wait(reasonOf(error)));
    const isGivenUp = record.start !== undefined && !willBeStarted(record);
    const isKnown =
      action?.kind === "wait"
        ? isGivenUp || action.why === record.start?.error
        : action?.kind === "give up" && isGivenUp;
    return !action || isKnown ? [] : [{ record, ...action }];
  });
  return { ...situation, due: due.flat() };
}

async function readNode(cluster: Cluster, name: string): Promise<NodeState | undefined> {
  const node = await cluster.node(name);
  const [running, tasks] = await Promise.all([listRunning(node), readLastTasks(node)]);
  return tasks && { node, running, tasks };
}

async function decide(cluster: Cluster, situation: Situation, record: Failover): Promise<Action | undefined> {
  const { config, fromNode, isBack, nodes } = situation;
  const id = record.guest;
  const start = dueStart(record);
  const confirmed = start?.confirmed;
  const home = config.homes.get(id);
  const live = liveRestoreOf(situation.restores, record);
  const there = nodes.find(({ node }) => node.name === (home === fromNode ? confirmed?.on : home));
  if (live && there && live.node === home) {
    const state = await readLiveState(there.node, live);
    if (state === "done" && !start) return { kind: "restored" };
    // Beginning again would delete disks to which the VM has written.
    if (state === "broken") return giveUp("its live restore has failed or was interrupted");
  }
  if (!start) return undefined;
  if (home === undefined || (home === fromNode && (isBack || !config.members.has(fromNode))))
    return { kind: "stays" };
  const guest = await readSetup(config, id);
  const seen = there && home !== fromNode ? await whatBecameOf(cluster, there, guest, record) : undefined;
  if (seen || !willBeStarted(record)) return seen;
  if ((start.attempts ?? 0) >= START_ATTEMPTS) return giveUp(start.error ?? "each attempt was interrupted");
  if (home === fromNode && !confirmed) return giveUp("the failover has to be confirmed again");
  if (!there) return wait(`${home === fromNode ? confirmed?.on : home} cannot be reached`);
  return sharedDiskObstacle(situation, guest) ?? { kind: "start" };
}

/** Finds out whether a guest has been started on its new node since the failover was recorded. */
async function whatBecameOf(
  cluster: Cluster,
  { node, running, tasks }: NodeState,
  guest: GuestSetup,
  record: Failover,
): Promise<Action | undefined> {
  const { lastTask, attempts = 0 } = dueStart(record) ?? {};
  if (running.includes(guest.id) && (await cluster.guests.isRunning(node, guest))) {
    // A boot may have started it before the command had matched its configuration to its disks.
    const hasStepsLeft =
      (lastTask ?? record.backup) !== undefined && attempts < START_ATTEMPTS && willBeStarted(record);
    return { kind: hasStepsLeft ? "start" : "runs" };
  }
  const task = tasks.get(guest.id);
  if (lastTask === undefined || task === undefined || task === lastTask) return undefined;
  if (!/:(?:qm|vz)start:/.test(task)) return { kind: "stopped" };
  // A shutdown from inside the guest leaves no task, and neither does a crash.
  const hasRun = willBeStarted(record) && (await cluster.guests.wasStartedSinceBoot(node, guest));
  return hasRun ? giveUp("it was started, and has stopped again") : undefined;
}

function sharedDiskObstacle(
  { fromNode, isBack, config, nodes, haveAllAnswered }: Situation,
  guest: GuestSetup,
): Action | undefined {
  if (!guest.disks.some(({ isShared }) => isShared)) return undefined;
  const because = (reason: string) => wait(`it uses shared storage, and ${reason}`);
  if (!config.members.has(fromNode))
    return giveUp(`it uses shared storage, and may still run on ${fromNode}`);
  if (!isBack) return because(`somebody has to confirm that ${fromNode} is still powered off`);
  const other = nodes.find(({ node, running }) => node.name !== guest.home && running.includes(guest.id));
  if (other) return because(`still runs on ${other.node.name}`);
  return haveAllAnswered ? undefined : because("may run on a node that does not answer");
}

function wait(why: string): Action {
  // It is compared with the record, which holds a single line.
  return { kind: "wait", why: line.parse(why) };
}

function giveUp(why: string): Action {
  return { kind: "give up", why };
}

type Surveyed = Awaited<ReturnType<typeof survey>>;

/** Returns false if a guest has failed to start. */
async function act(cluster: Cluster, surveys: readonly Surveyed[]): Promise<boolean> {
  for (const one of surveys) await recordOutcomes(cluster, one);
  const startsOf = ({ due }: Surveyed) => due.flatMap(({ kind, record }) => (kind === "start" ? record : []));
  const starting = surveys.filter((one) => startsOf(one).length > 0);
  if (!starting[0]) return true;
  const outage = {
    nodes: starting.map(({ fromNode }) => fromNode),
    down: starting.flatMap(({ fromNode, isBack }) => (isBack ? [] : fromNode)),
  };
  await tryStarts(cluster, starting[0], outage, starting.flatMap(startsOf));
  const records = await Promise.all(outage.nodes.map((fromNode) => readOwn(cluster, fromNode)));
  return !records.flat().some(willBeStarted);
}

/** Takes every action other than a start. */
async function recordOutcomes(cluster: Cluster, { due, ...situation }: Surveyed): Promise<void> {
  const { fromNode, isBack, nodes, restores } = situation;
  const remaining = nodes.map(({ node }) => node).filter(({ name }) => name !== fromNode);
  const recordsOf = (kind: Action["kind"]) => due.flatMap((one) => (one.kind === kind ? one.record : []));
  const reasonsOf = (kind: Action["kind"]) =>
    new Map(due.flatMap((one) => (one.kind === kind && "why" in one ? [[one.record.guest, one.why]] : [])));
  if (isBack) await withdrawConfirmations(cluster, fromNode);
  await recordFailures(cluster, reasonsOf("wait"));
  await giveUpStarts(cluster, fromNode, reasonsOf("give up"));
  await endStarts(cluster, recordsOf("runs"), "started");
  await endStarts(cluster, recordsOf("stopped"), "stopped");
  if (recordsOf("stays").some(({ backup }) => backup))
    await perform(cluster, await leftoverSteps(cluster, remaining, [fromNode], []));
  await endStarts(cluster, recordsOf("stays"));
  for (const live of recordsOf("restored").flatMap((one) => liveRestoreOf(restores, one) ?? []))
    await finishLive(cluster, live, () => undefined);
}

/** The count is in the record and not in the log of `attempt`, because it has to outlast a reboot, and any node's command resets it. */
async function tryStarts(
  cluster: Cluster,
  { config, nodes }: Situation,
  outage: Outage,
  records: readonly Failover[],
): Promise<void> {
  const remaining = remainingNodes(
    nodes.map(({ node }) => node),
    outage.nodes,
  );
  // It is counted first, because a start may crash this node.
  await updateStarts(cluster.here, records, "trying to finish it", ({ attempts = 0 }) => ({
    attempts: attempts + 1,
  }));
  try {
    // HA or the owner may have moved a guest to a node on which it cannot start as it is.
    const unsettled = records.filter(
      ({ guest, fromNode, haState }) =>
        outage.down.includes(fromNode) &&
        (config.homes.get(guest) === fromNode || haState || hasThinJob(config, guest)),
    );
    const { placed, refused } = await planAgain(cluster, remaining, unsettled);
    await recordFailures(cluster, refused);
    placed.sort((a, b) => byBootOrder(a.guest, b.guest));
    const earlier = records.filter(({ guest }) => !refused.has(guest));
    const candidates = { placed, left: [], unchosen: [], byHa: [], earlier, owners: config.homes };
    if (earlier.length > 0) {
      await perform(cluster, [
        ...(await leftoverSteps(cluster, remaining, outage.nodes, placed)),
        ...(await failoverSteps(cluster, remaining, outage, candidates)),
        ...placed.flatMap((one) => (one.restore ? restoreGuest(cluster, remaining, one, one.restore) : [])),
        ...(await closingSteps(cluster, outage, candidates, [])),
      ]);
    }
  } catch (error) {
    await recordFailures(cluster, new Map(records.map(({ guest }) => [guest, reasonOf(error)])));
  }
}

async function perform({ here }: Cluster, steps: readonly Step[]): Promise<void> {
  for (const step of steps) {
    await ensureStep(step, here).catch((error: unknown) => {
      // The start has recorded why each guest failed, and the others can still be restored.
      if (!(error instanceof SomeGuestsFailed) && step.optional === undefined) throw error;
      console.error(`${step.name}: ${reasonOf(error)}`);
    });
  }
}

/** Call this before a record is closed, so that a guest that has not started stays a finding. */
export async function rememberIfOff(
  cluster: Cluster,
  { homes }: ClusterConfig,
  record: Failover,
): Promise<void> {
  const { guest, fromNode: from } = record;
  const start = dueStart(record);
  const to = homes.get(guest);
  if (!start || to === undefined || to === from) return;
  await recordLeftOff(cluster.here, guest, { from, to, notStarted: givenUp(start).error });
  // The command needs `start` to find the disks that were restored for the guest.
  if (!record.backup) await endStarts(cluster, [record]);
}
