/** Gives simulated nodes other bridges than vmbr0 on a LAN. pve1 is alone at its site, and guest 100 is its container. */

import { test } from "bun:test";
import { enableNetwork } from "../../../src/guest-network/enable.ts";
import { parseGivenLan } from "../../../src/guest-network/lans.ts";
import { listReplicas } from "../../../src/replication/list.ts";
import { listLines } from "../../../src/replication/list-lines.ts";
import { stackOn } from "../../sim/programs/kernel.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { editConfig, prepare } from "../migrate/simulated.ts";

export interface Bridge {
  readonly name: string;
  readonly kind?: string;
  /** The node's own, with its prefix length. */
  readonly address?: string;
  /** The kind of its uplink, if it has one. */
  readonly port?: string;
  /** The address that answers ARP behind the uplink. */
  readonly router?: string;
  readonly hasDefaultRoute?: boolean;
}

export const STATIC = "gw=10.20.0.1,ip=10.20.0.41/24";

export function lanBridge(prefix: string): Bridge {
  return {
    name: "vmbr0",
    address: `${prefix}.11/24`,
    port: "bond",
    router: `${prefix}.1`,
    hasDefaultRoute: true,
  };
}

/** Replaces the node's devices. Its ARP requests reach no other node. */
export function giveBridges(sim: Simulator, name: string, ...bridges: Bridge[]): void {
  const node = sim.node(name);
  const devices = bridges.flatMap(({ name: ifname, kind = "bridge", address, port }) => {
    const [local, bits] = address?.split("/") ?? [];
    const link = { ifname, flags: ["UP"], address: "02:00:00:00:07:01", linkinfo: { info_kind: kind } };
    node.write(`/sys/class/net/${ifname}/mtu`, "1500\n");
    stackOn(node).links.set(ifname, link);
    return [
      { ...link, addr_info: local ? [{ local, prefixlen: Number(bits) }] : [] },
      ...(port ? [{ ifname: `to-${ifname}`, master: ifname, linkinfo: { info_kind: port } }] : []),
    ];
  });
  node.sync();
  const routes = bridges.flatMap((one) =>
    one.hasDefaultRoute ? { dev: one.name, gateway: one.router } : [],
  );
  const answer = (spec: string, index: number) => {
    const bridge = bridges.find(
      (one) => spec.startsWith(`${one.name},0,`) && spec.endsWith(`,${one.router}`),
    );
    return `${index} sent\n${bridge ? `${index} answer ${bridge.router} 02:00:00:00:08:01\n` : ""}`;
  };
  sim.interceptors.unshift((line) => {
    if (line === `${name}: ip -json route show default`) return { stdout: JSON.stringify(routes) };
    if (line.startsWith(`${name}: ask-arp.pl `))
      return { stdout: line.split(" ").slice(3).map(answer).join("") };
    if (line !== `${name}: ip -json -details address show`) return undefined;
    const ports = node.ports.map((port) => ({ ifname: port.name, master: port.bridge }));
    return { stdout: JSON.stringify([...devices, ...ports]) };
  });
}

export function setCard(sim: Simulator, card: string): void {
  editConfig(sim, (text) => text.replace(/^net0: .*/m, `net0: name=eth0,${card},hwaddr=BC:24:11:00:01:00`));
}

export function scenario(title: string, card: string, body: (sim: Simulator) => Promise<void>): void {
  const run = async (sim: Simulator) => {
    sim.interceptors.push((line) =>
      /dpkg-query .*(?:nftables|dnsmasq-base|conntrack)$/.test(line) ? { stdout: "installed" } : undefined,
    );
    await prepare(sim, { kind: "ct", address: "10.20.0.41" });
    setCard(sim, card);
    await body(sim);
  };
  test(title, () => simulate({ sites: [["pve1"], ["pve2", "pve3"]] }, run));
}

/** Runs `tailmox network enable`, and returns what it printed. */
export async function enable(sim: Simulator, ...lans: string[]): Promise<string> {
  sim.output.length = 0;
  const options = { yes: true, dryRun: false, lans: lans.map(parseGivenLan) };
  await sim.run("pve3", (cluster, ui) => enableNetwork(cluster, options, ui));
  return sim.output.join("\n");
}

/** What `tailmox replicate` prints, as one line. */
export async function protection(sim: Simulator): Promise<string> {
  return listLines(await sim.run("pve3", listReplicas), sim.clock.now())
    .join(" ")
    .replace(/\s+/g, " ");
}
