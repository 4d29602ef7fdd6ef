/** Reads what the host's kernel has at present. */

import { isIPv4 } from "node:net";
import { z } from "zod";
import type { Reader } from "../../host/host.ts";
import { parseResolvers } from "../../host/network.ts";
import { isMissing } from "../../host/run.ts";
import { unix } from "../../host/unix-text.ts";
import { networkOf, parsePrefix } from "../../ip.ts";
import { failure, readJson, TIMEOUT } from "./commands.ts";
import { TAILNET_DEVICE } from "./names.ts";

const linkJson = z.object({
  ifname: z.string(),
  flags: z.array(z.string()).default([]),
  address: z.string().optional(),
  mtu: z.number().default(1500),
  master: z.string().optional(),
  ifalias: z.string().optional(),
  linkinfo: z
    .object({
      info_kind: z.string().optional(),
      info_data: z.object({ vlan_filtering: z.number().optional() }).optional(),
      info_slave_data: z.object({ state: z.string().optional() }).optional(),
    })
    .optional(),
});
export type Link = z.output<typeof linkJson>;
export const linksJson = z.array(linkJson);

export interface Devices {
  readonly links: ReadonlyMap<string, Link>;
  readonly namespaces: readonly string[];
}

export async function readDevices(host: Reader): Promise<Devices> {
  const [links, namespaces] = await Promise.all([
    readJson(host, ["ip", "-json", "-details", "link", "show"], linksJson),
    host.list("/run/netns"),
  ]);
  return { links: new Map(links.map((link) => [link.ifname, link])), namespaces };
}

export function isUp(link: Link | undefined): boolean {
  return link?.flags.includes("UP") === true;
}

/** The host's nftables tables, such as "inet filter". A host without the program has none of tailmox's. */
export async function readTables(host: Reader): Promise<string[]> {
  const result = await host.run(["nft", "list", "tables"], TIMEOUT);
  if (isMissing(result)) return [];
  if (result.exitCode !== 0) throw failure(host)("nft list tables", result.stderr.trim(), result);
  return [...result.stdout.matchAll(unix(/^table (\S+ \S+)/gm))].flatMap(([, name]) => name ?? []);
}

/** The host's own networks, from which the guests are kept away. */
export interface Site {
  /** The devices with a default route. */
  readonly uplinks: readonly string[];
  /** The devices to which the host routes anything. */
  readonly routed: readonly string[];
  /** The host's addresses, its routers, and the networks to which it is directly connected. */
  readonly networks: readonly string[];
  readonly resolver: string;
  /** The destinations of the main routing table. */
  readonly routes: readonly string[];
}

const hopJson = z.object({ dev: z.string().optional(), gateway: z.string().optional() });
const routesJson = z.array(hopJson.extend({ dst: z.string(), nexthops: z.array(hopJson).default([]) }));
const addressesJson = z.array(
  z.object({
    ifname: z.string(),
    addr_info: z
      .array(z.object({ local: z.string().default(""), prefixlen: z.number().default(32) }))
      .default([]),
  }),
);

export async function readSite(host: Reader): Promise<Site> {
  const [devices, routes, resolver] = await Promise.all([
    readJson(host, ["ip", "-json", "address", "show"], addressesJson),
    readJson(host, ["ip", "-json", "route", "show"], routesJson),
    readResolver(host),
  ]);
  const addresses = devices.flatMap(({ ifname, addr_info }) =>
    addr_info.flatMap(({ local, prefixlen }) => (isIPv4(local) ? [{ ifname, local, prefixlen }] : [])),
  );
  const hops = routes.flatMap(({ dst, nexthops, ...hop }) =>
    [hop, ...nexthops].map((one) => ({ dst, ...one })),
  );
  const networks = [
    ...addresses.map(({ local, prefixlen }) => networkOf(local, prefixlen)),
    ...hops.map(({ dst, dev, gateway }) => gateway ?? (dev === undefined ? "" : dst)),
  ];
  const routed = [TAILNET_DEVICE, ...addresses.map(({ ifname }) => ifname), ...hops.map(({ dev }) => dev)];
  return {
    uplinks: deviceNames(hops.map(({ dst, dev }) => (dst === "default" ? dev : undefined))),
    routed: deviceNames(routed),
    networks: [...new Set(networks.filter(isSiteNetwork))].sort(),
    resolver,
    routes: routes.map(({ dst }) => dst),
  };
}

/** A VPN's route for half of the internet is no LAN, and the inner addresses are closed anyway. */
function isSiteNetwork(text: string): boolean {
  const prefix = parsePrefix(text);
  return prefix?.family === "ipv4" && prefix.bits >= 8 && !text.startsWith("240.");
}

/** The names become part of rules, where a quote, a backslash or an asterisk would change the meaning. */
function deviceNames(names: readonly (string | undefined)[]): string[] {
  const usable = names.flatMap((name) => (name && /^[^"\\*]+$/.test(name) ? [name] : []));
  return [...new Set(usable.filter((name) => name !== "lo" && !/^tmx\d+u$/.test(name)))].sort();
}

/**
 * A resolver on loopback is the last choice, because the host's firewall may block queries to the host itself. Without
 * any entry, the C library uses 127.0.0.1 too.
 */
async function readResolver(host: Reader): Promise<string> {
  const listed = async (path: string) =>
    parseResolvers((await host.text(path)) ?? "").filter((one) => isIPv4(one));
  const own = await listed("/etc/resolv.conf");
  const upstream = own.includes("127.0.0.53") ? await listed("/run/systemd/resolve/resolv.conf") : [];
  const usable = [...own, ...upstream].filter((address) => address !== "0.0.0.0");
  return usable.find((address) => !isLoopback(address)) ?? usable[0] ?? "127.0.0.1";
}

export function isLoopback(address: string): boolean {
  return address.startsWith("127.");
}
