import { covers, inTailnetRange, type Prefix, parsePrefix } from "../ip.ts";

/** What of a firewall file decides who may reach a node's own services. Source: docs/facts/proxmox.md#firewall. */
export interface FirewallFile {
  /** undefined: the file does not say. */
  readonly enabled: boolean | undefined;
  readonly policyIn: "ACCEPT" | "DROP" | "REJECT" | undefined;
  /** With this engine a drop is final, whatever Tailscale's rules accept. */
  readonly nftables: boolean;
  /** Addresses and networks of the IP set `management`, with those of the alias `local_network`. */
  readonly management: readonly Prefix[];
  /** What the set excludes with a leading "!". */
  readonly excepted: readonly Prefix[];
}

/** Reads cluster.fw or host.fw; a line that is not understood allows nothing. */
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
    // Proxmox adds it to the set by itself.
    management: [
      ...(aliases.get("local_network") ?? []),
      ...entries.flatMap(({ excepts, prefix }) => (excepts ? [] : prefix)),
    ],
    excepted: entries.flatMap(({ excepts, prefix }) => (excepts ? prefix : [])),
  };
}

const POLICIES = ["ACCEPT", "DROP", "REJECT"] as const;

function option(lines: readonly string[], name: string): string | undefined {
  const pattern = new RegExp(`^${name}:\\s*(\\S+)$`, "i");
  return lines.flatMap((line) => pattern.exec(line)?.[1] ?? []).at(-1);
}

/** Lines such as "lan 192.168.1.0/24"; names are compared in lower case. */
function readAliases(lines: readonly string[]): Map<string, readonly Prefix[]> {
  return new Map(
    lines.map((line) => {
      const [name = "", network = ""] = line.split(/\s+/);
      return [name.toLowerCase(), asList(parsePrefix(network))];
    }),
  );
}

/** An address, a network, or an alias: "lan", "dc/lan"; "!" before it excludes it. */
function readEntry(
  line: string,
  aliases: ReadonlyMap<string, readonly Prefix[]>,
): { excepts: boolean; prefix: readonly Prefix[] } {
  const [, mark = "", word = ""] = /^(!?)\s*(\S+)/.exec(line) ?? [];
  const alias = aliases.get(word.toLowerCase().replace(/^dc\//, ""));
  return { excepts: mark === "!", prefix: alias ?? asList(parsePrefix(word)) };
}

function asList(prefix: Prefix | undefined): readonly Prefix[] {
  return prefix ? [prefix] : [];
}

/** Somebody who reaches this host now, and must still reach it when its node name is its tailnet address. */
export interface AdminSession {
  /** Such as "this host's LAN". */
  readonly who: string;
  /** An address or a network. */
  readonly from: string;
}

/** What will be in force: the cluster's file, and that of this host's own node in it. */
interface Firewall {
  readonly cluster: FirewallFile;
  readonly host: FirewallFile;
  /** Tailscale's rules come first and let everything in from its interface (--netfilter-mode=on). */
  readonly tailscaleFirst: boolean;
}

/**
 * Those whom it would lock out. Proxmox lets in the network of the node's address by itself, and with an address of the
 * tailnet there is none: then only the set `management` counts. Source: docs/facts/proxmox.md#firewall.
 */
export function lockedOut(
  { cluster, host, tailscaleFirst }: Firewall,
  sessions: readonly AdminSession[],
): AdminSession[] {
  const drops = (cluster.policyIn ?? "DROP") !== "ACCEPT";
  if (cluster.enabled !== true || host.enabled === false || !drops) return [];
  // The engine on nftables has tables of its own, where a drop is final whatever Tailscale accepts.
  const tunnelIsOpen = tailscaleFirst && !host.nftables;
  return sessions.filter(({ from }) => {
    const wanted = parsePrefix(from);
    if (!wanted) return false;
    if (tunnelIsOpen && inTailnetRange(from.split("/")[0] ?? "")) return false;
    return !letsIn(cluster, wanted);
  });
}

function letsIn({ management, excepted }: FirewallFile, wanted: Prefix): boolean {
  const overlaps = (other: Prefix) => covers(other, wanted) || covers(wanted, other);
  return management.some((network) => covers(network, wanted)) && !excepted.some(overlaps);
}
