/**
 * Reads a host's view of the tailnet from the `tailscale` command, which the files beside this one use to log in and to
 * change settings. ../api/ talks to the APIs of Tailscale and Headscale, and ../policy/ reads, evaluates and edits
 * policy files. docs/dev/facts/tailscale.md has the behaviour on which they rely.
 */

import { isIPv4, isIPv6 } from "node:net";
import { z } from "zod";
import { UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import { line, parseJson } from "../../host/json.ts";
import { isMissing } from "../../host/run.ts";

export const DEFAULT_TAG = "tag:tailmox";

/** How packets travel to a peer. It is unknown if there has been no recent traffic (docs/dev/facts/tailscale.md#status). */
export type Path =
  | { readonly kind: "direct" | "peer relay"; readonly via: string }
  | { readonly kind: "DERP"; readonly region: string }
  | { readonly kind: "unknown" };

export interface TailnetNode {
  /** The stable ID that the control server has assigned. */
  readonly id: string;
  /** The first label of the DNS name, which is unique, unlike the hostname. Without a DNS name, it is the address. */
  readonly name: string;
  /** It has no trailing dot, and is empty if the device has no DNS name. */
  readonly dnsName: string;
  /** The hostname that the device reports. */
  readonly hostName?: string;
  /** The IPv4 address. */
  readonly address: string | undefined;
  /** Users may name the device by this address, but tailmox never connects to it. */
  readonly ipv6?: string;
  readonly tags: readonly string[];
  /** The subnets that it routes, such as 192.168.1.0/24. */
  readonly routes: readonly string[];
  /** This is the control server's view, and does not prove that the device is reachable. */
  readonly online: boolean;
  /** When the control server last saw an offline peer, in RFC 3339 format. */
  readonly lastSeen?: string;
  readonly path: Path;
  /** A time in RFC 3339 format. It is undefined if the node key never expires. */
  readonly keyExpiry: string | undefined;
}

export interface TailnetStatus {
  readonly version: string;
  /** Whether Tailscale has a network interface, without which corosync cannot work. */
  readonly tun: boolean;
  readonly state: string;
  readonly authUrl: string;
  readonly self: TailnetNode;
  /** Where peers may reach this host, as ADDRESS:PORT. Behind NAT, one of them has the address of the router. */
  readonly endpoints?: readonly string[];
  /**
   * The names for which this host can get a certificate. There are none if the tailnet has HTTPS disabled
   * (docs/dev/facts/tailscale.md#status).
   */
  readonly certifiable: readonly string[];
  /** What the control server grants this host, by name. */
  readonly capabilities: Readonly<Record<string, unknown>>;
  readonly peers: readonly TailnetNode[];
  readonly health: readonly string[];
  /**
   * The update that the control server offers. It is absent if there is none, and with Headscale, which does not say.
   */
  readonly newer?: NewerVersion;
}

export interface NewerVersion {
  readonly version: string;
  /** An important security update is missing. */
  readonly urgent: boolean;
}

/**
 * Parses `tailscale status --json`, and returns undefined for any other text. Source: docs/dev/facts/tailscale.md#status.
 */
export function parseStatus(text: string): TailnetStatus | undefined {
  const parsed = statusJson.safeParse(parseJson(text));
  if (!parsed.success) return undefined;
  const { data } = parsed;
  return {
    version: data.Version,
    tun: data.TUN,
    state: data.BackendState,
    authUrl: data.AuthURL,
    self: node(data.Self),
    ...(data.Self.Addrs && { endpoints: data.Self.Addrs }),
    certifiable:
      "https" in (data.Self.CapMap ?? {}) ? (data.CertDomains ?? []).filter((name) => name !== "") : [],
    capabilities: data.Self.CapMap ?? {},
    peers: Object.values(data.Peer ?? {}).map(node),
    health: data.Health ?? [],
    ...newer(data.ClientVersion),
  };
}

/** Returns the devices with exactly this tag. For example, "tag:tailmox-old" does not match "tag:tailmox". */
export function withTag(nodes: readonly TailnetNode[], tag: string): TailnetNode[] {
  return nodes.filter((candidate) => candidate.tags.includes(tag));
}

/** Returns the offline devices that have the hostname and a tag of `current`, as a reinstallation leaves them behind. */
export function formerDevices({ peers }: Pick<TailnetStatus, "peers">, current: TailnetNode): TailnetNode[] {
  return peers.filter(
    ({ address, online, hostName, tags }) =>
      !online &&
      address !== current.address &&
      hostName !== undefined &&
      hostName.toLowerCase() === current.hostName?.toLowerCase() &&
      tags.some((tag) => current.tags.includes(tag)),
  );
}

/** The command that deletes a device. It takes the ID, because the name also matches the device's successor. */
export function pruneCommand({ id, tags }: TailnetNode): string {
  const [tag = DEFAULT_TAG] = tags.includes(DEFAULT_TAG) ? [] : tags;
  return `tailmox tailnet devices prune ${id}${tag === DEFAULT_TAG ? "" : ` --tag ${tag}`}`;
}

/**
 * A valid DNS name without its trailing dot. Anything else becomes "", because the name goes into /etc/hosts, units and
 * arguments, and the control server that chose it is not this host's administrator.
 */
const dnsName = z
  .string()
  .transform((name) =>
    /^\w[\w-]{0,62}(?:\.\w[\w-]{0,62}){0,20}\.?$/.test(name) ? name.replace(/\.$/, "") : "",
  );

/** A URL for the user to open. Anything but HTTP or HTTPS becomes "". */
const loginUrl = z.string().transform((url) => (/^https?:\/\/[!-~]{1,1000}$/.test(url) ? url : ""));

const peerStatus = z.object({
  ID: line.default(""),
  DNSName: dnsName.default(""),
  HostName: line.default(""),
  TailscaleIPs: z.array(z.string()).nullish(),
  Tags: z.array(z.string()).nullish(),
  PrimaryRoutes: z.array(z.string()).nullish(),
  Online: z.boolean().default(false),
  Active: z.boolean().default(false),
  CurAddr: line.default(""),
  PeerRelay: line.default(""),
  Relay: line.default(""),
  KeyExpiry: line.nullish(),
  LastSeen: line.nullish(),
});

const statusJson = z.object({
  Version: line,
  TUN: z.boolean().default(false),
  BackendState: line,
  AuthURL: loginUrl.default(""),
  Self: peerStatus.extend({
    Addrs: z.array(z.string()).nullish(),
    CapMap: z.record(z.string(), z.unknown()).nullish(),
  }),
  CertDomains: z.array(dnsName).nullish(),
  Peer: z.record(z.string(), peerStatus).nullish(),
  Health: z.array(line).nullish(),
  // tailcfg.ClientVersion omits fields that are false or empty.
  ClientVersion: z
    .object({
      RunningLatest: z.boolean().default(false),
      LatestVersion: line.default(""),
      UrgentSecurityUpdate: z.boolean().default(false),
    })
    .nullish()
    .catch(undefined),
});

function newer(client: z.infer<typeof statusJson>["ClientVersion"]): Pick<TailnetStatus, "newer"> {
  if (!client || client.RunningLatest || client.LatestVersion === "") return {};
  return { newer: { version: client.LatestVersion, urgent: client.UrgentSecurityUpdate } };
}

function node(raw: z.infer<typeof peerStatus>): TailnetNode {
  const address = raw.TailscaleIPs?.find(isIPv4);
  const ipv6 = raw.TailscaleIPs?.find(isIPv6);
  return {
    id: raw.ID,
    name: raw.DNSName.split(".")[0] || (address ?? ""),
    dnsName: raw.DNSName,
    ...(raw.HostName !== "" && { hostName: raw.HostName }),
    address,
    ...(ipv6 && { ipv6 }),
    tags: raw.Tags ?? [],
    routes: raw.PrimaryRoutes ?? [],
    online: raw.Online,
    path: path(raw),
    keyExpiry: raw.KeyExpiry ?? undefined,
    // Go's zero time means "never".
    ...(!raw.Online && raw.LastSeen && !raw.LastSeen.startsWith("0001") && { lastSeen: raw.LastSeen }),
  };
}

/** `Relay` always names the peer's home region, but traffic goes through it only if there is no other path. */
function path(raw: z.infer<typeof peerStatus>): Path {
  if (raw.CurAddr !== "") return { kind: "direct", via: raw.CurAddr };
  if (raw.PeerRelay !== "") return { kind: "peer relay", via: raw.PeerRelay };
  return raw.Active ? { kind: "DERP", region: raw.Relay } : { kind: "unknown" };
}

export function formatPath(path: Path): string {
  switch (path.kind) {
    case "DERP":
      return path.region === "" ? "DERP" : `DERP ${path.region}`;
    case "unknown":
      return "-";
    default:
      return path.kind;
  }
}

/** The state of Tailscale on a host. */
export type TailnetFacts =
  | { readonly kind: "not installed" }
  | { readonly kind: "daemon down"; readonly message: string }
  | { readonly kind: "answers"; readonly status: TailnetStatus; readonly prefs: Prefs };

/** The settings that matter to a cluster, named after the flags of `tailscale set`. */
export interface Prefs {
  readonly acceptRoutes: boolean;
  readonly acceptDns: boolean;
  readonly shieldsUp: boolean;
  readonly ssh: boolean;
  /** If this is undefined, the tailnet's default applies. */
  readonly autoUpdate: boolean | undefined;
  readonly loginServer: string;
  /** Tailscale's rules are active in this host's firewall (--netfilter-mode=on). */
  readonly filtersPackets: boolean;
  /** The Services that this host advertises, such as "svc:tailmox". */
  readonly advertisedServices: readonly string[];
  /** The subnets that this host advertises, approved or not. An exit node has 0.0.0.0/0 and ::/0 among them. */
  readonly advertisedRoutes: readonly string[];
  /** The exit node that this host uses. `device` is its ID or its address, unless Tailscale has yet to choose one. */
  readonly exitNode?: { readonly device: string; readonly allowsLan: boolean };
}

/** Reads Tailscale's state on a host. Throws E_TAILSCALE_DOWN for output that it does not understand. */
export async function readTailnet(reader: Reader): Promise<TailnetFacts> {
  const [status, prefs] = await Promise.all([
    reader.run(["tailscale", "status", "--json"], { timeoutMs: 15_000 }),
    reader.run(["tailscale", "debug", "prefs"], { timeoutMs: 15_000 }),
  ]);
  if (isMissing(status)) return { kind: "not installed" };
  // It also exits with 0 when logged out or stopped, so any other status means that tailscaled did not answer
  // (docs/dev/facts/tailscale.md#status).
  if (status.exitCode !== 0) return { kind: "daemon down", message: status.stderr.trim() };
  const parsed = parseStatus(status.stdout);
  const parsedPrefs = parsePrefs(prefs.stdout);
  if (parsed && parsedPrefs) return { kind: "answers", status: parsed, prefs: parsedPrefs };
  throw new UserError("E_TAILSCALE_DOWN", "tailmox cannot parse the output of tailscale", {
    likely: "this version of Tailscale is much newer or older than tailmox expects",
    fix: "check tailscale version and tailscale status --json",
  });
}

/** Parses `tailscale debug prefs`, and returns undefined for any other text. */
export function parsePrefs(text: string): Prefs | undefined {
  const parsed = prefsJson.safeParse(parseJson(text));
  if (!parsed.success) return undefined;
  const { data } = parsed;
  const device = data.ExitNodeID || data.ExitNodeIP || data.AutoExitNode;
  return {
    ...(device !== "" && { exitNode: { device, allowsLan: data.ExitNodeAllowLANAccess } }),
    acceptRoutes: data.RouteAll,
    acceptDns: data.CorpDNS,
    shieldsUp: data.ShieldsUp,
    ssh: data.RunSSH,
    autoUpdate: data.AutoUpdate?.Apply ?? undefined,
    loginServer: data.ControlURL,
    filtersPackets: data.NetfilterMode === NETFILTER_ON,
    advertisedServices: data.AdvertiseServices ?? [],
    advertisedRoutes: data.AdvertiseRoutes ?? [],
  };
}

/**
 * Mode 0 is off, and mode 1 installs the rules without using them (docs/dev/facts/tailscale.md#status;
 * preftype.NetfilterMode).
 */
const NETFILTER_ON = 2;

const prefsJson = z.object({
  RouteAll: z.boolean().default(false),
  CorpDNS: z.boolean().default(false),
  ShieldsUp: z.boolean().default(false),
  RunSSH: z.boolean().default(false),
  AutoUpdate: z.object({ Apply: z.boolean().nullish() }).nullish(),
  ControlURL: z.string().default(""),
  NetfilterMode: z.number().default(NETFILTER_ON),
  AdvertiseServices: z.array(z.string()).nullish(),
  AdvertiseRoutes: z.array(z.string()).nullish(),
  ExitNodeID: line.default(""),
  ExitNodeIP: line.default(""),
  AutoExitNode: line.default(""),
  ExitNodeAllowLANAccess: z.boolean().default(false),
});

/** A setting that harms a cluster, named after its flag in `tailscale set`. */
export interface HurtfulSetting {
  readonly name: "accept-routes" | "accept-dns" | "shields-up" | "auto-update" | "ssh" | "exit-node";
  readonly why: string;
}

/**
 * Returns the harmful settings that are on. An existing login keeps them unless the user agrees to a change. Source:
 * docs/dev/facts/tailscale.md#settings-that-hurt.
 */
export function hurtfulSettings(prefs: Prefs): HurtfulSetting[] {
  const settings = [
    [prefs.acceptRoutes, "accept-routes", "another device's subnet route can override this host's LAN route"],
    [prefs.acceptDns, "accept-dns", "this host cannot resolve names while tailscaled is down"],
    [prefs.shieldsUp, "shields-up", "no peer can reach this host"],
    [prefs.autoUpdate, "auto-update", "all nodes may restart tailscaled at the same time"],
    [prefs.ssh, "ssh", "Tailscale SSH takes over port 22, where Proxmox needs this host's own sshd"],
    [
      prefs.exitNode !== undefined,
      "exit-node",
      `${prefs.exitNode?.allowsLan ? "" : "this host's own LAN cannot reach it, and "}no alert leaves this host while its exit node is down`,
    ],
  ] as const;
  return settings.flatMap(([isOn, name, why]) => (isOn ? [{ name, why }] : []));
}

/** The status of a host on which Tailscale is running with an IPv4 address, and otherwise undefined. */
export async function readConnection(reader: Reader) {
  const facts = await readTailnet(reader);
  if (facts.kind !== "answers" || facts.status.state !== "Running") return undefined;
  const { address } = facts.status.self;
  return address === undefined ? undefined : { status: facts.status, address };
}
