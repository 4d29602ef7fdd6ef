/** What `pvecm status` shows on a member whose corosync runs. */
export interface PvecmStatus {
  readonly clusterName: string;
  readonly quorate: boolean;
  readonly expectedVotes: number;
  readonly totalVotes: number;
  /** Without so many nothing can be changed: more than half, or 1 with two_node. */
  readonly neededVotes: number;
  /** Node ids of the present members: those that are away are not listed. */
  readonly presentIds: readonly number[];
  /** How many votes each of them has, by node id; those of a third vote are under 0. */
  readonly votes: ReadonlyMap<number, number>;
  readonly ringId: string;
  /**
   * What this member's own corosync has of a third vote, such as "A,V,NMW": alive, votes, is no master that wins;
   * undefined where it knows of none. It remembers one that was taken away. Source: docs/facts/proxmox.md#third-vote.
   */
  readonly device: string | undefined;
  /** The same of each present member, as they have told it, by node id. */
  readonly devices: ReadonlyMap<number, string>;
}

/**
 * Reads the text of `pvecm status`; undefined without a quorum part (corosync down, or standalone). The exit
 * code does not help: 2 means "standalone" as well as "clustered, not quorate". Source:
 * docs/facts/proxmox.md#cluster-status.
 */
export function parsePvecmStatus(text: string): PvecmStatus | undefined {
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
  // The device of a qdevice is listed with id 0.
  const members = rows.filter(({ id }) => id > 0);
  return {
    clusterName: value("Name") ?? "",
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

/** Such as "0x00000002          1    A,V,NMW 100.64.0.12 (local)". */
const MEMBER_ROW = /^[ \t]*0x([0-9a-f]{8})[ \t]+(\d+)[ \t]+(?:(NR|N?A,N?V,N?MW)[ \t]+)?\S.*$/gm;

/** A host that is there, with its votes; the host of a third vote, too. */
interface Voter {
  readonly name: string;
  readonly votes: number;
}

/** Which hosts may fail before nothing can be changed. Votes are not hosts: one may have more of them than others. */
export interface Spare {
  /** Of all hosts so many may fail at once, whichever they are. */
  readonly count: number;
  /** The hosts that may not fail, where any other one may. */
  readonly needed: readonly string[];
}

export function spareOf(voters: readonly Voter[], neededVotes: number): Spare {
  const heaviest = [...voters].sort((a, b) => b.votes - a.votes);
  const total = heaviest.reduce((sum, { votes }) => sum + votes, 0);
  let left = total;
  const enough = heaviest.findIndex(({ votes }) => {
    left -= votes;
    return left < neededVotes;
  });
  const needed = voters.filter(({ votes }) => total - votes < neededVotes).map(({ name }) => name);
  return { count: Math.max(0, enough), needed: needed.length < voters.length ? needed : [] };
}

/** The least that is more than half. */
export function majorityOf(votes: number): number {
  return Math.floor(votes / 2) + 1;
}

/** Behind a count of votes: "1 may fail". */
export function formatMayFail({ count, needed }: Spare): string {
  return needed.length > 0 ? neededWords(needed) : `${count || "none"} may fail`;
}

/** By itself: "one more host may fail". */
export function formatSpare({ count, needed }: Spare): string {
  if (needed.length > 0) return neededWords(needed);
  if (count === 0) return "no further node may fail";
  return count === 1 ? "one more node may fail" : `${count} more nodes may fail`;
}

/** The same as a sentence; a host's name stays as it is written. */
export function spareSentence(spare: Spare): string {
  const words = formatSpare(spare);
  return `${spare.needed.length > 0 ? words : words.charAt(0).toUpperCase() + words.slice(1)}.`;
}

function neededWords(needed: readonly string[]): string {
  return `${needed.join(" and ")} must stay online, any other node may fail`;
}
