import type { ClusterStatus, Peer, PeerMembership } from "../../pve/types.ts";

/** What a host says about itself, and what confirms it. */
type Claim = Pick<Peer, "address" | "verdict" | "answered" | "named">;

/**
 * Whether a host is believed to be a member of a cluster. Any host with the tag can claim to be one, and a host that
 * joins through it gives it root. So another host that answers at its own address has to list it, or the user has to
 * name it.
 */
export function isConfirmed({ address, named }: Claim, all: readonly Claim[]): boolean {
  const others = all.filter((other) => other.address !== address && other.answered);
  return named || others.some(({ verdict }) => lists(verdict, address));
}

/** A peer that did not answer, but is in the node list of a confirmed member, is in that cluster. */
export function completeMemberships<One extends Claim>(peers: readonly One[]): One[] {
  const members = peers.filter((peer) => isConfirmed(peer, peers)).map(({ verdict }) => verdict);
  return peers.map((peer) => {
    if (peer.verdict.kind !== "unknown") return peer;
    const found = members.find((verdict) => lists(verdict, peer.address));
    return found ? { ...peer, verdict: found } : peer;
  });
}

function lists(verdict: PeerMembership, address: string): boolean {
  return verdict.kind === "member" && verdict.cluster.members.some((member) => member.link0 === address);
}

/** Such as `in "tailmox", quorate, 2 of 2 votes`. */
export function formatMembership(verdict: PeerMembership): string {
  switch (verdict.kind) {
    case "member": {
      const { name, presentVotes, expectedVotes, quorate } = verdict.cluster;
      return `in "${name}", ${quorate ? "" : "not "}quorate, ${presentVotes} of ${expectedVotes} votes`;
    }
    case "standalone":
      return verdict.guests === 0 ? "standalone" : `standalone, ${formatGuestCount(verdict.guests)}`;
    case "unknown":
      return "unknown";
  }
}

export function formatGuestCount(guests: number): string {
  if (guests === 0) return "no guests";
  return guests === 1 ? "1 guest" : `${guests} guests`;
}

/** Such as "quorate, 2 of 2 votes". */
export function votesOf({ quorate, presentVotes, expectedVotes }: ClusterStatus): string {
  return `${quorate ? "quorate" : "not quorate"}, ${presentVotes} of ${expectedVotes} votes`;
}
