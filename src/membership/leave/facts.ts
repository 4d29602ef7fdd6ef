import type { Cluster } from "../../cluster/cluster.ts";
import { readMembership } from "../../cluster/membership.ts";
import { currentVoters, votesOfVoters } from "../../cluster/votes.ts";
import { reasonOf, UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { presentedHostKey } from "../../host/ssh.ts";
import { readConfigFiles } from "../../pve/guests/guest.ts";
import { readLocalNode } from "../../pve/node.ts";
import { majorityOf, primaryOf } from "../../pve/quorum.ts";
import { recordedHostKey } from "../../pve/ssh.ts";
import { type ClusterNode, type ClusterStatus, sameName } from "../../pve/types.ts";
import { LEAVE_STATE, type Leaving } from "../../state/records/leave.ts";
import { type RemainingNode, readRootKeys } from "../remove/forget-node.ts";
import { isStandalone } from "./standalone.ts";

/**
 * Describes this node and its cluster. If an earlier run has already stopped or replaced /etc/pve, it returns that
 * run's record instead. Throws E_NO_CLUSTER.
 */
export async function readLeaveFacts(cluster: Cluster, backup: string): Promise<Leaving> {
  const { here } = cluster;
  const recorded = await cluster.state(LEAVE_STATE).read();
  const membership = await cluster.membership().catch((error: unknown) => {
    if (!recorded) throw error;
    return undefined;
  });
  if (membership?.kind !== "member" && recorded) return recorded;
  const { name } = await readLocalNode(here);
  if (membership?.kind !== "member") {
    throw new UserError("E_NO_CLUSTER", `${name} is not in a cluster`, {
      likely: "it has already left, or the command was meant for another host",
      fix: "run tailmox status on this host to check",
    });
  }
  const { members } = membership.cluster;
  const own = members.find((node) => sameName(node.name, name));
  const others = members.filter((node) => node !== own);
  const hostKeys = await readHostKeys(here, others);
  return {
    node: own?.name ?? name,
    address: own?.link0 ?? "",
    place: membership,
    guests: (await readConfigFiles(here, name)).map(({ id }) => id),
    hostKeys,
    rootKeys: await readRootKeys(connectAll(cluster, hostKeys, others).filter(({ node }) => node.online)),
    copies: backup,
    saved: [],
    absent: [],
  };
}

/** Prepares connections with the recorded host keys, which /etc/pve may no longer have. Nodes without one are left out. */
export function connectAll(
  cluster: Cluster,
  hostKeys: Leaving["hostKeys"],
  nodes: readonly ClusterNode[],
): RemainingNode[] {
  return nodes.flatMap((node) => {
    const key = hostKeys[node.name];
    return key ? [{ node, host: cluster.connect({ name: node.name, address: node.link0, key }) }] : [];
  });
}

async function readHostKeys(here: Host, nodes: readonly ClusterNode[]): Promise<Leaving["hostKeys"]> {
  const keys = nodes
    .filter(({ link0 }) => link0 !== "")
    .map(async ({ name, link0, online }) => {
      const key = (await recordedHostKey(here, name)) || (online && (await presentedHostKey(here, link0)));
      return key ? [[name, key] as const] : [];
    });
  return Object.fromEntries((await Promise.all(keys)).flat());
}

/** The remaining node on which this one is removed from the cluster, with its view of the cluster. */
export interface Contact {
  readonly host: Host;
  readonly status: ClusterStatus;
}

export interface NoContact {
  /** A node has rejected this host's SSH key, which shows that this host has been removed there. */
  readonly refused: boolean;
  readonly reasons: string;
}

/** Finds the first other node that keeps quorum without this one. */
export async function findContact(
  cluster: Cluster,
  { node, hostKeys }: Leaving,
  { members }: ClusterStatus,
): Promise<Contact | NoContact> {
  const hasLeft = await isStandalone(cluster.here);
  let refused = false;
  const reasons: string[] = [];
  for (const other of members.filter(({ name }) => !sameName(name, node))) {
    const host = connectAll(cluster, hostKeys, [other])[0]?.host;
    if (!host) {
      reasons.push(`${other.name}: its SSH server does not respond`);
      continue;
    }
    const login = await host.run(["true"], { timeoutMs: 15_000 });
    refused ||= /Permission denied/.test(login.stderr);
    const seen = login.exitCode === 0 ? await readMembership(host).catch(reasonOf) : login.stderr.trim();
    if (typeof seen === "string") reasons.push(`${other.name}: ${seen}`);
    else if (seen.kind === "member" && isContact(seen.cluster, node, hasLeft))
      return { host, status: seen.cluster };
    else reasons.push(`${other.name}: it has no quorum without this node`);
  }
  return { refused, reasons: reasons.join("; ") };
}

/**
 * If all nodes are online, the QDevice can be taken out before this node leaves. Otherwise its vote counts towards the
 * majority of the other nodes. Once this node has left, they can do without that vote if they are all online.
 */
function isContact(status: ClusterStatus, node: string, hasLeft: boolean): boolean {
  const { qdevice, members } = status;
  if (!qdevice) return canGoOn(status, node);
  if (hasLeft && members.every(({ name, online }) => online || sameName(name, node))) return true;
  if (members.every(({ online }) => online))
    return canGoOn({ ...status, expectedVotes: votesOfVoters(members).expected }, node);
  const voters = currentVoters(status).filter(({ name }) => !sameName(name, node));
  return votesOfVoters(voters).present >= majorityOf(status.expectedVotes);
}

/** Whether the other nodes can remove this one, either with their own majority or as the remaining node of two. */
export function canGoOn({ members, qdevice, expectedVotes }: ClusterStatus, node: string): boolean {
  const staying = members.filter(({ name }) => !sameName(name, node));
  const { present } = votesOfVoters(staying);
  const isPair = (members.length === 2 && expectedVotes === 2) || primaryOf(members, qdevice) !== undefined;
  return present >= majorityOf(expectedVotes) || isPair;
}
