/**
 * Keeps the QDevice in step with the number of nodes. When it has to go, it is set aside rather than removed: its
 * section of corosync.conf moves into a record in /etc/pve, and its certificates stay on the nodes. Putting it back
 * therefore needs no login on the QDevice host (docs/dev/facts/proxmox.md#third-vote).
 *
 * Both directions need all nodes online, and those have a majority with and without the QDevice. The record is written
 * first and deleted last, so `tailmox up` on any node finishes an interrupted change, and `tailmox doctor` reports it.
 */

import { isIPv4 } from "node:net";
import type { Cluster } from "../../cluster/cluster.ts";
import type { Voter } from "../../cluster/votes.ts";
import { combined, obstacleOf, UserError } from "../../errors.ts";
import { counted } from "../../format.ts";
import { advised } from "../../host/advised.ts";
import type { Host } from "../../host/host.ts";
import { packageSteps } from "../../host/packages.ts";
import { concurrently } from "../../host/run.ts";
import { ensureStep, type Step } from "../../host/step.ts";
import { unix } from "../../host/unix-text.ts";
import { qdeviceAddress, withoutNode, withQdevice } from "../../pve/corosync/conf.ts";
import { copyQdeviceStore, hasQdeviceStore, qdeviceSection } from "../../pve/corosync/qdevice.ts";
import { HA_NOTE } from "../../pve/ha/disarm.ts";
import { needsQdevice, QDEVICE_STATE, type QdeviceRecord } from "../../state/records/qdevice.ts";
import { doWithoutQdevice } from "./lost-vote.ts";
import {
  assertPortOpen,
  configureQdevice,
  failure,
  forgetQdevice,
  noVote,
  readWholeCluster,
  startDevice,
  stopDevice,
  untilVoting,
} from "./steps.ts";

type OnProgress = (message: string) => void;

/** What becomes of the QDevice once the cluster has other nodes. */
export interface QdevicePlan {
  readonly address: string;
  readonly isConfigured: boolean;
  /** Whether it is completely set aside now. */
  readonly isOut: boolean;
  /** What `settleQdevice` will do. It is undefined if the QDevice stays as it is. */
  readonly change: "put back" | "set aside" | undefined;
  /** Whether the QDevice is in corosync.conf afterwards. */
  readonly isIn: boolean;
  readonly notes: readonly string[];
}

/**
 * Returns undefined if there is no QDevice, or if it is set aside and not needed. `after` are the future nodes, and
 * `reached` the connections to those that can be asked now. `isTakenOut` means that an earlier step will call
 * `withQdeviceOut`. It changes nothing.
 */
export async function planQdevice(
  cluster: Cluster,
  after: readonly Voter[],
  reached: readonly Host[],
  { isTakenOut = false } = {},
): Promise<QdevicePlan | undefined> {
  const known = await readQdevice(cluster);
  if (!known) return undefined;
  const { qdevice } = known;
  const isConfigured = known.isConfigured && !isTakenOut;
  const { address } = qdevice;
  const isNeeded = needsQdevice(qdevice, after);
  if (!isNeeded && qdevice.isOut && (await cluster.here.text(HA_NOTE)) === undefined) return undefined;
  const plan = { address, isConfigured, isOut: qdevice.isOut, isIn: isNeeded, notes: [] };
  const obstacle = offlineIn(after, reached) ?? (isNeeded ? await cannotVote(qdevice, reached) : undefined);
  if (obstacle === undefined) return { ...plan, change: isNeeded ? "put back" : "set aside" };
  const fix = isNeeded ? `${advised("up")} on any node` : "tailmox qdevice remove";
  const state = isConfigured ? "stays as it is" : "cannot be put back";
  const note = `!! The QDevice at ${address} ${state}, because ${obstacle}. Once that is resolved, run ${fix}.`;
  return { ...plan, change: undefined, isIn: isConfigured, notes: [note] };
}

