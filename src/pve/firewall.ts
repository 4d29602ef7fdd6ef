import { trim, unix } from "../host/unix-text.ts";
import { covers, isTailnetAddress, overlaps, type Prefix, parsePrefix } from "../ip.ts";

export const CLUSTER_FIREWALL = "/etc/pve/firewall/cluster.fw";

export function hostFirewallPath(node: string): string {
  return `/etc/pve/nodes/${node}/host.fw`;
}

/** The settings of a firewall file that decide who may reach a node's own services (docs/dev/facts/proxmox.md#firewall). */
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
  /** The lines of each section without comments, by its name in lower case, such as "rules" or "group web". */
  readonly sections: ReadonlyMap<string, readonly string[]>;
  readonly text: string;
}

/** Parses cluster.fw or host.fw. A line that is not understood allows nothing. */
export function parseFirewall(text: string): FirewallFile {
  const sections = new Map<string, string[]>();
  let section: string[] = [];
  for (const raw of text.split("\n")) {
    const line = trim(raw.split("#", 1)[0] ?? "");
    if (line.startsWith("[") && line.endsWith("]")) {
      const name = trim(line.slice(1, -1)).toLowerCase().replace(unix(/\s+/), " ");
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
      .flatMap((rule) => unix(/^IN ACCEPT .*-dport (\d+)(?: |$)/).exec(rule)?.[1] ?? [])
      .map(Number),
    sections,
    text,
  };
}

const POLICIES = ["ACCEPT", "DROP", "REJECT"] as const;

function option(lines: readonly string[], name: string): string | undefined {
  const pattern = unix(new RegExp(`^${name}:\\s*(\\S+)$`, "i"));
  return lines.flatMap((line) => pattern.exec(line)?.[1] ?? []).at(-1);
}

/** Parses lines such as "lan 192.168.1.0/24". Names are compared in lower case. */
function readAliases(lines: readonly string[]): Map<string, readonly Prefix[]> {
  return new Map(
    lines.map((line) => {
      const [name = "", network = ""] = line.split(unix(/\s+/));
      return [name.toLowerCase(), asList(parsePrefix(network))];
    }),
  );
}

/** An entry is an address, a network, or an alias such as "lan" or "dc/lan". A leading "!" excludes it. */
function readEntry(
  line: string,
  aliases: ReadonlyMap<string, readonly Prefix[]>,
): { excepts: boolean; prefix: readonly Prefix[] } {
  const [, mark = "", value = ""] = unix(/^(!?)\s*(\S+)/).exec(line) ?? [];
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
export interface Firewall {
  readonly cluster: FirewallFile;
  readonly host: FirewallFile;
  /** Whether Tailscale's rules come first and accept everything on its interface (--netfilter-mode=on). */
  readonly tailscaleFirst: boolean;
}

/**
 * Returns the sessions that the firewall would block. Proxmox automatically allows the network of the node's address,
 * but a tailnet address has no such network, so only the rules and the set `management` count (docs/dev/facts/proxmox.md#firewall).
 */
export function lockedOut(firewall: Firewall, sessions: readonly AdminSession[]): AdminSession[] {
  if (!dropsByDefault(firewall)) return [];
  const tunnelIsOpen = !filtersTailnet(firewall);
  return sessions.filter(({ from }) => {
    if (!parsePrefix(from)) return false;
    if (tunnelIsOpen && isTailnetAddress(from.split("/")[0] ?? "")) return false;
    return !admits(firewall, from);
  });
}

/** Whether a packet from the tailnet is dropped unless one of Proxmox's rules accepts it. */
export function filtersTailnet(firewall: Firewall): boolean {
  return dropsByDefault(firewall) && (!firewall.tailscaleFirst || firewall.host.nftables);
}

function dropsByDefault({ cluster, host }: Firewall): boolean {
  return cluster.enabled === true && host.enabled !== false && cluster.policyIn !== "ACCEPT";
}

/** Whether an enabled firewall would let all of an address or network reach both SSH and the web interface. */
export function admits({ cluster, host }: Pick<Firewall, "cluster" | "host">, from: string): boolean {
  const wanted = parsePrefix(from);
  if (!wanted) return false;
  const rules = rulesOf({ cluster, host });
  const device = isTailnetAddress(wanted.address) ? TUNNEL : undefined;
  const accepts = (port: number) =>
    rules.some((rule) => acceptsAll(rule, wanted, device) && rule.matchesPort(port) === true);
  return (
    includes({ listed: cluster.management, excepted: cluster.excepted }, wanted) || LOGIN_PORTS.every(accepts)
  );
}

export type Protocol = "tcp" | "udp" | "icmp";

/** "forbidden" means that the owner may have shut out some of the sources on purpose. */
type Verdict = "accepted" | "forbidden" | "no rule";

/** Returns what an enabled firewall does with packets that arrive through the tunnel. "icmp" stands for a ping. */
export function tailnetVerdicts(
  firewall: Firewall,
): (from: string, protocol: Protocol, port: number) => Verdict {
  const { cluster, host } = firewall;
  const rules = rulesOf(firewall).filter(({ devices }) => devices.every((device) => device === TUNNEL));
  const managed = `22,3128,5900:5999,8006${host.nftables ? "" : ",60000:60050"}`;
  return (from, protocol, port) => {
    const wanted = parsePrefix(from);
    if (!wanted) return "no rule";
    const touches = (others: readonly Prefix[]) => others.some((other) => overlaps(other, wanted));
    const isManaged = protocol === "tcp" && isAmongPorts(port, managed);
    const isInSet = isManaged && includes({ listed: cluster.management, excepted: cluster.excepted }, wanted);
    // nftables has its built-in rules before the owner's, and iptables after them.
    if (host.nftables && (isInSet || (protocol === "udp" && isAmongPorts(port, "5405:5412"))))
      return "accepted";
    const first = rules.find((rule) =>
      rule.accepts
        ? rule.matchesPort(port, protocol) === true && acceptsAll(rule, wanted, TUNNEL)
        : rule.matchesPort(port, protocol) !== false && (!rule.sources || touches(rule.sources.listed)),
    );
    if (first) return first.accepts ? "accepted" : "forbidden";
    if (isInSet) return "accepted";
    return isManaged && touches(cluster.excepted) ? "forbidden" : "no rule";
  };
}

const TUNNEL = "tailscale0";

function rulesOf({ cluster, host }: Pick<Firewall, "cluster" | "host">): Rule[] {
  return [host, cluster].flatMap((file) => inboundRules(file.sections.get("rules"), cluster));
}

/** `device` is the interface on which the packets arrive, if that is known. */
function acceptsAll(
  { accepts, isConditional, devices, sources }: Rule,
  from: Prefix,
  device?: string,
): boolean {
  const applies = !isConditional && devices.every((one) => one === device);
  return accepts && applies && sources !== undefined && includes(sources, from);
}

/** Whether the datacenter's settings may keep a part of this network away from SSH or the web interface on purpose. */
export function restricts(cluster: FirewallFile, network: string): boolean {
  const wanted = parsePrefix(network);
  const touches = (others: readonly Prefix[]) => !wanted || others.some((other) => overlaps(other, wanted));
  const blocks = ({ accepts, matchesPort, sources }: Rule) =>
    !accepts &&
    MANAGEMENT_PORTS.some((port) => matchesPort(port) !== false) &&
    (sources === undefined || touches(sources.listed));
  return (
    replacesLocalNetwork(cluster) ||
    touches(cluster.excepted) ||
    inboundRules(cluster.sections.get("rules"), cluster).some(blocks)
  );
}

/** With this alias, Proxmox admits the given network instead of that of the node's address. */
export function replacesLocalNetwork({ sections }: FirewallFile): boolean {
  return readAliases(sections.get("aliases") ?? []).has("local_network");
}

const LOGIN_PORTS = [22, 8006];
const MANAGEMENT_PORTS = [...LOGIN_PORTS, 3128, 5900];

interface Addresses {
  readonly listed: readonly Prefix[];
  readonly excepted: readonly Prefix[];
}

function includes({ listed, excepted }: Addresses, wanted: Prefix): boolean {
  return listed.some((one) => covers(one, wanted)) && !excepted.some((one) => overlaps(one, wanted));
}

/** An enabled rule for incoming traffic. What tailmox does not understand is undefined. */
interface Rule {
  readonly accepts: boolean;
  /** The interfaces that the rule and its group name. */
  readonly devices: readonly string[];
  /** It also depends on a destination or a source port. */
  readonly isConditional: boolean;
  readonly sources: Addresses | undefined;
  /** The default is TCP. */
  readonly matchesPort: (port: number, protocol?: Protocol) => boolean | undefined;
}

function inboundRules(lines: readonly string[] = [], cluster: FirewallFile, inGroup = false): Rule[] {
  return lines.flatMap((line): Rule[] => {
    const [type = "", action = ""] = line.split(unix(/\s+/));
    const value = (flag: string) => unix(new RegExp(`\\s--?(?:${flag}) (\\S+)`)).exec(line)?.[1];
    const isConditional = value("dest|sport") !== undefined;
    const devices = [value("i|iface") ?? []].flat();
    if (type.toUpperCase() === "GROUP" && !inGroup) {
      const rules = inboundRules(cluster.sections.get(`group ${action.toLowerCase()}`), cluster, true);
      return rules.map((rule) => ({ ...rule, devices: [...devices, ...rule.devices] }));
    }
    const [, macro, verdict] = unix(/^(?:(\S+)\()?(ACCEPT|DROP|REJECT)\)?$/).exec(action) ?? [];
    if (type.toUpperCase() !== "IN" || verdict === undefined) return [];
    const named = value("p|proto") ?? (macro && (macro.toLowerCase() === "ping" ? "icmp" : "tcp"));
    const isPing = ["echo-request", "8", "any"].includes(value("icmp-type|dport") ?? "any");
    const ports = macro === undefined ? (value("dport") ?? "0:65535") : (MACROS[macro.toLowerCase()] ?? "0");
    const matchesPort = (port: number, protocol: Protocol = "tcp") =>
      [undefined, protocol, NUMBERS[protocol]].includes(named) &&
      (protocol === "icmp" ? isPing : isAmongPorts(port, ports));
    return [
      {
        accepts: verdict === "ACCEPT",
        devices,
        isConditional,
        sources: sourcesOf(value("source"), cluster),
        matchesPort,
      },
    ];
  });
}

const NUMBERS = { icmp: "1", tcp: "6", udp: "17" };

/** The macros of Proxmox that concern a TCP port of the cluster. */
const MACROS: Readonly<Record<string, string>> = {
  ssh: "22",
  https: "443",
  web: "80,443",
  vnc: "5900:5999",
  pmg: "8006",
  squid: "3128",
  spiceproxy: "3128",
};

/** Returns undefined if the list has the name of a service, which may stand for that port. */
function isAmongPorts(port: number, list: string): boolean | undefined {
  const ranges = list.split(",").map((item) => item.replace(/^ssh$/, "22").split(":").map(Number));
  if (ranges.some(([first = 0, last = first]) => first <= port && port <= last)) return true;
  return ranges.flat().some(Number.isNaN) ? undefined : false;
}

/** A source is a list of networks, an alias, or an IP set such as "+dc/office". Without one, a rule matches everybody. */
function sourcesOf(source = "0.0.0.0/0,::/0", { sections }: FirewallFile): Addresses | undefined {
  const set = unix(/^\+(?:dc\/)?(.+)$/)
    .exec(source)?.[1]
    ?.toLowerCase();
  const lines = set === undefined ? source.split(",") : sections.get(`ipset ${set}`);
  const aliases = readAliases(sections.get("aliases") ?? []);
  const entries = lines?.map((line) => readEntry(line, aliases));
  if (!entries || entries.some(({ prefix }) => prefix.length === 0)) return undefined;
  return {
    listed: entries.flatMap(({ excepts, prefix }) => (excepts ? [] : prefix)),
    excepted: entries.flatMap(({ excepts, prefix }) => (excepts ? prefix : [])),
  };
}

/** Appends rules to those in a node's firewall file. */
export function withHostRules(text: string, rules: readonly string[]): string {
  if (rules.length === 0) return text;
  const lines = text.split("\n");
  const head = lines.findLastIndex((line) => unix(/^\s*\[RULES\]\s*$/i).test(line));
  if (head < 0) return `${text}${NEW_SECTION}${rules.join("\n")}\n`;
  const next = lines.findIndex((line, index) => index > head && unix(/^\s*\[/).test(line));
  const end = next < 0 ? lines.length : next;
  const last = lines.findLastIndex((line, index) => index < end && trim(line) !== "");
  return lines.toSpliced(last + 1, 0, ...rules).join("\n");
}

/** Reverts `withHostRules` byte for byte, including the section that it has created. */
export function withoutHostRules(text: string, isGone: (line: string) => boolean): string {
  const lines = text.split("\n");
  const kept = lines.filter((line) => !isGone(line)).join("\n");
  const section = `${NEW_SECTION}${lines.filter(isGone).join("\n")}\n`;
  return text.endsWith(section) && kept.endsWith(NEW_SECTION) ? kept.slice(0, -NEW_SECTION.length) : kept;
}

const NEW_SECTION = "\n[RULES]\n\n";
