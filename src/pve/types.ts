/** One node of a cluster's node list. */
export interface ClusterNode {
  readonly name: string;
  readonly id: number;
  /** The address on corosync's first link, which is usually link 0. */
  readonly link0: string;
  readonly votes: number;
  /** The address that Proxmox advertises for the node, or undefined if it has none yet or that is unknown. */
  readonly published: string | undefined;
  readonly online: boolean;
  /**
   * This is set while the node is offline on purpose (`tailmox away`). `catchesUp` says whether it is known to fetch
   * the newest corosync.conf at boot.
   */
  readonly away?: { readonly catchesUp: boolean };
}

export interface ClusterStatus {
  readonly name: string;
  readonly quorate: boolean;
  readonly expectedVotes: number;
  readonly presentVotes: number;
  /** All nodes, in the order of their IDs. */
  readonly members: readonly ClusterNode[];
  readonly qdevice: boolean;
  /** The number of corosync links. If it is absent, there is one. */
  readonly links?: number;
  /** The lowest link number. If it is absent, that is 0. */
  readonly firstLink?: number;
  /**
   * Whether `tailmox up` created the cluster within the last hour, and it still has one node and no guests. Such a
   * cluster may be dissolved in favour of another one. It is absent if that is unknown.
   */
  readonly provisional?: boolean;
  /** Whether a move between the LAN and the tailnet is unfinished. */
  readonly halfMoved?: boolean;
}

/** Whether a host is in a cluster or standalone. Hosts exchange this type, so its field names must not change. */
export type Membership =
  | { readonly kind: "member"; readonly cluster: ClusterStatus }
  | {
      readonly kind: "standalone";
      readonly guests: number;
      /** The number of running guests. It is absent if that is unknown. */
      readonly running?: number;
    };

/** Whether a host is standalone, or the only node of its cluster. */
export function isAlone(membership: Membership): boolean {
  return membership.kind === "standalone" || membership.cluster.members.length === 1;
}

/** Compares names without case, because Tailscale converts them to lower case and Proxmox does not. */
export function sameName(a: string, b: string): boolean {
  return a.toLowerCase() === b.toLowerCase();
}

/** Two clusters can have the same name, so they must also share a node. */
export function isSameCluster(a: ClusterStatus, b: ClusterStatus): boolean {
  return (
    a.name === b.name &&
    a.members.some((one) => b.members.some((two) => one.name === two.name && one.link0 === two.link0))
  );
}
