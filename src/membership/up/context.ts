import type { ClockSync } from "../../host/clock-skew.ts";
import type { Host, Reader } from "../../host/host.ts";
import type { Step } from "../../host/step.ts";
import type { Ui } from "../../host/ui.ts";
import type { Reach } from "../../links/check/probe.ts";
import type { Beacon } from "../../links/discovery/beacon.ts";
import type { Contact } from "../../links/discovery/contact.ts";
import type { Passwords } from "../../links/discovery/passwords.ts";
import type { Mesh } from "../../links/forecast/mesh.ts";
import type { HostProbe } from "../../links/latency/probe-host.ts";
import type { HostsEntry } from "../../pve/hosts-file.ts";
import type { LocalNode } from "../../pve/node.ts";
import type { Membership, Peer } from "../../pve/types.ts";
import type { Prefs, TailnetStatus } from "../../tailnet/cli/tailnet.ts";

/** What `tailmox up` was asked, after reading argv, environment and files. */
export interface UpOptions {
  /** The version of this tailmox; peers compare it with theirs. */
  readonly version: string;
  readonly authKey: string | undefined;
  readonly loginServer: string | undefined;
  readonly tag: string;
  readonly clusterName: string;
  readonly create: boolean;
  readonly join: string | undefined;
  /** Peers that a create may ignore although nothing is known of them: names or addresses. */
  readonly without: readonly string[];
  readonly passwords: Passwords;
  /** undefined: serve where the tailnet can, else none. */
  readonly web: WebKind | undefined;
  /** "svc:tailmox": offered after the join; undefined: none. */
  readonly service?: string | undefined;
  /** Ends when Tailscale is logged in and the certificate is fetched. */
  readonly staging: boolean;
  readonly acceptRisks: readonly Risk[];
  readonly yes: boolean;
  readonly dryRun: boolean;
  /** How long a person may take to open a login link, or to approve this host. */
  readonly loginTimeoutMs: number;
  /** How long to look for peers when none is visible at first. */
  readonly peerWaitMs: number;
  /** How long to wait for others: a founder that creates, hosts that join before this one. */
  readonly waitMs: number;
  /** Give this host's guests free numbers where the cluster uses theirs. */
  readonly renumber: boolean;
  /** How long a join may take before it is ended. */
  readonly joinTimeoutMs: number;
}

export interface UpUi extends Ui {
  /** Answers peers while `up` runs, once this host is in the tailnet. */
  readonly beacon?: Beacon;
  /** The step that gives the members timers for these distances; undefined where those that they have will do. */
  readonly fitTimers?: (member: Reader, mesh: Mesh) => Promise<Step | undefined>;
}

/** This host in its tailnet, and what was asked of it. */
export interface UpContext {
  readonly host: Host;
  readonly own: LocalFacts;
  readonly tailnet: LocalTailnet;
  readonly options: UpOptions;
  readonly ui: UpUi;
}

/** This host as the others will know it. */
export function selfIn({ own, tailnet }: Pick<UpContext, "own" | "tailnet">): HostsEntry {
  return { name: own.node.name, address: tailnet.address, dnsName: tailnet.status.self.dnsName };
}

/** What this host is, before anything is changed. */
export interface LocalFacts {
  readonly node: LocalNode;
  readonly place: Membership;
  readonly facts: HostFacts;
}

/** What else of this host matters before it is clustered; printed by --json. */
export interface HostFacts {
  /** What its node name resolves to now, without loopback addresses. */
  readonly resolvesTo: readonly string[];
  readonly guests: number | undefined;
  readonly storages: readonly string[];
  readonly haResources: readonly string[];
  readonly qdevice: boolean;
  readonly ceph: boolean;
  /** The datacenter's firewall is switched on. */
  readonly firewall: boolean;
  readonly clock: ClockSync;
  /** Where copies of /etc/pve go; undefined when df does not say. */
  readonly freeBytes: number | undefined;
  /** What of its own network lies in 100.64.0.0/10 and would be cut off by tailscaled's firewall, in words. */
  readonly providersNat: readonly string[];
  /** Gateways and name servers that are guests of this very host, in words. */
  readonly routerGuests: readonly string[];
}

/** This host in its tailnet. */
export interface LocalTailnet {
  readonly status: TailnetStatus;
  readonly prefs: Prefs;
  readonly address: string;
}

/** A peer with all that is known of it, and the way to ask it again. */
export interface KnownPeer {
  readonly peer: Peer;
  readonly reach: Reach;
  readonly contact: Contact;
  /** What it sees of the other members of its cluster, where it was asked already. */
  readonly around?: Promise<HostProbe | undefined>;
}

/** What `up` does only with --accept-risk NAME. */
export const RISKS = [
  "lose-ssh",
  "cgnat",
  "router-guest",
  "storage-name",
  "firewall-switch",
  "udp-unproven",
  "forecast-red",
] as const;
export type Risk = (typeof RISKS)[number];

/** How the web page is shown beside https://ADDRESS:8006. */
export type WebKind = "serve" | "cert" | "none";
