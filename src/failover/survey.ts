/** Reads the facts about the unfinished failovers of this node's service, and asks `nextAction` about each guest. */

import type { Cluster } from "../cluster/cluster.ts";
import { reasonOf } from "../errors.ts";
import { line } from "../host/json.ts";
import { mapPerNode } from "../host/limit.ts";
import { type GuestSetup, readSetup } from "../pve/guests/guest.ts";
import { listRunning } from "../pve/membership.ts";
import type { ClusterConfig, PveNode } from "../pve/nodes.ts";
import { readOpenFailovers } from "../state/records/failover-file.ts";
import { dueStart, type Failover, willBeStarted } from "../state/records/failovers.ts";
import type { RestoreRecord } from "../state/records/restores.ts";
import { readRestores } from "./from-backup/restore.ts";
import { isLive, readLiveState } from "./from-backup/restore-live.ts";
import { type Action, type GuestFacts, nextAction } from "./next-action.ts";
import { readLastTasks } from "./plan/confirmed.ts";

export interface Survey extends Situation {
  /** The actions that would change something. */
  readonly due: readonly (Action & { readonly record: Failover })[];
}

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

export async function survey(cluster: Cluster, fromNode: string): Promise<Survey> {
  const [config, records, isBack] = await Promise.all([
    cluster.config(),
    readOwnFailovers(cluster, fromNode),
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
    const action = await readGuestFacts(cluster, situation, record).then(
      nextAction,
      (error: unknown): Action => ({ kind: "wait", why: reasonOf(error) }),
    );
    return !action || isRecorded(action, record) ? [] : [{ record, ...action }];
  });
  return { ...situation, due: due.flat() };
}

/** The open records from `fromNode` that this node's service is in charge of. */
export async function readOwnFailovers({ here }: Cluster, fromNode: string): Promise<Failover[]> {
  const open = await readOpenFailovers(here);
  // If a guest was failed over again before it had started, the later failover starts it.
  const isSuperseded = ({ guest }: Failover, index: number) =>
    open.slice(index + 1).some((later) => later.guest === guest && willBeStarted(later));
  return open.filter(
    (one, index) => one.serviceNode === here.name && one.fromNode === fromNode && !isSuperseded(one, index),
  );
}

export function liveRestoreOf(restores: readonly RestoreRecord[], { guest, fromNode, backup }: Failover) {
  return restores
    .filter(isLive)
    .find((one) => one.guest === guest && one.from === fromNode && one.backup === backup);
}

async function readNode(cluster: Cluster, name: string): Promise<NodeState | undefined> {
  const node = await cluster.node(name);
  const [running, tasks] = await Promise.all([listRunning(node), readLastTasks(node)]);
  return tasks && { node, running, tasks };
}

async function readGuestFacts(cluster: Cluster, situation: Situation, record: Failover): Promise<GuestFacts> {
  const { config, fromNode, isBack, nodes, haveAllAnswered } = situation;
  const id = record.guest;
  const start = dueStart(record);
  const home = config.homes.get(id);
  const target = nodes.find(({ node }) => node.name === (home === fromNode ? start?.confirmed?.on : home));
  const live = liveRestoreOf(situation.restores, record);
  const liveRestore =
    live && target && live.node === home ? await readLiveState(target.node, live) : undefined;
  const guest = start && home !== undefined ? await readSetup(config, id) : undefined;
  const hasArrived = guest && target && home !== fromNode;
  return {
    ...{ record, home, liveRestore, haveAllAnswered },
    failedNode: isBack ? "back" : config.members.has(fromNode) ? "away" : "removed",
    isTargetReached: target !== undefined,
    instance: hasArrived ? await whatBecameOf(cluster, target, guest, record) : "not started",
    hasSharedDisk: guest?.disks.some(({ isShared }) => isShared) ?? false,
    alsoRunsOn: nodes.find(({ node, running }) => node.name !== home && running.includes(id))?.node.name,
  };
}

async function whatBecameOf(
  cluster: Cluster,
  { node, running, tasks }: NodeState,
  guest: GuestSetup,
  record: Failover,
): Promise<GuestFacts["instance"]> {
  if (running.includes(guest.id) && (await cluster.guests.isRunning(node, guest))) return "running";
  const [task, lastTask] = [tasks.get(guest.id), dueStart(record)?.lastTask];
  if (lastTask === undefined || task === undefined || task === lastTask) return "not started";
  if (!/:(?:qm|vz)start:/.test(task)) return "stopped";
  // A shutdown from inside the guest leaves no task, and neither does a crash.
  const hasRun = willBeStarted(record) && (await cluster.guests.wasStartedSinceBoot(node, guest));
  return hasRun ? "exited" : "not started";
}

/** A service that waits must not write to /etc/pve in each round, because writes decide which side survives a split. */
function isRecorded(action: Action, record: Failover): boolean {
  const isGivenUp = record.start !== undefined && !willBeStarted(record);
  // The record holds the reason as a single line.
  if (action.kind === "wait") return isGivenUp || line.parse(action.why) === record.start?.error;
  return action.kind === "give up" && isGivenUp;
}
