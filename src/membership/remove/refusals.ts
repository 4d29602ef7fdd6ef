import { STAYS_BEHIND } from "../../cluster/planned-absence.ts";
import { throwAll, UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import { pingHost } from "../../host/ping.ts";
import { presentedHostKey } from "../../host/ssh.ts";
import type { ClusterNode, ClusterStatus } from "../../pve/types.ts";

/** The risks that --yes does not cover. */
export type RemoveRisk = "alive" | "alone" | "away";

/** Throws every reason why the node must not be removed, including the risks that have not been accepted. */
export async function assertRemovable(
  here: Reader,
  {
    status,
    listed,
    own,
    isStolen,
  }: { status: ClusterStatus; listed: ClusterNode | undefined; own: ClusterNode; isStolen: boolean },
  acceptRisks: readonly RemoveRisk[],
): Promise<void> {
  const away = status.members.filter(
    (node) => node !== listed && node !== own && !node.online && !node.away?.catchesUp,
  );
  const sign = listed && !listed.online ? await signOfLife(here, listed.link0) : undefined;
  const isAlone =
    listed && status.members.length === 2 && !status.qdevice && status.presentVotes === own.votes;
  // Nobody can power a stolen node off, but the new keys keep it from ever meeting the others.
  const isOpen = (risk: RemoveRisk) => !acceptRisks.includes(risk) && !(isStolen && risk !== "away");
  throwAll([
    status.quorate || isAlone ? undefined : noQuorum(status, listed),
    !status.quorate && isAlone && isOpen("alone") ? alone(own.name, listed.name, status) : undefined,
    listed?.online && !isStolen ? alive(listed.name, "it is online in the cluster", false) : undefined,
    listed && sign !== undefined && isOpen("alive") ? alive(listed.name, sign, true) : undefined,
    // Without quorum, the first error has already asked for these nodes.
    listed && status.quorate && away.length > 0 && isOpen("away") ? othersOffline(away) : undefined,
  ]);
}

function othersOffline(away: readonly ClusterNode[]): UserError {
  const names = away.map(({ name }) => name).join(", ");
  return new UserError(
    "E_RISK",
    `${names} ${away.length === 1 ? "is" : "are"} also offline, and would not learn of this change`,
    {
      likely: away.every((node) => node.away)
        ? STAYS_BEHIND
        : "a node that starts with an outdated node list can freeze /etc/pve on all nodes",
      fix: `bring ${names} online first. If every offline node stays powered off until you have removed it as well, add --accept-risk away`,
    },
  );
}

/** Describes a sign that the host is running. Finding none does not prove that it is powered off. */
async function signOfLife(here: Reader, address: string): Promise<string | undefined> {
  const [pings, key] = await Promise.all([pingHost(here, address, 3), presentedHostKey(here, address)]);
  if (key) return "its SSH server responds";
  return pings.rttMs.length > 0 ? "it responds to ping" : undefined;
}

export function ownNode(node: string, { members }: ClusterStatus): UserError {
  const last = members.length === 1 ? ", and the only one in the cluster" : "";
  return new UserError("E_OWN_NODE", `${node} is this node${last}; tailmox remove only removes other nodes`, {
    likely: "you gave the wrong name, or ran the command on the wrong node",
    fix: "to take this node out of the cluster, run tailmox leave",
  });
}

export function noSuchNode(wanted: string, { name, members }: ClusterStatus): UserError {
  return new UserError("E_NO_SUCH_NODE", `"${name}" has no node named ${wanted}, and no leftovers of one`, {
    likely: `its nodes are ${members.map((node) => node.name).join(", ")}`,
    fix: "use one of these names",
  });
}

function noQuorum(
  { name, presentVotes, expectedVotes }: ClusterStatus,
  listed: ClusterNode | undefined,
): UserError {
  return new UserError(
    "E_CLUSTER_NOT_WHOLE",
    `"${name}" has ${presentVotes} of ${expectedVotes} votes, and no quorum`,
    {
      likely: `other nodes${listed ? ` besides ${listed.name}` : ""} are powered off or unreachable`,
      fix: "bring another node online first, because nothing can be changed without quorum. If the missing nodes are confirmed to be powered off, tailmox recover on this node restores quorum",
    },
  );
}

function alone(own: string, node: string, { presentVotes, expectedVotes }: ClusterStatus): UserError {
  return new UserError(
    "E_RISK",
    `${own} has ${presentVotes} of ${expectedVotes} votes, so it must lower the expected votes to remove ${node}`,
    {
      likely: `if ${node} is unreachable but still running, both nodes make their own changes, and one side's are lost later (split brain)`,
      fix: `confirm that ${node} is powered off, then add --accept-risk node-is-off. Removal is permanent: if ${node} may come back, run tailmox failover ${node} or tailmox recover on this node instead`,
    },
  );
}

function alive(node: string, sign: string, canBeAccepted: boolean): UserError {
  const anyway = canBeAccepted ? ". If it can no longer leave by itself, add --accept-risk alive" : "";
  return new UserError("E_NODE_ALIVE", `${node} is still running: ${sign}`, {
    likely: "a removed node keeps running its guests, so they could run twice",
    fix: `run tailmox leave on ${node}, or power it off${anyway}. If it was stolen, add --stolen`,
  });
}

export function hasReturned(node: string): UserError {
  return alive(node, "it has come online since the plan was made", false);
}