/** The QDevice in corosync.conf, or else the one that is set aside. */
async function readQdevice(
  cluster: Cluster,
): Promise<{ qdevice: QdeviceRecord; isConfigured: boolean } | undefined> {
  const [conf = "", record] = await Promise.all([
    cluster.corosync.read(),
    cluster.state(QDEVICE_STATE).read(),
  ]);
  const address = qdeviceAddress(conf);
  if (address === undefined) return record && { qdevice: record, isConfigured: false };
  const nodes = record?.address === address && record.nodes !== undefined && { nodes: record.nodes };
  return { qdevice: { address, section: qdeviceSection(conf), ...nodes, isOut: false }, isConfigured: true };
}

function offlineIn(after: readonly Voter[], reached: readonly Host[]): string | undefined {
  const names = after.flatMap(({ name, online }) => (online ? [] : name));
  if (names.length > 0) return `${names.join(", ")} ${names.length === 1 ? "is" : "are"} offline`;
  return reached.length === 0 ? "no node could be logged in to" : undefined;
}

/** The QDevice host may have been shut down for good while it was not needed. */
async function cannotVote({ address, section }: QdeviceRecord, nodes: readonly Host[]) {
  if (
    !unix(/^\s*tls:\s*off\b/m).test(section) &&
    !(await Promise.all(nodes.map(hasQdeviceStore))).includes(true)
  )
    return "no node has its certificates (tailmox qdevice add HOST creates new ones)";
  // The test speaks only IPv4 to the default port. For anything else, the attempt itself decides.
  if (!isIPv4(address) || unix(/^\s*port:/m).test(section)) return undefined;
  return (await obstacleOf(() => assertPortOpen({ host: { name: "its host" }, address }, nodes)))?.message;
}

/**
 * The step for a plan, if it has a change. It counts the nodes again, because another host may have joined since. The
 * caller holds the cluster lock. `reach` connects to all nodes. A QDevice that does not come back is only a warning,
 * because the cluster works without it.
 */
export function settleQdevice(
  cluster: Cluster,
  plan: QdevicePlan | undefined,
  reach: () => Promise<readonly Host[]>,
): Step[] {
  if (plan?.change === undefined) return [];
  const { address, change, isConfigured } = plan;
  const step = {
    name: "QDevice",
    usually: "usually 10 s, or 40 s with HA",
    do: async (_: Host, onProgress: OnProgress) => {
      try {
        return await settle(cluster, await reach(), onProgress);
      } catch (error) {
        // An earlier step may have left HA disarmed for this one.
        await cluster.ha.armAgain(onProgress).catch(() => undefined);
        throw error;
      }
    },
  };
  if (change === "set aside") return [{ ...step, title: setAsideTitle(address), why: SET_ASIDE_REASON }];
  const title = isConfigured ? `set up the QDevice at ${address}` : `put the QDevice at ${address} back`;
  const how = "copy its certificates and install corosync-qdevice where they are missing";
  return [{ ...step, title: `${title} on all nodes: ${how}`, optional: "QDevice" }];
}

export function setAsideTitle(address: string): string {
  return `set the QDevice at ${address} aside`;
}

export const SET_ASIDE_REASON =
  "it helps only an even number of nodes, and tailmox puts it back when the number is even again";

async function settle(cluster: Cluster, nodes: readonly Host[], onProgress: OnProgress): Promise<string> {
  await doWithoutQdevice(cluster.here);
  const { members } = await readWholeCluster(cluster);
  const qdevice = (await readQdevice(cluster))?.qdevice;
  if (!qdevice) return cluster.ha.armAgain(onProgress).then(() => "it was removed in the meantime");
  await record(cluster, qdevice);
  // A node that joins gets them in either case, because the nodes that have them may leave later.
  await copyQdeviceStore(nodes, failure);
  await cluster.corosync.untilUnlocked(onProgress);
  if (!needsQdevice(qdevice, members)) {
    await cluster.ha.withDisarmed(onProgress, () => takeOut(cluster, nodes, qdevice));
    return `set aside; ${counted(members.length, "node")} ${members.length === 1 ? "does" : "do"} not need it`;
  }
  const wanted = new Map(nodes.map((node) => [node, ["corosync-qdevice"]]));
  for (const step of await packageSteps(wanted, "E_VOTE")) await ensureStep(step, cluster.here, onProgress);
  await cluster.ha.withDisarmed(onProgress, () => putBack(cluster, nodes, onProgress));
  // Until HA is armed, the record makes the next run repeat this step.
  await forgetQdevice(cluster);
  return `its vote reaches ${counted(nodes.length, "node")}`;
}

