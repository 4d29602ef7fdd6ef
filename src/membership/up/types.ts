import type { NeededGuest } from "../../cluster/guests/boot-needs.ts";
import type { HostsEntry } from "../../cluster/hosts-file.ts";
import type { Peer } from "../../cluster/peers.ts";
import type { ClockSync } from "../../host/clock-skew.ts";
import type { Host, Reader } from "../../host/host.ts";
import type { Loss } from "../../host/plan.ts";
import type { Step } from "../../host/step.ts";
import type { Consent, Ui } from "../../host/ui.ts";
import type { Beacon, Contact, HostProbe, Mesh, Passwords, Reach, startBeacon } from "../../links/index.ts";
import type { LocalNode } from "../../pve/node.ts";
import type { Rename } from "../../pve/node-references.ts";
import type { ClusterStatus, Membership } from "../../pve/types.ts";
import type { StartMode } from "../../state/settings/keys.ts";
import type { ControlPlane } from "../../tailnet/api/server.ts";
import type { Prefs, TailnetStatus } from "../../tailnet/cli/tailnet.ts";
import type { Policy } from "../../tailnet/policy/read-policy.ts";

/** The options of `tailmox up`, from its arguments, its environment and the files that they name. */
export interface UpOptions extends Consent {
  /** The version of this tailmox, which peers compare with their own. */
  readonly version: string;
  readonly authKey: string | undefined;
  readonly loginServer: string | undefined;
  readonly tag: string;
  /** What `setup` has of the tailnet's administration. With it, an existing login gets its tag instead of a refusal. */
  readonly admin?: { plane(): ControlPlane | undefined; policy(): Promise<Policy | undefined> };
  readonly clusterName: string;
  readonly create: boolean;
  readonly join: string | undefined;
  /** The names or addresses of peers whose unknown state does not prevent creating a cluster. */
  readonly without: readonly string[];
  readonly passwords: Passwords;
  /** The default is the remembered mode, or else "serve" if the tailnet supports it. */
  readonly web: WebKind | undefined;
  /** `up HOST...` has passed --web none only to postpone the certificate, so that is not the owner's choice. */
  readonly webLater?: boolean;
  /** The Tailscale Service to advertise after the join, such as "svc:tailmox". */
  readonly service?: string | undefined;
  /** The name of this host's site. By default the site is detected. */
  readonly site?: string | undefined;
  /** By default the setting stays as it is, unless the user accepts the offer. */
  readonly startWithoutQuorum?: StartMode | undefined;
  /** Stops after logging in to Tailscale and fetching the certificate. */
  readonly staging: boolean;
  readonly acceptRisks: readonly Risk[];
  /** How long a person may take to open the login link or to approve this host. */
  readonly loginTimeoutMs: number;
  /** How long to wait for peers if none is visible at first. */
  readonly peerWaitMs: number;
  /** How long to wait for another host to create the cluster or to finish its join. */
  readonly waitMs: number;
  /** Gives this host's guests free VMIDs if the cluster already uses theirs. */
  readonly renumber: boolean;
  /** Allows shutting down running guests for that. They are started again. */
  readonly restartGuests?: boolean;
  /** The name that this host gets before it becomes a node. */
  readonly rename?: string | undefined;
  /** How long a join may take before it is rolled back. */
  readonly joinTimeoutMs: number;
}

export interface UpUi extends Ui {
  /** Answers other hosts while `up` runs, once this host is in the tailnet. */
  readonly beacon?: Beacon;
  /** Replaces the beacon, which opens UDP sockets. Only the simulator sets it. */
  readonly startBeacon?: typeof startBeacon;
  /** Plans corosync timeouts that suit these latencies. Returns undefined if the current ones do. */
  readonly fitTimers?: (member: Reader, mesh: Mesh) => Promise<Step | undefined>;
  /** The caller offers start-without-quorum after the join, so `up` asks only if a host may depend on a guest. */
  readonly offersStartLater?: boolean;
  /** Returns further lines for the plan of a join. `host` shows this host under its future name `node`. It must change nothing. */
  readonly beforeJoin?: (join: {
    host: Host;
    member: Host;
    node: string;
    cluster: ClusterStatus;
    renumberings: readonly { from: number; to: number }[];
  }) => Promise<Loss[]>;
}

/** What the phases of `up` share once this host is in the tailnet. */
export interface UpContext {
  readonly host: Host;
  readonly own: LocalFacts;
  readonly tailnet: LocalTailnet;
  readonly options: UpOptions;
  readonly ui: UpUi;
  /** It is set while `host` and `own` show this host under a name that it does not have yet. */
  readonly rename?: Rename;
}

/** Whether somebody reads the plan and answers. Only then may it rename or shut down something without a flag. */
export function isAttended({ options, ui }: Pick<UpContext, "options" | "ui">): boolean {
  return !options.yes && ui.ask !== undefined;
}

/** Returns this host's name and address, as the other nodes will know them. */
export function selfIn({ own, tailnet }: Pick<UpContext, "own" | "tailnet">): HostsEntry {
  return { name: own.node.name, address: tailnet.address, dnsName: tailnet.status.self.dnsName };
}

/** The state of this host before anything is changed. */
export interface LocalFacts {
  readonly node: LocalNode;
  readonly membership: Membership;
  readonly facts: HostFacts;
  /** Its guests that it needs to reach other nodes. */
  readonly needed?: readonly NeededGuest[];
  /** The setting start-without-quorum in its own /etc/pve. */
  readonly startMode?: StartMode | undefined;
}

/** Further facts that matter before this host joins a cluster. They are part of the output of --json. */
export interface HostFacts {
  /** The addresses to which the node's name resolves now, except for loopback addresses. */
  readonly resolvesTo: readonly string[];
  readonly guests: number | undefined;
  readonly storages: readonly string[];
  readonly haResources: readonly string[];
  readonly qdevice: boolean;
  readonly ceph: boolean;
  /** Whether the datacenter's firewall is enabled. */
  readonly firewall: boolean;
  readonly clock: ClockSync;
  /** The free space for configuration backups, if df reports it. */
  readonly freeBytes: number | undefined;
  /**
   * Describes the parts of this host's network that are in 100.64.0.0/10, which tailscaled's firewall would cut off.
   */
  readonly providersNat: readonly string[];
  /** Describes the gateways and DNS servers that are guests of this host. */
  readonly routerGuests: readonly string[];
}

export interface LocalTailnet {
  readonly status: TailnetStatus;
  readonly prefs: Prefs;
  readonly address: string;
}

/** Everything that is known about a peer, and the means to contact it again. */
export interface KnownPeer {
  readonly peer: Peer;
  readonly reach: Reach;
  readonly contact: Contact;
  /** Its measurement of the links to the other nodes of its cluster, if that has been started. */
  readonly peerLinks?: Promise<HostProbe | undefined>;
}

/** The risks that `up` takes only with --accept-risk NAME. */
export const RISKS = [
  "lose-ssh",
  "cgnat",
  "router-guest",
  "storage-name",
  "firewall-switch",
  "weaker-login",
  "udp-unproven",
  "forecast-red",
] as const;
export type Risk = (typeof RISKS)[number];

/** How the web interface is offered in addition to https://ADDRESS:8006. */
export type WebKind = "serve" | "cert" | "none";
