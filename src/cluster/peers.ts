import { type ErrorCode, UserError } from "../errors.ts";
import { answersTo } from "../host/names.ts";
import type { Membership } from "../pve/types.ts";

/** A problem between this host and a peer, or a requirement that could not be verified. */
export interface Finding {
  /** The name of the check. */
  readonly check: string;
  /** What was tried, and what came back. */
  readonly what: string;
  /** The likely cause. */
  readonly likely: string;
  readonly fix: string;
}

/** A finding that blocks work with the peer, with the code of the resulting error. */
export interface Obstacle extends Finding {
  readonly code: ErrorCode;
}

/** The membership of a peer. A peer that did not answer is "unknown", and never "standalone". */
export type PeerMembership =
  | Membership
  | {
      readonly kind: "unknown";
      readonly tried: readonly string[];
      /** Whether another try would fail too, for example because of a wrong password or a second factor. */
      readonly lasting?: boolean;
    };

export interface Peer {
  /** The first label of the peer's DNS name in the tailnet. */
  readonly name: string;
  /** The full DNS name, if it has one. */
  readonly dnsName?: string | undefined;
  readonly address: string;
  readonly ipv6?: string | undefined;
  readonly verdict: PeerMembership;
  /** The checks that failed, and those that could not be verified and whose risk was not accepted. */
  readonly obstacles: readonly Obstacle[];
  /** The checks that could not be verified, whether or not their risk was accepted. */
  readonly unproven: readonly Obstacle[];
  /** The findings that do not block anything. */
  readonly warnings: readonly Finding[];
  /** The median round-trip time, or undefined if no ping was answered. */
  readonly rttMs: number | undefined;
  /** Whether the peer reported its membership itself, from its own tailnet address. */
  readonly answered: boolean;
  /** Whether the user chose this host explicitly, with --join or by giving its password. */
  readonly named: boolean;
  /** Whether tailmox has run a command there as root. */
  readonly shell: boolean;
  /** Why tailmox could not log in. */
  readonly noShell?: string;
  /** Whether a password is available, and the login failed for a reason that may be temporary. */
  readonly mayOpen?: boolean;
  /** The fingerprint of the peer's SSH host key, or undefined if TCP 22 does not answer. */
  readonly hostKey?: string;
  /** The tailnet address of the host that the peer would elect to create the cluster, if it has said so. */
  readonly elects?: string;
}

/** Returns the code that all obstacles share, or the most general code if they differ. */
export function commonCode(found: readonly Obstacle[]): ErrorCode | undefined {
  const codes = new Set(found.map(({ code }) => code));
  return codes.size > 1 ? "E_PEER_UNREACHABLE" : [...codes][0];
}

/** The names by which a user can refer to a host in the tailnet. */
export type Called = Pick<Peer, "name" | "dnsName" | "address" | "ipv6">;

/** Copies only the names of a host. */
export function calledOf({ name, dnsName, address, ipv6 }: Called): Called {
  return { name, dnsName, address, ...(ipv6 && { ipv6 }) };
}

/**
 * Finds a host by its tailnet name or address. Throws E_PEER_NOT_FOUND if two hosts have that name, which headscale
 * allows, because a password must not be sent to both.
 */
export function findPeer<One extends Called>(peers: readonly One[], wanted: string): One | undefined {
  const [found, other] = peers.filter((peer) => isCalled(peer, wanted));
  if (!found || !other) return found;
  throw new UserError(
    "E_PEER_NOT_FOUND",
    `two hosts are named ${wanted}: ${found.address} and ${other.address}`,
    {
      likely: "two users of the tailnet chose the same name",
      fix: "use the host's address instead of its name",
    },
  );
}

export function isCalled({ name, dnsName, address, ipv6 }: Called, wanted: string): boolean {
  return answersTo([name, dnsName, address, ipv6], wanted);
}

/** The position of a joining host in corosync's ring. */
export interface RingPosition {
  readonly nodeid: number;
  /** The reason for this position, if the position matters. */
  readonly why?: string;
}
