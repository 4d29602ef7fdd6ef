/**
 * The QDevice stays as it is while a host joins: the nodes keep quorum with its vote until the new node's arrives, and a
 * join that fails or is killed has never touched it. It is set aside or put back once the join has been verified.
 * The second vote of a primary site also goes only then.
 */

import { type Cluster, openCluster } from "../../cluster/cluster.ts";
import { formatVoters, type Voter, votersWith, votesOfVoters } from "../../cluster/votes.ts";
import type { Host } from "../../host/host.ts";
import { runOrThrow } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { isThere } from "../../pve/backups.ts";
import { hasQdeviceStore, QDEVICE_DIR } from "../../pve/corosync/qdevice.ts";
import { HA_NOTE, tooOldToDisarm } from "../../pve/ha/disarm.ts";
import { HA_RESOURCES, hasHaResources } from "../../pve/ha/resources.ts";
import { majorityOf, primaryOf } from "../../pve/quorum.ts";
import { type ClusterStatus, sameName } from "../../pve/types.ts";
import { openState, replaceState } from "../../state/records/access.ts";
import { SECOND_VOTE_STATE } from "../../state/records/before-join.ts";
import { needsQdevice, QDEVICE_STATE } from "../../state/records/qdevice.ts";
import { setVotes, withoutPrimary } from "../qdevice/second-vote.ts";
import { planQdevice, type QdevicePlan, settleQdevice } from "../qdevice/set-aside.ts";
import { failure, untilVoting } from "../qdevice/steps.ts";
import { joinShell, memberShells, shellOn } from "./peers.ts";
import type { Decision } from "./rules.ts";
import type { KnownPeer, UpContext } from "./types.ts";

interface QdeviceOfUp {
  /** These precede the join, and the `last` ones follow its verification. */
  readonly first: readonly Step[];
  readonly last: readonly Step[];
  readonly notes: readonly string[];
  /** Whether the cluster has a QDevice afterwards. */
  readonly isIn: boolean;
}

const NOTHING: QdeviceOfUp = { first: [], last: [], notes: [], isIn: false };

/** Plans what a join means for the QDevice. On a node, it plans what an interrupted command has left to do. */
export async function planQdeviceOfUp(
  { host, own }: UpContext,
  decision: Decision,
  known: readonly KnownPeer[],
): Promise<QdeviceOfUp> {
  const cluster = openCluster(host);
  if (decision.kind === "already member") {
    const { members, qdevice } = decision.cluster;
    const due = await openState(host, SECOND_VOTE_STATE).read();
    const canChange = members.length > 2 && !qdevice && members.every(({ online }) => online);
    if (due && canChange && members.some(({ name }) => name === due.node))
      return { ...NOTHING, last: [takeSecondVote(cluster, due.node, known, own.node.name)] };
    if (!(await isUnfinished(cluster, decision.cluster))) return NOTHING;
    const reached = await cluster.tryNodes(members.flatMap(({ name, online }) => (online ? name : [])));
    const hosts = [...reached.values()].flatMap((one) => (one.kind === "host" ? one.host : []));
    return withSteps(cluster, await planQdevice(cluster, members, hosts), members, known, own.node.name);
  }
  const member = joinShell(decision, known);
  if (decision.kind !== "join" || !member) return NOTHING;
  const { members, qdevice } = decision.cluster;
  const after = [...withoutPrimary(decision.cluster), { name: own.node.name, votes: 1, online: true }];
  const shells = memberShells(decision.cluster, known);
  const plan = await planQdevice(openCluster(member), after, [...shells, host]);
  const primary = primaryOf(members, qdevice);
  if (primary) {
    const last = [takeSecondVote(cluster, primary.name, known, own.node.name)];
    return { ...NOTHING, first: [recordSecondVote(primary.name)], last };
  }
  const first = plan && (await isThere(host, QDEVICE_DIR)) ? [DELETE_OLD_STORE] : [];
  const planned = withSteps(cluster, plan, after, known, own.node.name);
  return { ...planned, first, notes: [...planned.notes, ...(await haNotes(member, decision.cluster))] };
}

