/** What an inspection knows about a cluster and its nodes. node-facts.ts fills it in from the probes. */

import type { Cabling } from "../../host/cabling.ts";
import type { ClockSkew } from "../../host/clock-skew.ts";
import type { HomeLan } from "../../host/lan-fallback-file.ts";
import type { KnetStats } from "../../pve/corosync/cmap.ts";
import type { Firewall, FirewallFile } from "../../pve/firewall.ts";
import type { GuestProcess } from "../../pve/guests/processes.ts";
import type { QuorumStatus } from "../../pve/quorum.ts";
import type { FutureJob } from "../../pve/replication/future-jobs.ts";
import type { ReplicationJob } from "../../pve/replication/jobs.ts";
import type { FailedCopy, JobState, LateCopy, UntriedJob, ZfsRun } from "../../pve/replication/state.ts";
import type { Trend } from "../../space/trend.ts";
import type { Applied } from "../../state/records/applied.ts";
import type { Shaping } from "../../state/records/bandwidth.ts";
import type { Conflict } from "../../state/records/conflicts.ts";
import type { FailoverFile } from "../../state/records/failover-format.ts";
import type { FailoverRecord } from "../../state/records/failovers.ts";
import type { Protection } from "../../state/records/holds.ts";
import type { SyncProgress } from "../../state/records/initial-syncs.ts";
import type { movingTo } from "../../state/records/lan-move.ts";
import type { Login } from "../../state/records/login.ts";
import type { NetworkTable } from "../../state/records/network.ts";
import type { NetworkStatus } from "../../state/records/network-status.ts";
import type { QdeviceRecord } from "../../state/records/qdevice.ts";
import type { SavedSpace } from "../../state/records/saved-space.ts";
import type { ScheduledTests } from "../../state/records/scheduled-tests.ts";
import type { SpaceSamples } from "../../state/records/space-samples.ts";
import type { PoolWatch } from "../../state/records/thin-pools.ts";
import type { Ticket } from "../../state/records/tickets.ts";
import type { UpgradeCheckpoint } from "../../state/records/upgrade.ts";
import type { Settings } from "../../state/settings/settings.ts";
import type { PoolSpace } from "../../storage-tools/pool.ts";
import type { ServedName } from "../../tailnet/cli/serve.ts";
import type { Prefs, TailnetStatus } from "../../tailnet/cli/tailnet.ts";
import type { LanNameChange } from "../access/lan-name.ts";
import type { LanAccess } from "../access/lan-rule.ts";
import type { Routing } from "../access/subnet-routes.ts";
import type { ProbedNeeds } from "../guests/probed-needs.ts";
import { parseRemovedNode, type RemovedNode } from "../removed-node.ts";
import type { Unrest } from "../unrest.ts";
import type { HostCondition } from "./host-condition.ts";
import type { UnfinishedMigration, UnreadableFile } from "./probed-state.ts";

