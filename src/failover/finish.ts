/**
 * The service's loop for the failovers whose command has ended early. Each round reads the facts (survey.ts), asks
 * `nextAction` about each guest, and records the answers. For the guests that may start, it takes the lock and runs the
 * same executor as the command (execute.ts). It waits for quorum, which only alone.ts may force.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { siteWith } from "../cluster/sites/sites.ts";
import { reasonOf } from "../errors.ts";
import { waitFor } from "../host/run.ts";
import { type Progress, SILENT_PHASE } from "../host/ui.ts";
import { byBootOrder } from "../pve/guests/guest.ts";
import { readMembers } from "../pve/membership.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import { hasThinJob } from "../pve/replication/jobs.ts";
import { hasCurrentFiles } from "../quorum/splits/current-files.ts";
import { updateStarts } from "../state/records/failover-file.ts";
import { dueStart, type Failover, givenUp, willBeStarted } from "../state/records/failovers.ts";
import { recordLeftOff } from "../state/records/migration.ts";
import { executeRun, planRun } from "./execute.ts";
import { readRestores } from "./from-backup/restore.ts";
import { finishLive } from "./from-backup/restore-live.ts";
import { markServiceIdle, readCommand, type Turn, withServiceLock } from "./lock.ts";
import type { Action } from "./next-action.ts";
import { planAgain, withdrawConfirmations } from "./plan/confirmed.ts";
import { type Outage, remainingNodes } from "./plan/outage.ts";
import { leftoverSteps } from "./restore-steps.ts";
import { endStarts, giveUpStarts, recordFailures } from "./start.ts";
import { liveRestoreOf, readOwnFailovers, type Survey, survey } from "./survey.ts";

/**
 * Each round begins with this pause. It lets a program end that a killed command has left running, and lets a command on
 * another node take the records over after it has ended this service's turn.
 */
const ROUND_MS = 10_000;
const RETRY_MS = 60_000;

/** The failed nodes for which `finishFailover` has work, grouped by site, because a site's guests have one start order. */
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
  const records = await readOwnFailovers(cluster, fromNode);
  if (records.some(dueStart)) return true;
  if (!records.some(({ backup }) => backup)) return false;
  // The command reports a damaged file, which must not keep the service from saving data.
  const restores = await readRestores(cluster).catch(() => []);
  return records.some((one) => liveRestoreOf(restores, one));
}

/** Returns when nothing is unfinished in the failover from these nodes, or when the turn is over. */
export async function finishFailover(turn: Turn, failed: readonly string[]): Promise<void> {
  const { cluster } = turn;
  const { here } = cluster;
  const withoutCommand = async () => {
    const command = await readCommand(here);
    return failed.filter((fromNode) => !command?.nodes.includes(fromNode));
  };
  const surveyAll = async () =>
    Promise.all((await withoutCommand()).map((fromNode) => survey(cluster, fromNode)));
  const pause = (ms: number) => waitFor(ms, 2_000, turn.isOver);
  await markServiceIdle(turn, failed);
  while (!(await turn.isOver()) && (await unfinishedAmong(cluster, failed)).length > 0) {
    if ((await withoutCommand()).length === 0) {
      await pause(2_000);
      continue;
    }
    await pause(ROUND_MS);
    if (await turn.isOver()) return;
    try {
      const isQuorate = (await readMembers(here))?.cluster?.quorate;
      if (!isQuorate || (await surveyAll()).every(({ due }) => due.length === 0)) continue;
      if (!(await hasCurrentFiles(cluster))) continue;
      // The first survey may have read an outdated /etc/pve.
      const surveys = await surveyAll();
      const nodes = surveys.map(({ fromNode }) => fromNode);
      const haveAllStarted = await withServiceLock(turn, nodes, (locked) => act(locked, surveys));
      if (haveAllStarted) continue;
    } catch (error) {
      console.error(`the failover from ${failed.join(", ")}: ${reasonOf(error)}`);
    }
    await pause(RETRY_MS - ROUND_MS);
  }
}

/** Returns false if a guest has failed to start. */
async function act(cluster: Cluster, surveys: readonly Survey[]): Promise<boolean> {
  for (const one of surveys) await recordOutcomes(cluster, one);
  const startsOf = ({ due }: Survey) => due.flatMap(({ kind, record }) => (kind === "start" ? record : []));
  const starting = surveys.filter((one) => startsOf(one).length > 0);
  if (!starting[0]) return true;
  const outage = {
    nodes: starting.map(({ fromNode }) => fromNode),
    down: starting.flatMap(({ fromNode, isBack }) => (isBack ? [] : fromNode)),
  };
  await tryStarts(cluster, starting[0], outage, starting.flatMap(startsOf));
  const records = await Promise.all(outage.nodes.map((fromNode) => readOwnFailovers(cluster, fromNode)));
  return !records.flat().some(willBeStarted);
}

/** Takes every action other than a start. */
async function recordOutcomes(cluster: Cluster, { due, ...situation }: Survey): Promise<void> {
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
  if (recordsOf("stays").some(({ backup }) => backup)) {
    const closing = await leftoverSteps(cluster, remaining, [fromNode], []);
    await executeRun(cluster.here, { starting: [], restoring: [], closing }, JOURNAL);
  }
  await endStarts(cluster, recordsOf("stays"));
  for (const live of recordsOf("restored").flatMap((one) => liveRestoreOf(restores, one) ?? []))
    await finishLive(cluster, live, () => undefined);
}

/** The record counts the attempts, so that the count outlasts a reboot, and a command on any node can reset it. */
async function tryStarts(
  cluster: Cluster,
  { config, nodes }: Survey,
  outage: Outage,
  records: readonly Failover[],
): Promise<void> {
  const remaining = remainingNodes(
    nodes.map(({ node }) => node),
    outage.nodes,
  );
  // The attempt is counted before it begins, because a start may crash this node.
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
    if (earlier.length === 0) return;
    const run = await planRun(cluster, remaining, outage, candidates);
    // The step that starts the guests records its own failures.
    const { unrestored } = await executeRun(cluster.here, run, JOURNAL);
    await recordFailures(cluster, new Map([...unrestored].map(([guest, error]) => [guest, reasonOf(error)])));
  } catch (error) {
    await recordFailures(cluster, new Map(records.map(({ guest }) => [guest, reasonOf(error)])));
  }
}

/** The service's gate logs each change, so only the warnings of the steps are added. */
const JOURNAL: Pick<Progress, "step" | "note"> = {
  step: (_, name) => ({ ...SILENT_PHASE, warn: (message) => console.error(`${name}: ${message}`) }),
  note: () => undefined,
};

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