function recordSecondVote(node: string): Step {
  return {
    name: "primary site",
    title: `record that ${node} has a second vote, in case the join is interrupted`,
    usually: "usually under 1 s",
    do: (host) => replaceState(host, SECOND_VOTE_STATE, { node }).then(() => "recorded"),
  };
}

function takeSecondVote(cluster: Cluster, node: string, known: readonly KnownPeer[], self: string): Step {
  const step = setVotes(cluster, node, 1, reachAll(cluster, known, self));
  return locked(cluster, "is changing the primary site", {
    ...step,
    why: "three nodes need no primary site, because any two of them have quorum",
    async do(host, onProgress) {
      const outcome = await step.do(host, onProgress);
      await replaceState(host, SECOND_VOTE_STATE, undefined);
      return outcome;
    },
  });
}

/** The join disarms HA, because two nodes have only 2 of 4 votes if they lose both the new node and the QDevice. */
async function haNotes(member: Host, { qdevice, members, expectedVotes }: ClusterStatus): Promise<string[]> {
  if (!qdevice || !hasHaResources(await member.text(HA_RESOURCES))) return [];
  const old = await tooOldToDisarm(member, members);
  if (old.length === 0) return ["HA is disarmed during the join, and while the QDevice is changed."];
  if (votesOfVoters(members).expected >= majorityOf(expectedVotes + 1)) return [];
  const names = members.map(({ name }) => name).join(" and ");
  return [
    `!! HA may stay armed, because disarming it needs Proxmox VE 9.2 on ${old.join(", ")}. During the join, ${names} ` +
      "need the vote of the QDevice or of this host. If they lose both for a minute, for example with their internet " +
      "connection, HA reboots them. To rule that out, take their guests out of HA 15 min before the join.",
  ];
}

async function isUnfinished(cluster: Cluster, { qdevice, members }: ClusterStatus): Promise<boolean> {
  const { here } = cluster;
  const record = await cluster.state(QDEVICE_STATE).read();
  if (record && (!record.isOut || needsQdevice(record, members))) return true;
  if (!qdevice) return record !== undefined && (await here.text(HA_NOTE)) !== undefined;
  // This node has joined, and nothing has been done about the QDevice since.
  return !(await hasQdeviceStore(here)) && (await untilVoting([here], 0)).length > 0;
}

function withSteps(
  cluster: Cluster,
  plan: QdevicePlan | undefined,
  after: readonly Voter[],
  known: readonly KnownPeer[],
  self: string,
): QdeviceOfUp {
  if (!plan) return NOTHING;
  const last = settleQdevice(cluster, plan, reachAll(cluster, known, self)).map((step) =>
    locked(cluster, "is changing the QDevice", step),
  );
  const votes =
    plan.change === "put back" ? [`Votes afterwards: ${formatVoters(votersWith(after, plan.isIn))}.`] : [];
  return { first: [], last, notes: [...votes, ...plan.notes], isIn: plan.isIn };
}

function reachAll(cluster: Cluster, known: readonly KnownPeer[], self: string) {
  return async (): Promise<Host[]> => {
    const { members } = await cluster.status();
    const shells = members.map(async (member) => {
      if (sameName(member.name, self)) return cluster.here;
      const shell = await shellOn(cluster.here, known)(member);
      // The second attempt throws the error that explains why the login fails.
      return typeof shell === "string" ? cluster.node(member.name) : shell;
    });
    return Promise.all(shells);
  };
}

function locked(cluster: Cluster, purpose: string, step: Step): Step {
  return {
    ...step,
    do: (host, onProgress) => cluster.withLock(purpose, () => step.do(host, onProgress), { onProgress }),
  };
}

/** They would be taken for the certificates of the cluster that this host joins. */
const DELETE_OLD_STORE: Step = {
  name: "old QDevice",
  title: `delete the QDevice certificates of an earlier cluster in ${QDEVICE_DIR}`,
  usually: "usually under 1 s",
  do: async (host) => {
    await host.change({ what: `delete ${QDEVICE_DIR}`, undo: "nothing" }, (writer) =>
      runOrThrow(writer, ["rm", "-r", "-f", "--", QDEVICE_DIR], failure(host.name)),
    );
    return "deleted";
  },
};
