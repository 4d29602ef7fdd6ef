import { unix } from "../host/unix-text.ts";

/** The quorum information that `corosync-quorumtool` prints on a node whose corosync is running. */
export interface QuorumStatus {
  readonly quorate: boolean;
  readonly expectedVotes: number;
  readonly totalVotes: number;
  /** The votes that make a quorum: more than half, or 1 with two_node. */
  readonly neededVotes: number;
  /** The IDs of the nodes that are online. */
  readonly presentIds: readonly number[];
  /** The votes of each online node, by node ID. The QDevice has the ID 0. */
  readonly votes: ReadonlyMap<number, number>;
  readonly ringId: string;
  /**
   * This node's QDevice flags, such as "A,V,NMW" (alive, voting, no master-wins), or undefined if it knows of no
   * QDevice. corosync still shows them after the QDevice was removed (docs/dev/facts/proxmox.md#third-vote).
   */
  readonly device: string | undefined;
  /** The QDevice flags that each online node has reported, by node ID. */
  readonly devices: ReadonlyMap<number, string>;
}

/**
 * Returns undefined if the text has no quorum section, because corosync is down or the host is standalone. The exit
 * status does not help, since 2 means both "standalone" and "not quorate" (docs/dev/facts/proxmox.md#cluster-status).
 */
export function parseQuorum(text: string): QuorumStatus | undefined {
  const value = (label: string) =>
    text
      .split("\n")
      .find((line) => line.startsWith(`${label}:`))
      ?.slice(label.length + 1)
      .trim();
  const quorate = value("Quorate");
  const expected = Number.parseInt(value("Expected votes") ?? "", 10);
  const total = Number.parseInt(value("Total votes") ?? "", 10);
  if (quorate === undefined || Number.isNaN(expected) || Number.isNaN(total)) return undefined;
  const needed = Number.parseInt(value("Quorum") ?? "", 10);
  const rows = [...text.matchAll(MEMBER_ROW)].map(([row, id = "0", votes, device]) => ({
    id: Number.parseInt(id, 16),
    votes: Number(votes),
    device,
    isLocal: row.endsWith("(local)"),
  }));
  // The QDevice is listed with the ID 0.
  const members = rows.filter(({ id }) => id > 0);
  return {
    quorate: quorate === "Yes",
    expectedVotes: expected,
    totalVotes: total,
    neededVotes: Number.isNaN(needed) ? majorityOf(expected) : needed,
    presentIds: members.map(({ id }) => id),
    votes: new Map(rows.map(({ id, votes }) => [id, votes])),
    ringId: value("Ring ID") ?? "",
    device: members.find(({ isLocal }) => isLocal)?.device,
    devices: new Map(members.flatMap(({ id, device }) => (device === undefined ? [] : [[id, device]]))),
  };
}

/** Matches a row such as "0x00000002          1    A,V,NMW 100.64.0.12 (local)". */
const MEMBER_ROW = unix(/^[ \t]*0x([0-9a-f]{8})[ \t]+(\d+)[ \t]+(?:(NR|N?A,N?V,N?MW)[ \t]+)?\S.*$/gm);

type HasVotes = { readonly votes: number };

export function sumVotes(voters: readonly HasVotes[]): number {
  return voters.reduce((sum, { votes }) => sum + votes, 0);
}

/** The node that has two votes while every other has one. */
export function withSecondVote<Node extends HasVotes>(nodes: readonly Node[]): Node | undefined {
  const [node, ...more] = nodes.filter(({ votes }) => votes !== 1);
  return node?.votes === 2 && more.length === 0 ? node : undefined;
}

/** The node of a primary site: one of two voters, which has quorum alone because of its second vote. */
export function primaryOf<Node extends HasVotes>(
  nodes: readonly Node[],
  hasQdevice = false,
): Node | undefined {
  return nodes.length === 2 && !hasQdevice ? withSecondVote(nodes) : undefined;
}

/** Returns the smallest number that is more than half. */
export function majorityOf(votes: number): number {
  return Math.floor(votes / 2) + 1;
}
