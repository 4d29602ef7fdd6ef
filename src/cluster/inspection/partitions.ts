import { UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import { QUORUM_QUERY } from "../../pve/corosync/runtime.ts";
import { listRunning } from "../../pve/membership.ts";
import { parseQuorum, type QuorumStatus } from "../../pve/quorum.ts";
import type { Inspection } from "./inspect.ts";
import type { InspectedNode } from "./inspected.ts";

/** A group of nodes whose corosync daemons are in contact. A healthy cluster has exactly one. */
export interface Partition {
  /** The nodes that tailmox could log in to. The first one's view stands for all of them. */
  readonly members: readonly [PartitionNode, ...PartitionNode[]];
  /** The IDs of all nodes in the partition, in ascending order. */
  readonly ids: readonly number[];
  readonly names: readonly string[];
  readonly votes: number;
  readonly quorate: boolean;
}

export interface PartitionNode {
  readonly facts: InspectedNode;
  readonly shell: Host;
  /** Undefined if corosync is known not to be running. */
  readonly quorum: QuorumStatus | undefined;
  /** The VMIDs of the guests that run on the node. */
  readonly running: readonly string[];
}

/**
 * Groups the nodes that an inspection reached into partitions, with this node's first. Throws E_COMMAND_FAILED if a
 * node's corosync runs but does not answer.
 */
export async function readPartitions({ facts, shells }: Inspection): Promise<Partition[]> {
  const reading = facts.members
    .toSorted((a, b) => Number(b.here) - Number(a.here))
    .flatMap((node) => {
      const shell = shells.get(node.name);
      return shell ? [readPartitionNode(node, shell)] : [];
    });
  const groups = Map.groupBy(await Promise.all(reading), (node) => idsSeenBy(node).join(" "));
  return [...groups.values()].flatMap(([first, ...others]): Partition[] => {
    if (!first) return [];
    const ids = idsSeenBy(first);
    const names = facts.members.filter(({ id }) => ids.includes(id)).map(({ name }) => name);
    const { totalVotes = 0, quorate = false } = first.quorum ?? {};
    return [{ members: [first, ...others], ids, names, votes: totalVotes, quorate }];
  });
}

async function readPartitionNode(facts: InspectedNode, shell: Host): Promise<PartitionNode> {
  const [quorum, running] = await Promise.all([readQuorumPatiently(shell), listRunning(shell)]);
  return { facts, shell, quorum, running };
}

/** A node whose corosync is not running forms a partition of its own. */
function idsSeenBy({ facts, quorum }: PartitionNode): number[] {
  return quorum && quorum.presentIds.length > 0 ? quorum.presentIds.toSorted((a, b) => a - b) : [facts.id];
}

/**
 * The inspection may lack the answer of a busy node, which must not be mistaken for an isolated one. A busy corosync
 * refuses a query with the same message as a stopped one, so systemd is asked as well.
 */
async function readQuorumPatiently(node: Host): Promise<QuorumStatus | undefined> {
  let lastError = "";
  const answer = await poll(30_000, 1_000, async () => {
    const [{ exitCode, stdout, stderr }, unit] = await Promise.all([
      node.run(QUORUM_QUERY, { timeoutMs: 15_000 }),
      node.run(["systemctl", "is-active", "corosync"], { timeoutMs: 15_000 }),
    ]);
    lastError = stderr.trim() || `corosync-quorumtool exited with status ${exitCode}`;
    const status = parseQuorum(stdout);
    return status || /^(?:inactive|failed)$/.test(unit.stdout.trim()) ? { status } : undefined;
  });
  if (answer) return answer.status;
  throw new UserError("E_COMMAND_FAILED", `corosync on ${node.name} did not report its membership`, {
    likely: `${lastError}: corosync is still starting, or the node is overloaded`,
    fix: "try again in a minute",
  });
}
