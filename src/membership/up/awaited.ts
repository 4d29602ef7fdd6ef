import type { Peer } from "../../cluster/peers.ts";
import type { ClusterNode } from "../../pve/types.ts";
import type { Decision } from "./rules.ts";

/** An event on another host that could change this host's decision. */
export type Awaited =
  /** Another host creates the cluster. */
  | { readonly kind: "founder"; readonly name: string; readonly addresses: readonly string[] }
  /** Votes are missing. If the cluster lock is held, that is because another host is joining. */
  | { readonly kind: "join"; readonly cluster: string; readonly addresses: readonly string[] }
  /** This host cannot log in to any node, but an administrator could authorize it. */
  | {
      readonly kind: "admission";
      readonly addresses: readonly string[];
      /** These peers may have failed only temporarily, so they are asked again first. */
      readonly first?: Unsettled;
    }
  | Unsettled;

/** Peers that may be in the middle of a change of their own. */
interface Unsettled {
  readonly kind: "unsettled";
  /** Even tailscaled does not respond on one of them, so they are asked only once more. */
  readonly once?: boolean;
  readonly names: readonly string[];
  readonly addresses: readonly string[];
}

/** Returns undefined if waiting cannot change the decision. */
export function awaitedBy(decision: Decision): Awaited | undefined {
  if (decision.kind === "not founder") {
    return { kind: "founder", name: decision.founder.name, addresses: [decision.founder.address] };
  }
  if (decision.kind !== "refused") return undefined;
  const { refusal } = decision;
  switch (refusal.why) {
    case "qdevice":
    case "cluster not whole":
      // A node that does not even count its own vote is about to start corosync.
      if (refusal.cluster.presentVotes === 0) return unsettled(refusal.cluster.members.map(asPeer));
      return {
        kind: "join",
        cluster: refusal.cluster.name,
        addresses: refusal.cluster.members.slice(0, 1).map(({ link0 }) => link0),
      };
    case "no shell":
      return {
        kind: "admission",
        addresses: [refusal.peer.address],
        ...(refusal.peer.mayOpen && { first: unsettled([refusal.peer]) }),
      };
    case "peers unknown":
      if (refusal.peers.some(isOff)) return undefined;
      return refusal.peers.some(mayChange)
        ? { ...unsettled(refusal.peers), ...(refusal.peers.some(isUnheard) && { once: true }) }
        : { kind: "admission", addresses: refusal.peers.map(({ address }) => address) };
    case "peers unreachable":
      return unsettled(refusal.peers);
    case "other founder":
      return unsettled(refusal.dissent);
    default:
      return undefined;
  }
}

/** Reports whether the peer might give its membership if it is asked again. */
function mayChange({ verdict }: Peer): boolean {
  return verdict.kind === "unknown" && !verdict.lasting;
}

/** A peer is powered off if the control server says so and it is silent. Waiting does not help then. */
function isOff({ verdict, obstacles }: Peer): boolean {
  return verdict.kind === "unknown" && verdict.lasting === true && isUnheard({ obstacles });
}

function isUnheard({ obstacles }: Pick<Peer, "obstacles">): boolean {
  return obstacles.some(({ check }) => check === "online");
}

function asPeer({ name, link0 }: ClusterNode): Named {
  return { name, address: link0 };
}

type Named = Pick<Peer, "name" | "address">;

function unsettled(peers: readonly Named[]): Unsettled {
  return {
    kind: "unsettled",
    names: peers.map(({ name }) => name),
    addresses: peers.map(({ address }) => address),
  };
}
