import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import type { Step } from "../../host/step.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import {
  CLUSTER_FIREWALL,
  type Firewall,
  filtersTailnet,
  hostFirewallPath,
  type Protocol,
  parseFirewall,
  tailnetVerdicts,
  withHostRules,
  withoutHostRules,
} from "../../pve/firewall.ts";
import { TUNNEL_PORT } from "../../tailnet/policy/needs.ts";
import { editRules } from "./lan-rule.ts";

// Tailscale's own rules normally accept all that arrives through the tunnel. With Proxmox's nftables firewall, or without
// those rules, a node needs rules in its host.fw (docs/dev/facts/proxmox.md#the-nftables-firewall). They name the interface
// instead of the nodes, so they also hold for a host that joins later, and the tailnet policy decides who may connect.

interface Opening {
  readonly what: string;
  readonly protocol: Protocol;
  readonly ports?: string;
  /** The ports that every cluster uses, if these are not all. The others are no reason to touch the owner's rules. */
  readonly usual?: readonly number[];
}

/** A test compares these with the needs of the tailnet policy. */
const OPENINGS: readonly Opening[] = [
  { what: "ping", protocol: "icmp" },
  { what: "management", protocol: "tcp", ports: "22,3128,5900:5999,8006", usual: [22, 8006] },
  {
    what: "monitor and migration",
    protocol: "tcp",
    ports: "443,8016:8017,60000:60050",
    usual: [8016, 60_050],
  },
  { what: "corosync", protocol: "udp", ports: "5405:5412" },
  // The guest network recognizes only a rule with this single port.
  { what: "guest network", protocol: "udp", ports: `${TUNNEL_PORT}`, usual: [] },
];

const MARK = "# tailmox: from the tailnet,";
const [ALL_IPV4, ALL_IPV6] = ["100.64.0.0/10", "fd7a:115c:a1e0::/48"];

/** Proxmox writes a rule back in exactly this form. */
function ruleOf({ what, protocol, ports }: Opening): string {
  const match = ports === undefined ? "-log nolog -icmp-type echo-request" : `-dport ${ports} -log nolog`;
  return `IN ACCEPT -i tailscale0 -p ${protocol} ${match} ${MARK} ${what}`;
}

/** What a node's firewall keeps from the other hosts. */
interface TailnetAccess {
  /** tailmox may add the rules for these. */
  readonly missing: readonly Opening[];
  /** tailmox's rule would override one of the owner's, or the owner has disabled or edited it. */
  readonly restricted: readonly Opening[];
}

/** `peers` are the tailnet addresses of the other hosts. While none is known, any address may be one. */
export function tailnetAccessOf(firewall: Firewall, peers: readonly string[]): TailnetAccess {
  const { cluster, host } = firewall;
  // One click enables the firewall on all nodes, so a node with nftables is prepared for it.
  if (!filtersTailnet({ ...firewall, cluster: { ...cluster, enabled: cluster.enabled || host.nftables } }))
    return OPEN;
  const verdictOf = tailnetVerdicts(firewall);
  const verdicts = (sources: readonly string[], one: Opening, ports: readonly number[] = portsOf(one)) =>
    sources.flatMap((from) => ports.map((port) => verdictOf(from, one.protocol, port)));
  const isClosed = (one: Opening, ports?: readonly number[]) =>
    verdicts(peers.length > 0 ? peers : [ALL_IPV4], one, ports).some((verdict) => verdict !== "accepted");
  const isRestricted = (one: Opening) =>
    host.text.includes(`${MARK} ${one.what}`) || verdicts([ALL_IPV4, ALL_IPV6], one).includes("forbidden");
  const needed = OPENINGS.filter((one) => isClosed(one, one.usual));
  const restricted = needed.filter(isRestricted);
  if (restricted.length === needed.length) return { missing: [], restricted };
  const wanted = OPENINGS.filter((one) => needed.includes(one) || (one.usual?.length === 0 && isClosed(one)));
  return { missing: wanted.filter((one) => !isRestricted(one)), restricted };
}

const OPEN = { missing: [], restricted: [] } as const;

function portsOf({ ports = "0" }: Opening): number[] {
  return ports.split(",").flatMap((range) => {
    const [first = 0, last = first] = range.split(":").map(Number);
    return Array.from({ length: last - first + 1 }, (_, index) => first + index);
  });
}

export function withTailnetRules(text: string, missing: readonly Opening[]): string {
  return withHostRules(
    text,
    missing.map(ruleOf).filter((rule) => !text.includes(rule)),
  );
}

/** A rule that its owner has edited stays. */
export function withoutTailnetRules(text: string): string {
  return withoutHostRules(text, (line) => OPENINGS.map(ruleOf).includes(line.replace(/^\|/, "")));
}

/** Reads a node's settings on any node of its cluster. */
export async function readFirewall(reader: Reader, node: string, tailscaleFirst: boolean): Promise<Firewall> {
  const [cluster = "", host = ""] = await Promise.all(
    [CLUSTER_FIREWALL, hostFirewallPath(node)].map((path) => readPveFile(reader, path)),
  );
  return { cluster: parseFirewall(cluster), host: parseFirewall(host), tailscaleFirst };
}

/** The step writes through /etc/pve, so it also reaches a node that has shut out the others' SSH. It needs quorum. */
export function tailnetRuleSteps(node: string, firewall: Firewall, peers: readonly string[]): Step[] {
  const { missing } = tailnetAccessOf(firewall, peers);
  if (missing.length === 0) return [];
  const step: Step = {
    name: "firewall rules",
    title: `open the Proxmox firewall of ${node} to the tailnet for ${formatOpenings(missing)}`,
    why: "it would drop the cluster's traffic. The tailnet policy then decides who reaches these ports",
    usually: "usually 1-12 s",
    do: async (host) => {
      const result = await editRules(host, node, (text) => withTailnetRules(text, missing));
      // proxmox-firewall reads its files every 5 s, and pve-firewall every 10 s.
      if (firewall.cluster.enabled) await clock.sleep(firewall.host.nftables ? 6_000 : 11_000);
      return result;
    },
  };
  return [step];
}

/** For example "ping, TCP 22,8006". */
export function formatOpenings(openings: readonly Opening[]): string {
  return openings
    .map(({ what, protocol, ports }) =>
      ports ? `${protocol.toUpperCase()} ${ports.replaceAll(":", "-")}` : what,
    )
    .join(", ");
}

/** How the owner admits only these hosts. Proxmox puts a new rule first, so it also precedes a DROP rule. */
export function admitPeersAdvice(
  node: string,
  openings: readonly Opening[],
  peers: readonly string[],
): string {
  const commands = openings.map(
    ({ protocol, ports }) =>
      `pvesh create /nodes/${node}/firewall/rules --type in --action ACCEPT --iface tailscale0 --proto ${protocol} ` +
      `${ports ? `--dport ${ports}` : "--icmp-type echo-request"} --source ${peers.join(",")} --enable 1`,
  );
  return `on ${node}, run: ${commands.join("; ")}`;
}