/**
 * Does `work` without the QDevice, and puts it back if the work fails. HA must be disarmed, and `nodes` are all nodes.
 * After the work, the QDevice is set aside until `settleQdevice` runs.
 */
export async function withQdeviceOut<T>(
  cluster: Cluster,
  nodes: readonly Host[],
  onProgress: OnProgress,
  work: () => Promise<T>,
): Promise<T> {
  const known = await readQdevice(cluster);
  if (!known || known.qdevice.isOut) return work();
  onProgress("taking the QDevice out");
  await cluster.corosync.untilUnlocked(onProgress);
  await readWholeCluster(cluster);
  try {
    await takeOut(cluster, nodes, { ...known.qdevice, nodes: nodes.length });
    return await work();
  } catch (error) {
    const left = await obstacleOf(() =>
      putBack(cluster, nodes, onProgress).then(() => forgetQdevice(cluster)),
    );
    if (!left || !(error instanceof UserError)) throw error;
    throw combined(error, leftOut(known.qdevice, left));
  }
}

function leftOut({ address }: QdeviceRecord, cause: UserError): UserError {
  return new UserError("E_VOTE", `the QDevice at ${address} could not be put back`, {
    likely: cause.message,
    fix: `once all nodes are online, run the same command again; or put it back with ${advised("up")} on any node`,
  });
}

/**
 * Takes the other node of two and a QDevice that is down out of corosync.conf together. Any new file ends a forced
 * quorum, so the remaining node would lose it between two separate changes. `settleQdevice` does the rest. In any other
 * situation it does nothing.
 */
export async function dropWithQdevice(cluster: Cluster, node: string, onProgress: OnProgress): Promise<void> {
  const known = await readQdevice(cluster);
  if (!known?.isConfigured) return;
  const { members, quorate } = await cluster.status();
  if (members.length !== 2 || !quorate || (await untilVoting([cluster.here], 0)).length === 0) return;
  await cluster.corosync.untilUnlocked(onProgress);
  await record(cluster, known.qdevice);
  const conf = (await cluster.corosync.read()) ?? "";
  const change = { what: `remove ${node} and the QDevice`, undo: `tailmox up on ${node}` };
  await cluster.corosync.publish(conf, withoutNode(withQdevice(conf, undefined), node), change);
}

async function takeOut(cluster: Cluster, nodes: readonly Host[], qdevice: QdeviceRecord): Promise<void> {
  await record(cluster, qdevice);
  await configureQdevice(cluster, nodes, undefined);
  await concurrently(nodes, stopDevice);
  await record(cluster, { ...qdevice, isOut: true });
}

/**
 * Puts back the QDevice that is set aside, if there is one. HA must be disarmed. Unless every node gets the vote, it
 * sets the QDevice aside again and throws E_VOTE.
 */
async function putBack(cluster: Cluster, nodes: readonly Host[], onProgress: OnProgress): Promise<void> {
  const known = await readQdevice(cluster);
  if (!known) return;
  const qdevice = { ...known.qdevice, isOut: false };
  onProgress("putting the QDevice back");
  await readWholeCluster(cluster);
  await record(cluster, qdevice);
  await configureQdevice(cluster, nodes, qdevice);
  // Restarting a daemon that works would take its vote away for a moment.
  const idle = await untilVoting(nodes, 0);
  const starting = nodes.filter(({ name }) => idle.includes(name));
  const error = await obstacleOf(async () => {
    await concurrently(starting, startDevice);
    const silent = await untilVoting(nodes, 60_000);
    if (silent.length > 0)
      throw await noVote(qdevice.address, silent, nodes, `run ${advised("up")} on any node`);
  });
  if (!error) return;
  if (!known.isConfigured) await takeOut(cluster, nodes, qdevice);
  throw error;
}

function record(cluster: Cluster, qdevice: QdeviceRecord): Promise<void> {
  const change = { what: `record the QDevice at ${qdevice.address}`, undo: "tailmox qdevice remove" };
  return cluster.state(QDEVICE_STATE).update(change, () => qdevice);
}
