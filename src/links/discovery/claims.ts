import type { Peer, PeerMembership } from "../../cluster/peers.ts";
import { counted } from "../../format.ts";
import type { ClusterStatus } from "../../pve/types.ts";

/** What a host says about itself, and the evidence that confirms it. */
type Claim = Pick<Peer, "address" | "verdict" | "answered" | "named">;

/**
 * Decides whether to believe that a host is a node of a cluster. Any tagged host can claim that, and a host that joins
 * through it gives it root access. So either another host that answered at its own address must list it, or the user
 * must name it.
 */
export function isConfirmed({ address, named }: Claim, all: readonly Claim[]): boolean {
  const others = all.filter((other) => other.address !== address && other.answered);
  return named || others.some(({ verdict }) => lists(verdict, address));
}

/** Assigns a peer that did not answer to the cluster of a confirmed node that lists it. */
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

/** Formats a membership, such as `in "tailmox", quorate, 2 of 2 votes`. */
export function formatMembership(verdict: PeerMembership): string {
  switch (verdict.kind) {
    case "member":
      return `in "${verdict.cluster.name}", ${votesOf(verdict.cluster)}`;
    case "standalone":
      return verdict.guests === 0 ? "standalone" : `standalone, ${formatGuestCount(verdict.guests)}`;
    case "unknown":
      return "unknown";
  }
}

export function formatGuestCount(guests: number): string {
  return guests === 0 ? "no guests" : counted(guests, "guest");
}

/** Such as "quorate, 2 of 2 votes". */
export function votesOf({ quorate, presentVotes, expectedVotes }: ClusterStatus): string {
  return `${quorate ? "quorate" : "not quorate"}, ${presentVotes} of ${expectedVotes} votes`;
}
