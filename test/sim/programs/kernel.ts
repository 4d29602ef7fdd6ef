import type { Program, SimNode } from "../world.ts";
import { devicesOnLan } from "./lans.ts";

/* The devices, routes and firewall tables that src/guest-network/kernel sets up. No packet travels through them. */

interface Link {
  readonly ifname: string;
  readonly flags: string[];
  master?: string | undefined;
  ifalias?: string | undefined;
}

class Stack {
  readonly links = new Map<string, Link>();
  readonly routes = new Set<string>();
  readonly tables = new Set<string>();
  /** The addresses for which an ARP probe was sent. */
  readonly probed = new Set<string>();
  /** The text that nft has loaded last. */
  rules = "";
  isForwarding = false;
}

const stacks = () => new Map<string, Stack>();

/** The network stack of a node, or of one of its namespaces. */
export function stackOn(node: SimNode, namespace = ""): Stack {
  const all = node.remember(stacks);
  const stack = all.get(namespace) ?? new Stack();
  all.set(namespace, stack);
  return stack;
}

function runBatchLine(node: SimNode, namespace: string, line: string): void {
  const words = line.split(" ");
  const [object, verb, name = ""] = words;
  const after = (word: string) => (words.includes(word) ? words[words.indexOf(word) + 1] : undefined);
  const { links, routes, probed } = stackOn(node, namespace);
  if (object === "netns") node.write(`/run/netns/${name}`, verb === "add" ? "" : undefined);
  if (object === "netns") node.remember(stacks).delete(name);
  if (object === "route" && verb === "replace") routes.add(name);
  if (object === "neigh" && verb === "flush") probed.clear();
  if (object === "neigh" && words.at(-1) === "use") probed.add(name);
  if (object !== "link") return;
  if (verb === "add" && name !== "far") links.set(name, { ifname: name, flags: [] });
  if (verb === "del") links.delete(name);
  if (verb !== "set" && /^tmx\d+$/.test(name))
    node.write(`/sys/class/net/${name}/mtu`, verb === "add" ? "1500\n" : undefined);
  const link = links.get(name);
  if (!link) return;
  link.master = after("master") ?? link.master;
  link.ifalias = after("alias") ?? link.ifalias;
  if (words.includes("up") && link.flags.length === 0) link.flags.push("UP");
}

function show(node: SimNode, namespace: string, what: string): object[] | undefined {
  const { links, routes, probed, isForwarding } = stackOn(node, namespace);
  if (what === "-details link show") {
    const ports = node.ports.map(({ name, bridge }) => ({ ifname: name, master: bridge }));
    return [
      { ifname: "vmbr0", flags: ["UP"], linkinfo: { info_kind: "bridge" } },
      ...links.values(),
      ...ports,
    ];
  }
  if (what === "-4 netconf show") return [{ interface: "all", forwarding: isForwarding }];
  if (what === "route show" && routes.size > 0) return [...routes].map((dst) => ({ dst }));
  if (namespace === "") return undefined;
  if (what === "link show") return [...links.values()];
  const answers = what.startsWith("neigh") ? devicesOnLan(node) : [];
  return answers.flatMap(([dst, lladdr]) => (probed.has(dst) ? [{ dst, lladdr }] : []));
}

export const programs: Record<string, Program> = {
  ip({ node, args, input }) {
    if (args[0] === "netns") return args.includes("-json") ? '{"nftables":[]}' : "";
    const [namespace = "", ...rest] = args[0] === "-netns" ? args.slice(1) : ["", ...args];
    if (rest.includes("-batch")) {
      for (const line of input.split("\n")) runBatchLine(node, namespace, line);
      return "";
    }
    const rows = show(node, namespace, rest.slice(1).join(" "));
    return rows && JSON.stringify(rows);
  },
  conntrack: () => "",
  "iptables-legacy-save": () => "",
  "iptables-nft-save": () => "",
  bridge: () => "",
  sysctl({ node, args }) {
    const value = args.find((arg) => arg.startsWith("net.ipv4.ip_forward="));
    if (value) stackOn(node).isForwarding = value.endsWith("1");
    return "";
  },
  nft({ node, args, input }) {
    const { tables } = stackOn(node);
    if (args.join(" ") === "list tables") return [...tables].map((table) => `table ${table}\n`).join("");
    if (args[0] !== "-f" || input.includes("tailmox_learn")) return undefined;
    stackOn(node).rules = input;
    for (const [, isDeleted, table = ""] of input.matchAll(/^(delete )?table (\S+ \S+)/gm))
      if (isDeleted) tables.delete(table);
      else tables.add(table);
    return "";
  },
  dnsmasq: () => new Promise<string>(() => undefined),
};