/** What one node reported. A field that is undefined is unknown, because the node did not answer in time. */
export interface InspectedNode {
  readonly name: string;
  readonly id: number;
  /** The node's address on link 0. */
  readonly address: string;
  /** Whether this is the node on which tailmox runs. */
  readonly here: boolean;
  /**
   * Why the node gave no answers at all, or undefined if it answered. Its SSH server rejected root ("shut out"), the
   * connection failed ("refused"), or the time ran out ("late"). The monitor does not use SSH, and reports "no
   * monitor".
   */
  readonly silent: "shut out" | "refused" | "late" | "no monitor" | undefined;
  /**
   * Whether the node's SSH server responds promptly, but root's login never completes. sshd reads root's keys from
   * /etc/pve, so this is how a hanging /etc/pve looks from another node (docs/dev/facts/proxmox.md#a-hanging-etcpve).
   */
  readonly loginStalls?: boolean;
  /** Whether this node's ssh has refused the host key that the node presents. */
  readonly hasUnknownHostKey?: boolean;
  /** Whether some of the node's answers did not arrive in time. */
  readonly isPartial?: boolean;
  /** The age of the oldest answer that can change within minutes. It is 0 in a fresh inspection (src/health/age.ts). */
  readonly ageMs: number;
  /** The node's uptime when it was asked. */
  readonly upMs: number | undefined;
  /** Whether the node's own files and services were all read in time, so that what is absent is known to be absent. */
  readonly isRead: boolean;
  /** The text of LOCAL_CONF. */
  readonly conf: string | undefined;
  /** The text of MASTER_CONF, as this node sees it. */
  readonly masterConf: string | undefined;
  /** The cluster's settings as this node sees them, without the secrets. */
  readonly settings?: Settings | undefined;
  /** The SHA-256 digest of corosync's key. */
  readonly keyDigest: string | undefined;
  /** The state of each unit, such as "active", "failed", "inactive" or "masked". */
  readonly units: ReadonlyMap<string, string>;
  /** This is undefined if corosync is not running. */
  readonly quorum: QuorumStatus | undefined;
  /** The node IDs in the process group of pmxcfs. */
  readonly group: readonly number[] | undefined;
  /** Whether pmxcfs is running but no longer accepts changes. */
  readonly hasGivenUp?: boolean;
  /** How long pmxcfs has been waiting for the state of another node, or undefined if it is not waiting. */
  readonly waitsForMs: number | undefined;
  /** Whether pmxcfs writes to a deleted file, so that its changes would be lost in a power failure. */
  readonly hasLostLog: boolean;
  /** The addresses that the node's /etc/hosts gives its own name, without loopback addresses. */
  readonly ownAddresses: readonly string[] | undefined;
  /** Whether reading a file in /etc/pve blocks forever. */
  readonly pveHangs: boolean;
  /** The address that each node advertises, by node name. */
  readonly published: ReadonlyMap<string, string | undefined> | undefined;
  /** The statistics of corosync's links, by node ID. */
  readonly links: ReadonlyMap<number, KnetStats> | undefined;
  readonly tailnet: TailnetStatus | undefined;
  readonly prefs: Prefs | undefined;
  /** Whether `tailscale status` has failed, as opposed to being late. */
  readonly isTailscaledDown?: boolean;
  readonly login?: Login | undefined;
  /** The versions of Debian packages, by name. */
  readonly packages: ReadonlyMap<string, string>;
  readonly clock: ClockSkew | undefined;
  /** The results of pinging the other nodes, by node ID. */
  readonly echoes: ReadonlyMap<number, PingResults>;
  /** The counts of corosync's own pings in the last minutes, by node ID. Only the monitor has them. */
  readonly pings: ReadonlyMap<number, PingCount>;
  readonly lastHour: Unrest | undefined;
  /** When corosync lost each missing node, by node ID, if that was within the last hour. */
  readonly lostAtMs?: ReadonlyMap<number, number>;
  /** How many messages corosync has sent and retransmitted since it started. */
  readonly messages: { readonly sent: number; readonly repeated: number } | undefined;
  /** Why Proxmox refuses to migrate guests to the node: it needs exactly one address in the migration network. */
  readonly unfitForGuests: readonly string[];
  /** The node's own networks, such as 192.168.1.0/24. */
  readonly lans: readonly string[];
  /** All addresses on its devices. */
  readonly addresses?: readonly string[];
  /** It is set if NAME.lan in its /etc/hosts is out of date. */
  readonly lanName?: LanNameChange | undefined;
  readonly served?: readonly ServedName[];
  readonly cabling?: Cabling | undefined;
  readonly routing?: Routing | undefined;
  /** The LAN of the node's router, and the text of its LAN fallback file. */
  readonly lanFallback?: { readonly lan: HomeLan | undefined; readonly noted: string } | undefined;
  /** The direction of an unfinished move between the LAN and the tailnet. */
  readonly movingTo?: ReturnType<typeof movingTo>;
  /** The QDevice that tailmox has set aside. */
  readonly qdeviceRecord?: QdeviceRecord | undefined;
  /** The node of each guest, by VMID. */
  readonly owners?: ReadonlyMap<string, string> | undefined;
  readonly guestProcesses?: readonly GuestProcess[] | undefined;
  readonly unfinishedMigrations?: readonly UnfinishedMigration[];
  readonly unreadableFiles?: readonly UnreadableFile[];
  /** Whether this node reaches the TCP ports of the others, by node ID. Only a thorough inspection tries them. */
  readonly ports: ReadonlyMap<number, ReadonlyMap<number, PortAnswer>>;
  /** Whether the node's root key is among the cluster's authorized keys. */
  readonly isLetIn: boolean | undefined;
  /** The number of days for which the node's Proxmox certificate is still valid. */
  readonly certificateDays: number | undefined;
  /** The guests that would have to be shut down if the node had been removed. */
  readonly ifRemoved?: RemovedNode;
  readonly condition?: HostCondition;
  readonly futureJobs?: readonly FutureJob[] | undefined;
  readonly failedCopies: readonly FailedCopy[] | undefined;
  readonly lateCopies: readonly LateCopy[] | undefined;
  /** The space of the storages in which the node has a replicated guest or a replica. */
  readonly replicatedPools?: readonly PoolSpace[];
  /** It is undefined on a node that takes no part in the replication of LVM-thin. */
  readonly poolWatch?: PoolWatch | undefined;
  readonly savedSpace?: SavedSpace | undefined;
  /** What grows in the pools that the node has measured recently, by their names. */
  readonly trends?: Readonly<Record<"datasets" | "thinPools", ReadonlyMap<string, Trend>>> | undefined;
  readonly spaceSamples?: Readonly<Record<"datasets" | "thinPools", SpaceSamples | undefined>>;
  /** The node uses ZFS, but cannot list its pools. */
  readonly poolsUnknown?: true | undefined;
  /** The state of each ZFS pool that is not online. */
  readonly unhealthyPools?: ReadonlyMap<string, string>;
  readonly initialSyncs?: readonly SyncProgress[];
  /** The transfers of tailmox that the node is sending. */
  readonly tickets?: readonly Ticket[];
  readonly zfsRuns?: readonly ZfsRun[];
  /** The replication jobs of the cluster, and how the runs on this node went. A node that is silent has none. */
  readonly replication?: { readonly jobs: readonly ReplicationJob[]; readonly states: readonly JobState[] };
  readonly untriedJobs?: readonly UntriedJob[];
  readonly failovers?: FailoverFile | undefined;
  readonly scheduledTests?: ScheduledTests | undefined;
  readonly conflicts?: readonly Conflict[] | undefined;
  /** What the node could not apply of the settings, and the time by its clock. */
  readonly applied?: (Applied & { readonly nowMs: number }) | undefined;
  readonly protection?: Protection | undefined;
  /** Whether the service of `tailmox failover` is running on the node. */
  readonly hasFailoverService?: boolean | undefined;
  readonly network?: {
    /** It is undefined if the file is damaged or could not be read. */
    readonly table: NetworkTable | "missing" | undefined;
    /** The status of the network service, if it has a usable one, and the node's time when it was read. */
    readonly service: { readonly status: NetworkStatus | undefined; readonly nowMs: number } | undefined;
  };
  readonly usesHa: boolean;
  /** Whether tailmox has disarmed HA and not yet armed it again. */
  readonly hasHaNote: boolean;
  /** The HA resources that are assigned to a removed node, which blocks HA for all guests. */
  readonly haStuck?: readonly string[];
  /** The node's uplink, and the traffic shaping of `tailmox bandwidth`. */
  readonly uplink: {
    /** The text of the file with the uplink speeds of all nodes. */
    readonly known: string | undefined;
    /** This is undefined if `tc` did not answer. */
    readonly shaping: Shaping | undefined;
    readonly shaper: string | undefined;
    readonly router: string | null;
  };
  /** The record of an unfinished `tailmox upgrade`. */
  readonly upgrade?: UpgradeCheckpoint | undefined;
  readonly bootNeeds?: ProbedNeeds;
  /** The addresses of the nodes that are marked with `tailmox away`. */
  readonly awayAddresses: readonly string[];
  /** The Proxmox firewall settings of the cluster and of this node. */
  readonly firewall: { readonly cluster: FirewallFile; readonly host: FirewallFile };
  /** Whether the firewall's rules admit the node's LAN. */
  readonly lanAccess?: LanAccess | undefined;
}

