/** What runs on the LANs of sites that have `lan`: the routers' DHCP and DNS, the devices, and the public server. */

import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { runOk } from "../../scripts/run-ok.ts";
import { inNamespace } from "../fabric/in-namespace.ts";
import { machinePrograms } from "../machines/programs.ts";
import type { LabPlan, SitePlan } from "../plan.ts";
import { startDaemon, stopDaemon } from "../processes.ts";
import { listensOn, untilReady } from "../tailnet/ready.ts";
import { guestsDir } from "./host.ts";
import { type DevicePlan, hasLans, LAN_DOMAIN, type NetworkPlan, PUBLIC_SERVER } from "./plan.ts";

/** The fabric must exist. Throws E_COMMAND_FAILED, or E_LAB_TAILNET for a program that does not come up. */
export async function startLans(plan: LabPlan): Promise<void> {
  if (!hasLans(plan.scenario)) return;
  await mkdir(guestsDir(plan), { recursive: true });
  const { namespace } = plan.internet;
  await runOk(["ip", "-n", namespace, "address", "add", `${PUBLIC_SERVER.address}/32`, "dev", "lo"]);
  await serve(plan, { name: "server", namespace, address: PUBLIC_SERVER.address });
  await Promise.all(plan.sites.filter(({ networks }) => networks).map((site) => startSite(plan, site)));
}

async function startSite(plan: LabPlan, site: SitePlan): Promise<void> {
  const { namespace, networks = [] } = site;
  await runOk(inNamespace(namespace, ["nft", "-f", "-"]), { input: WATCH_RULES });
  await startRouter(plan, site, routerSettings(plan, site));
  for (const network of networks) {
    for (const device of network.devices) {
      await plugIn(site, network, device);
      await serve(plan, device);
    }
  }
}

async function startRouter(plan: LabPlan, { name, namespace }: SitePlan, settings: string): Promise<void> {
  const daemon = `router-${name}`;
  const file = join(plan.dir, `${daemon}.conf`);
  await writeFile(file, settings);
  await startDaemon(plan, daemon, ["dnsmasq", "--keep-in-foreground", `--conf-file=${file}`], { namespace });
  await untilReady(plan, daemon, listensOn("udp", 53));
}

/**
 * Gives a site's untagged LAN another subnet, such as "192.168.7". The router, its DHCP reservations and its names keep
 * their last byte. Hosts, devices and guests keep their old addresses, and so does the plan.
 */
export async function changeSubnet(plan: LabPlan, site: SitePlan, prefix: string): Promise<void> {
  const [lan] = site.networks ?? [];
  if (!lan) throw new Error(`the site ${site.name} has no LAN`);
  await stopDaemon(plan, `router-${site.name}`);
  await runOk(["ip", "-n", site.namespace, "address", "add", `${prefix}.1/24`, "dev", lan.switch]);
  await runOk(["ip", "-n", site.namespace, "address", "del", `${lan.gateway}/24`, "dev", lan.switch]);
  await startRouter(plan, site, routerSettings(plan, site).replaceAll(`${lan.prefix}.`, `${prefix}.`));
}

/** The switch notes the sender of every frame, so that a test can tell whether a MAC has ever been on the LAN. */
const WATCH_RULES = `table bridge watch {
  set senders { type ether_addr; flags dynamic; size 1024; }
  chain frames {
    type filter hook prerouting priority filter;
    add @senders { ether saddr }
  }
}
`;

/** The MACs that have sent a frame on any network of a site since the lab began, or since `forgetSenders`. */
export async function sendersAt({ namespace }: SitePlan): Promise<string[]> {
  const text = await runOk(inNamespace(namespace, ["nft", "list", "set", "bridge", "watch", "senders"]));
  return [...(text.match(/(?:[\da-f]{2}:){5}[\da-f]{2}/g) ?? [])];
}

export async function forgetSenders({ namespace }: SitePlan): Promise<void> {
  await runOk(inNamespace(namespace, ["nft", "flush", "set", "bridge", "watch", "senders"]));
}

function routerSettings(plan: LabPlan, { name, networks = [] }: SitePlan): string {
  const { reserved = {} } = plan.scenario.sites.find((site) => site.name === name)?.lan ?? {};
  return [
    ...["bind-interfaces", "no-resolv", "no-hosts", "no-poll", "log-facility=-", "pid-file="],
    ...["leasefile-ro", "dhcp-authoritative", "no-ping"],
    `server=${plan.internet.address}`,
    `local=/${LAN_DOMAIN}/`,
    ...networks.flatMap((network) => [
      `interface=${network.switch}`,
      `dhcp-range=${network.prefix}.100,${network.prefix}.199,12h`,
      ...network.devices.map((device) => `host-record=${device.name}.${LAN_DOMAIN},${device.address}`),
    ]),
    ...Object.entries(reserved).map(([mac, address]) => `dhcp-host=${mac},${address}`),
    "",
  ].join("\n");
}

async function plugIn(site: SitePlan, network: NetworkPlan, { namespace, address }: DevicePlan) {
  const port = `d${address.split(".").at(-1)}${network.switch}`;
  const batch = (where: string, lines: readonly string[]) =>
    runOk(["ip", "-n", where, "-batch", "-"], { input: `${lines.join("\n")}\n` });
  await batch(site.namespace, [
    `link add name ${port} type veth peer name eth0 netns ${namespace}`,
    `link set ${port} master ${network.switch} up`,
  ]);
  await batch(namespace, [
    "link set lo up",
    "link set eth0 up",
    `address add ${address}/24 dev eth0`,
    `route add default via ${network.gateway}`,
  ]);
}

async function serve(plan: LabPlan, { name, namespace, address }: DevicePlan): Promise<void> {
  const { device } = await machinePrograms();
  const daemon = `device-${name}`;
  await startDaemon(plan, daemon, [device, "serve", "-name", name, "-listen", address], { namespace });
  await untilReady(plan, daemon, listensOn("tcp", 7));
}
