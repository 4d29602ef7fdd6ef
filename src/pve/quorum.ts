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
