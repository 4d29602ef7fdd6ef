import { type ErrorCode, UserError } from "../errors.ts";

/** One thing between this host and a peer that is not as a cluster wants it, or was not seen to be. */
export interface Finding {
  /** What was looked at. */
  readonly check: string;
  /** What was tried, and what came back. */
  readonly what: string;
  /** The likely cause. */
  readonly likely: string;
  readonly fix: string;
}

/** A finding that stops where the peer matters, and the error that it then is. */
export interface Obstacle extends Finding {
  readonly code: ErrorCode;
}

/** One node of a cluster's node list. */
export interface ClusterNode {
  readonly name: string;
  readonly id: number;
  /** Its address on link 0. */
  readonly link0: string;
  readonly votes: number;
  /** What Proxmox publishes as its address; undefined when it has not yet, or nobody could tell. */
  readonly published: string | undefined;
  readonly online: boolean;
  /** It is off, and may be (`tailmox away`); whether it was seen to fetch the newest corosync.conf at boot. */
  readonly away?: { readonly catchesUp: boolean };
}

export interface ClusterStatus {
  readonly name: string;
  readonly quorate: boolean;
  readonly expectedVotes: number;
  readonly presentVotes: number;
  /** The whole node list, in the order of node ids. */
  readonly members: readonly ClusterNode[];
  readonly qdevice: boolean;
  /** How many links its members have; 1 where nobody told. */
  readonly links?: number;
  /**
   * One member without guests, made by `tailmox up` within the last hour: it gives way to another cluster. Undefined
   * where nobody could tell.
   */
  readonly provisional?: boolean;
  /** It is on its way between its LAN and the tailnet. */
  readonly halfMoved?: boolean;
}

/** A host's place: in a cluster or on its own. */
export type Membership =
  | { readonly kind: "member"; readonly cluster: ClusterStatus }
  | {
      readonly kind: "standalone";
      readonly guests: number;
      /** How many of them run; undefined where nobody told. */
      readonly running?: number;
    };

/** A peer's answer to "where do you stand?". Unknown is an answer of its own, never "standalone". */
export type PeerMembership =
  | Membership
  | {
      readonly kind: "unknown";
      readonly tried: readonly string[];
      /** Asking again would bring no other answer: a wrong password, a second factor. */
      readonly lasting?: boolean;
    };

export interface Peer {
  /** First label of its DNS name in the tailnet. */
  readonly name: string;
  /** All of that name, where it has one. */
  readonly dnsName?: string | undefined;
  readonly address: string;
  readonly verdict: PeerMembership;
  /** What stops: it was seen to fail, or could not be proven and that risk was not taken. */
  readonly obstacles: readonly Obstacle[];
  /** What could not be proven, whether its risk was taken or not. */
  readonly unproven: readonly Obstacle[];
  /** What does not stop. */
  readonly warnings: readonly Finding[];
  /** Median round trip in ms; undefined when no echo came back. */
  readonly rttMs: number | undefined;
  /** It told its verdict itself, at its own address in the tailnet. */
  readonly answered: boolean;
  /** The user named this very host: by --join, or by giving its password. */
  readonly named: boolean;
  /** A command of ours ran there as root. */
  readonly shell: boolean;
  /** Why none did, in words. */
  readonly noShell?: string;
  /** A password is there, and what kept it from leading in may pass. */
  readonly mayOpen?: boolean;
  /** Fingerprint of the key that its sshd presents here; undefined where TCP 22 does not answer. */
  readonly hostKey?: string;
  /** The tailnet address of the founder that it would elect, where it told. */
  readonly elects?: string;
}

/** This host, as far as the rules need it. */
export interface LocalHost {
  /** Its Proxmox node name. */
  readonly node: string;
  /** Its tailnet address. */
  readonly address: string;
  readonly place: Membership;
  /** Ceph is configured here: a join would replace its configuration. */
  readonly ceph?: boolean;
}

/** Where a joiner goes in the ring. */
export interface RingPosition {
  readonly nodeid: number;
  /** Why there, in words, where it makes a difference. */
  readonly why?: string;
}

/** The code of all of them; where they differ, the one that says least. */
export function commonCode(found: readonly Obstacle[]): ErrorCode | undefined {
  const codes = new Set(found.map(({ code }) => code));
  return codes.size > 1 ? "E_PEER_UNREACHABLE" : [...codes][0];
}

/** Tailscale writes names in lower case, Proxmox keeps what the installer was told. */
export function sameName(a: string, b: string): boolean {
  return a.toLowerCase() === b.toLowerCase();
}

/** What a person may call a host of the tailnet by. */
export type Called = Pick<Peer, "name" | "dnsName" | "address">;

/**
 * The host of this tailnet name or address. Throws E_PEER_NOT_FOUND where two have that name, as headscale allows: a
 * password must not go to both.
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

export function isCalled({ name, dnsName = name, address }: Called, wanted: string): boolean {
  return address === wanted || sameName(name, wanted) || sameName(dnsName, wanted);
}