export interface PingResults {
  readonly sent: number;
  readonly rttMs: readonly number[];
  /** How many pings of 1280 bytes with "don't fragment" were answered, or undefined if none were sent. */
  readonly big: number | undefined;
}

export interface PingCount {
  readonly sent: number;
  readonly lost: number;
}

/** "silent" means that the packets are dropped on the way. */
export type PortAnswer = "open" | "refused" | "silent";

/** Everything that the health checks evaluate. */
export interface InspectedCluster {
  readonly name: string;
  readonly members: readonly InspectedNode[];
  /** The hosts that share a tag with this node, are not in the cluster, and accept root's key. */
  readonly others?: readonly OtherHost[];
}

export interface OtherHost {
  readonly name: string;
  readonly address: string;
  /** The host's corosync.conf, or undefined if it is standalone. */
  readonly conf: string | undefined;
  readonly ifRemoved?: RemovedNode;
}

/** The records as this node sees them. A damaged file has none, and is a finding of its own. */
export function failoversOf(members: readonly InspectedNode[]): readonly FailoverRecord[] {
  return members.find(({ here }) => here)?.failovers?.records ?? [];
}

export function asRemoved({ name, ifRemoved }: Pick<InspectedNode, "name" | "ifRemoved">): RemovedNode {
  return ifRemoved ?? parseRemovedNode(name, undefined);
}

export function firewallOf({ firewall, prefs }: InspectedNode): Firewall {
  return { ...firewall, tailscaleFirst: prefs?.filtersPackets ?? true };
}
