import { covers, parsePrefix } from "../../src/ip.ts";
import type { SimNode } from "./world.ts";

/**
 * Whether Proxmox's nftables firewall on `to` lets a ping or a new TCP connection from the tailnet in
 * (docs/dev/facts/proxmox.md#the-nftables-firewall). It shares no code with tailmox's own reading of the rules, and knows
 * neither macros, groups nor aliases.
 */
export function passesFirewall(from: SimNode, to: SimNode, port: number | "ping"): boolean {
  const cluster = to.db.files.get("/etc/pve/firewall/cluster.fw") ?? "";
  const host = to.db.files.get(`/etc/pve/nodes/${to.name}/host.fw`) ?? "";
  if (from === to || !cluster.includes("enable: 1") || !host.includes("nftables: 1")) return true;
  const isSender = (source: string) => {
    const network = parsePrefix(source);
    return network !== undefined && covers(network, { family: "ipv4", address: from.address, bits: 32 });
  };
  const hasPort = (list: string) =>
    list
      .split(",")
      .map((range) => range.split(":").map(Number))
      .some(([first = 0, last = first]) => port !== "ping" && first <= port && port <= last);
  const management = /\[IPSET management\]([^[]*)/.exec(cluster)?.[1] ?? "";
  if (hasPort("22,3128,5900:5999,8006") && management.split("\n").some(isSender)) return true;
  const conditions: Record<string, (value: string) => boolean> = {
    i: (device) => device === "tailscale0",
    source: (list) => list.split(",").some(isSender),
    p: (protocol) => protocol === (port === "ping" ? "icmp" : "tcp"),
    dport: hasPort,
    "icmp-type": (type) => type === "echo-request",
    log: () => true,
  };
  const matches = (rule: string) =>
    [...rule.matchAll(/ -(\S+) (\S+)/g)].every(([, name = "", value = ""]) => conditions[name]?.(value));
  const rules = `${host}\n${cluster}`.match(/^IN [^#\n]*/gm) ?? [];
  return rules.find(matches)?.startsWith("IN ACCEPT") ?? false;
}
