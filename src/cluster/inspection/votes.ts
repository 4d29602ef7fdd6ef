import { UserError } from "../../errors.ts";
import { parseCorosyncConf, qdeviceAddress } from "../../pve/corosync/conf.ts";
import { primaryOf, type QuorumStatus } from "../../pve/quorum.ts";
import { shutOutProblem } from "../removed-node.ts";
import { type Spare, spareOf } from "../votes.ts";
import { asRemoved, type InspectedCluster, type InspectedNode } from "./inspected.ts";

// These functions combine what the nodes reported in an inspection into one view of the cluster's votes.

/**
 * Returns the votes as the quorate partition counts them, or undefined if no corosync answered. Some nodes notice a
 * membership change later than others, so the newest ring decides.
 */
export function votesOf(facts: InspectedCluster): QuorumStatus | undefined {
  const known = facts.members.flatMap(({ quorum }) => quorum ?? []);
  const [newest] = known.sort(
    (a, b) =>
      Number(b.quorate) - Number(a.quorate) || ringNumber(b) - ringNumber(a) || b.totalVotes - a.totalVotes,
  );
  // The QDevice's vote may not reach every node, so the node that counts the fewest votes decides.
  const fewest = known.findLast(
    ({ ringId, quorate }) => ringId === newest?.ringId && quorate === newest.quorate,
  );
  return fewest && withoutDisconnected(fewest, facts);
}

/**
 * corosync counts a failed node until the token and consensus timeouts have passed, which takes 22 s with the settings
 * of `tailmox up` (docs/dev/facts/corosync.md#outages). Its links already show the failure after 8 s.
 */
function withoutDisconnected(votes: QuorumStatus, { members }: InspectedCluster): QuorumStatus {
  const present = members.filter(({ id }) => votes.presentIds.includes(id));
  const disconnected = present.filter(({ id, silent }) => {
    const others = present.filter((other) => other.id !== id);
    const isDisconnected = others.every(
      ({ links }) => links?.get(id)?.connected === false && !links.get(id)?.hasSecond,
    );
    return silent !== undefined && others.length > 0 && isDisconnected;
  });
  if (disconnected.length === 0) return votes;
  const totalVotes = disconnected.reduce((sum, { id }) => sum - (votes.votes.get(id) ?? 1), votes.totalVotes);
  return {
    ...votes,
    totalVotes,
    quorate: votes.quorate && totalVotes >= votes.neededVotes,
    presentIds: votes.presentIds.filter((id) => !disconnected.some((member) => member.id === id)),
  };
}

/**
 * A ring ID is the lowest node ID, a dot, and a hexadecimal sequence number that only grows
 * (docs/dev/facts/corosync.md#ring-and-node-ids).
 */
function ringNumber({ ringId }: QuorumStatus): number {
  return Number.parseInt(ringId.split(".")[1] ?? "0", 16);
}

/** Returns how many votes can be lost without losing quorum. A negative number is how many are missing. */
export function spareVotes({ quorate, totalVotes, neededVotes }: QuorumStatus): number {
  const spare = totalVotes - neededVotes;
  // Quorum does not follow from the count alone if there is a tie-breaker, or if wait_for_all is set.
  return quorate ? Math.max(0, spare) : Math.min(-1, spare);
}

/** Returns which nodes may fail without costing the quorum. */
export function whoMayFail(facts: InspectedCluster, { presentIds, votes, neededVotes }: QuorumStatus): Spare {
  const names = new Map(facts.members.map(({ id, name }) => [id, name]));
  const qdevice = qdeviceHost(facts) ?? "the QDevice";
  const present = [...presentIds, ...(votes.get(0) ? [0] : [])];
  return spareOf(
    present.map((id) => ({ name: names.get(id) ?? qdevice, votes: votes.get(id) ?? 1 })),
    neededVotes,
  );
}

/** Returns the nodes that are offline on purpose (`tailmox away`). There are none while the others lack quorum. */
export function plannedOffline(facts: InspectedCluster): InspectedNode[] {
  const votes = votesOf(facts);
  if (!votes?.quorate) return [];
  const isOnline = ({ id }: InspectedNode) => votes.presentIds.includes(id);
  const excused = new Set(facts.members.filter(isOnline).flatMap(({ awayAddresses }) => awayAddresses));
  // A node whose SSH server answers is not powered off. `readMembership` applies the same rule.
  const isOff = ({ silent }: InspectedNode) => silent !== undefined && silent !== "shut out";
  return facts.members.filter((member) => !isOnline(member) && isOff(member) && excused.has(member.address));
}

/** Returns the node of the primary site, or undefined if the cluster has none. */
export function inspectedPrimary(facts: InspectedCluster): string | undefined {
  const conf = parseCorosyncConf(newestConf(facts) ?? "");
  return conf && primaryOf(conf.nodes, conf.qdevice)?.name;
}

/** Returns the address of the QDevice host, or undefined if the cluster has no QDevice. */
export function qdeviceHost(facts: InspectedCluster): string | undefined {
  return qdeviceAddress(newestConf(facts) ?? "");
}

/** Returns the corosync.conf of the quorate nodes or, without quorum, the highest version that any node has. */
export function newestConf({ members }: InspectedCluster): string | undefined {
  const quorate = members.filter(({ quorum }) => quorum?.quorate);
  const sources = quorate.length > 0 ? quorate : members;
  // The file in /etc/pve is authoritative wherever it could be read.
  const texts = sources.flatMap(({ masterConf, conf }) => masterConf ?? conf ?? []);
  return texts.reduce<string | undefined>(
    (best, text) => (best === undefined || configVersionOf(text) > configVersionOf(best) ? text : best),
    undefined,
  );
}

export function configVersionOf(text: string | undefined): number {
  return parseCorosyncConf(text ?? "")?.configVersion ?? 0;
}

/**
 * Describes this node as removed if it has no contact with any other node, and one that is running rejects its root key.
 * That is the state after `tailmox remove`. It is not certain, because nodes without /etc/pve reject the key as well.
 */
export function describeShutOut({ members }: InspectedCluster) {
  const own = members.find(({ here }) => here);
  const others = members.filter(({ here }) => !here);
  const rejecting = others.filter(({ silent }) => silent === "shut out").map(({ name }) => name);
  const hasContact = others.some(({ id, silent }) => !silent || own?.quorum?.presentIds.includes(id));
  return own && !hasContact && rejecting.length > 0 ? shutOutProblem(asRemoved(own), rejecting) : undefined;
}

/** Throws E_NODE_ALIVE on a node that the others seem to have removed, because it must not be given quorum. */
export function assertNotShutOut(facts: InspectedCluster): void {
  const shutOut = describeShutOut(facts);
  if (!shutOut) return;
  const likely = "it was removed while it was offline, and its guests may now be running on other nodes";
  throw new UserError("E_NODE_ALIVE", shutOut.what, { likely, fix: shutOut.fix });
}
