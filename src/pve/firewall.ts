import { covers, inTailnetRange, type Prefix, parsePrefix } from "../ip.ts";

/** The settings of a firewall file that decide who may reach a node's own services (docs/facts/proxmox.md#firewall). */
export interface FirewallFile {
  /** This is undefined if the file does not set it. */
  readonly enabled: boolean | undefined;
  readonly policyIn: "ACCEPT" | "DROP" | "REJECT" | undefined;
  /** With the nftables engine a drop is final, even if Tailscale's rules accept the packet. */
  readonly nftables: boolean;
  /** The addresses and networks of the IP set `management` and of the alias `local_network`. */
  readonly management: readonly Prefix[];
  /** The entries that the set excludes with a leading "!". */
  readonly excepted: readonly Prefix[];
  /** The single ports that an enabled rule accepts. Its other conditions are not evaluated. */
  readonly acceptedPorts: readonly number[];
}

/** Parses cluster.fw or host.fw. A line that is not understood allows nothing. */
export function parseFirewall(text: string): FirewallFile {
  const sections = new Map<string, string[]>();
  let section: string[] = [];
  for (const raw of text.split("\n")) {
    const line = (raw.split("#", 1)[0] ?? "").trim();
    if (line.startsWith("[") && line.endsWith("]")) {
      const name = line.slice(1, -1).trim().toLowerCase().replace(/\s+/, " ");
      section = sections.get(name) ?? [];
      sections.set(name, section);
    } else if (line !== "") section.push(line);
  }
  const options = sections.get("options") ?? [];
  const aliases = readAliases(sections.get("aliases") ?? []);
  const entries = (sections.get("ipset management") ?? []).map((entry) => readEntry(entry, aliases));
  const enable = option(options, "enable");
  return {
    enabled: enable === undefined ? undefined : enable !== "0",
    policyIn: POLICIES.find((policy) => policy === option(options, "policy_in")?.toUpperCase()),
    nftables: option(options, "nftables") === "1",
    // Proxmox adds this alias to the set automatically.
    management: [
      ...(aliases.get("local_network") ?? []),
      ...entries.flatMap(({ excepts, prefix }) => (excepts ? [] : prefix)),
    ],
    excepted: entries.flatMap(({ excepts, prefix }) => (excepts ? prefix : [])),
    acceptedPorts: (sections.get("rules") ?? [])
      .flatMap((rule) => /^IN ACCEPT .*-dport (\d+)(?: |$)/.exec(rule)?.[1] ?? [])
      .map(Number),
  };
}

const POLICIES = ["ACCEPT", "DROP", "REJECT"] as const;

function option(lines: readonly string[], name: string): string | undefined {
  const pattern = new RegExp(`^${name}:\\s*(\\S+)$`, "i");
  return lines.flatMap((line) => pattern.exec(line)?.[1] ?? []).at(-1);
}

/** Parses lines such as "lan 192.168.1.0/24". Names are compared in lower case. */
function readAliases(lines: readonly string[]): Map<string, readonly Prefix[]> {
  return new Map(
    lines.map((line) => {
      const [name = "", network = ""] = line.split(/\s+/);
      return [name.toLowerCase(), asList(parsePrefix(network))];
    }),
  );
}

/** An entry is an address, a network, or an alias such as "lan" or "dc/lan". A leading "!" excludes it. */
function readEntry(
  line: string,
  aliases: ReadonlyMap<string, readonly Prefix[]>,
): { excepts: boolean; prefix: readonly Prefix[] } {
  const [, mark = "", value = ""] = /^(!?)\s*(\S+)/.exec(line) ?? [];
  const alias = aliases.get(value.toLowerCase().replace(/^dc\//, ""));
  return { excepts: mark === "!", prefix: alias ?? asList(parsePrefix(value)) };
}

function asList(prefix: Prefix | undefined): readonly Prefix[] {
  return prefix ? [prefix] : [];
}

/** A client that reaches this host now, and must still reach it once its node name resolves to its tailnet address. */
export interface AdminSession {
  /** A description such as "this host's LAN". */
  readonly who: string;
  /** An address or a network. */
  readonly from: string;
}

/** The settings that will be in force: the cluster's file, and the file of this host's node. */
interface Firewall {
  readonly cluster: FirewallFile;
  readonly host: FirewallFile;
  /** Whether Tailscale's rules come first and accept everything on its interface (--netfilter-mode=on). */
  readonly tailscaleFirst: boolean;
}

/**
 * Returns the sessions that the firewall would block. Proxmox automatically allows the network of the node's address,
 * but a tailnet address has no such network, so only the set `management` counts (docs/facts/proxmox.md#firewall).
 */
export function lockedOut(firewall: Firewall, sessions: readonly AdminSession[]): AdminSession[] {
  const { cluster } = firewall;
  if (!dropsByDefault(firewall)) return [];
  const tunnelIsOpen = !filtersTailnet(firewall);
  return sessions.filter(({ from }) => {
    const wanted = parsePrefix(from);
    if (!wanted) return false;
    if (tunnelIsOpen && inTailnetRange(from.split("/")[0] ?? "")) return false;
    return !letsIn(cluster, wanted);
  });
}

/** Whether a packet from the tailnet is dropped unless one of Proxmox's rules accepts it. */
export function filtersTailnet(firewall: Firewall): boolean {
  return dropsByDefault(firewall) && (!firewall.tailscaleFirst || firewall.host.nftables);
}

function dropsByDefault({ cluster, host }: Firewall): boolean {
  return cluster.enabled === true && host.enabled !== false && cluster.policyIn !== "ACCEPT";
}

function letsIn({ management, excepted }: FirewallFile, wanted: Prefix): boolean {
  const overlaps = (other: Prefix) => covers(other, wanted) || covers(wanted, other);
  return management.some((network) => covers(network, wanted)) && !excepted.some(overlaps);
}
