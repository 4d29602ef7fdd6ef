import { distributeNames, readHosts } from "../../cluster/access/hosts-steps.ts";
import { editHosts, namesForNode, namesOfAll } from "../../cluster/hosts-file.ts";
import { messageOf } from "../../errors.ts";
import { counted } from "../../format.ts";
import { advised } from "../../host/advised.ts";
import { BACKUPS, type Host } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import type { Step, StepResult } from "../../host/step.ts";
import { syncNode } from "../../pve/publish-address.ts";
import { type ClusterNode, sameName } from "../../pve/types.ts";
import { tryReadCluster } from "../own-cluster.ts";
import type { JoinLock } from "./join-cluster.ts";

interface NodeNamesSpec {
  readonly node: string;
  readonly dnsName: string;
  readonly address: string;
  /** The nodes that are known to lack an entry. It is absent in a join, where all of them do. */
  readonly lackedBy?: readonly string[] | undefined;
  readonly reach: ReachNode;
  /** After a join the lock is still held, so that two joining hosts do not edit the same file at once. */
  readonly lock?: Pick<JoinLock, "release">;
}

/** Returns a root connection to a node, or the reason why there is none. */
export type ReachNode = (member: ClusterNode) => Promise<Host | string>;

/** Adds this host's name to /etc/hosts on every node, and the names of all nodes on this host. */
export function updateNodeNames(spec: NodeNamesSpec): Step {
  return {
    name: "node names",
    isSupporting: true,
    title: `add ${spec.node} to /etc/hosts on ${spec.lackedBy?.join(", ") ?? "the other nodes"}`,
    usually: "usually 2-5 s",
    check: async () => spec.lackedBy?.length === 0,
    do: async (host) => {
      try {
        return await host.change(
          { what: "update /etc/hosts on all nodes", undo: `the backups in ${BACKUPS}` },
          () => updateAllNodes(host, spec),
        );
      } finally {
        await spec.lock?.release().catch(() => undefined);
      }
    },
  };
}

async function updateAllNodes(
  host: Host,
  { node, dnsName, address, reach }: NodeNamesSpec,
): Promise<StepResult> {
  // pmxcfs has just been restarted, and may need a moment.
  const members = (await poll(10_000, 500, () => tryReadCluster(host)))?.members ?? [];
  await distributeNames(host, () => namesOfAll({ name: node, address, dnsName }, members));
  const others = members.filter(({ name }) => !sameName(name, node));
  const missed = await Promise.all(
    others.map(async (member) => {
      const lastError = await updateNode(member, members, reach);
      return lastError === undefined ? [] : [`${member.name} (${lastError})`];
    }),
  );
  const left = missed.flat();
  const done = `updated on ${others.length - left.length} of ${counted(others.length, "other node")}`;
  return left.length === 0 ? done : { warning: `${done}; run ${advised("up")} later on ${left.join(", ")}` };
}

/** Returns undefined on success, and otherwise the reason. */
async function updateNode(
  member: ClusterNode,
  members: readonly ClusterNode[],
  reach: ReachNode,
): Promise<string | undefined> {
  if (member.away) return "offline on purpose";
  try {
    const shell = await reach(member);
    if (typeof shell === "string") return shell;
    await distributeNodeNames(shell, member, members);
    // This also flushes the new host's SSH key, which the node's boot script needs after a power failure
    // (src/membership/steps/corosync-drop-in.ts).
    await syncNode(shell);
    return undefined;
  } catch (error) {
    return messageOf(error);
  }
}

/**
 * Returns the other nodes whose /etc/hosts is incomplete, because a run was interrupted after its join or could not
 * reach them. Unreachable nodes are not included.
 */
export async function findNodesLackingNames(
  node: string,
  members: readonly ClusterNode[],
  reach: ReachNode,
): Promise<string[]> {
  const others = members.filter(({ name, online }) => online && !sameName(name, node));
  const lacking = await Promise.all(
    others.map(async (member) => {
      const shell = await reach(member);
      const text = typeof shell === "string" ? undefined : await readHosts(shell).catch(() => undefined);
      return text !== undefined && editHosts(text, namesForNode(text, member, members)) !== text
        ? [member.name]
        : [];
    }),
  );
  return lacking.flat();
}

/** Replaces tailmox's entries on a node with the names of exactly these nodes. */
export function distributeNodeNames(
  shell: Host,
  member: ClusterNode,
  members: readonly ClusterNode[],
): Promise<void> {
  return distributeNames(shell, (text) => namesForNode(text, member, members));
}
