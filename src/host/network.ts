import { connect, isIPv4 } from "node:net";
import { z } from "zod";
import { networkOf } from "../ip.ts";
import { clock } from "./clock.ts";
import type { Reader, TcpAnswer } from "./host.ts";
import { parseJson } from "./json.ts";
import type { HomeLan } from "./lan-fallback-file.ts";
import { rememberLast } from "./remember-last.ts";
import { unix } from "./unix-text.ts";

/** How this host is connected to the internet. */
export interface Network {
  readonly addresses: readonly DeviceAddress[];
  /** The gateways of the IPv4 and IPv6 default routes. */
  readonly gateways: readonly string[];
  /** The DNS servers in /etc/resolv.conf. */
  readonly resolvers: readonly string[];
  /** Maps each neighbour that has responded recently to its MAC address in lower case. */
  readonly neighbours: ReadonlyMap<string, string>;
}

/** Reads the network configuration. A part is empty if iproute2 does not report it. */
export async function readNetwork(reader: Reader): Promise<Network> {
  const ip = async (...args: readonly string[]) =>
    (await reader.run(["ip", "-json", ...args], { timeoutMs: 5_000 })).stdout;
  const [addresses, routes, routes6, neighbours, resolver] = await Promise.all([
    readAddresses(reader),
    ip("route", "show", "default"),
    ip("-6", "route", "show", "default"),
    ip("neigh", "show"),
    reader.text("/etc/resolv.conf"),
  ]);
  return {
    addresses,
    gateways: [...parseGateways(routes), ...parseGateways(routes6)],
    resolvers: parseResolvers(resolver ?? ""),
    neighbours: parseNeighbours(neighbours),
  };
}

/** Returns the neighbours after pinging those that are missing, because the kernel forgets idle ones. */
export async function pingedNeighbours(
  reader: Reader,
  network: Network,
  more: readonly string[] = [],
): Promise<Network["neighbours"]> {
  const wanted = [...network.gateways, ...network.resolvers, ...more];
  const missing = wanted.filter((address) => !network.neighbours.has(address) && /^[\d.]+$/.test(address));
  if (missing.length === 0) return network.neighbours;
  await Promise.all(
    missing.map((address) => reader.run(["ping", "-n", "-c", "1", "-W", "1", address], { timeoutMs: 3_000 })),
  );
  return (await readNetwork(reader)).neighbours;
}

/** Parses `ip -json route show default`, including every next hop of a multipath route. */
export function parseGateways(text: string): string[] {
  const routes = routeJson.safeParse(parseJson(text)).data ?? [];
  const hops = routes.flatMap(({ gateway, nexthops }) => [gateway, ...nexthops.map((hop) => hop.gateway)]);
  return [...new Set(hops.flatMap((hop) => (hop === undefined ? [] : [hop])))];
}

/** Parses `ip -json neigh show`. An entry without a MAC address did not respond, and is left out. */
export function parseNeighbours(text: string): Map<string, string> {
  const rows = neighbourJson.safeParse(parseJson(text)).data ?? [];
  return new Map(
    rows.flatMap(({ dst, lladdr }): [string, string][] =>
      lladdr === undefined ? [] : [[dst, lladdr.toLowerCase()]],
    ),
  );
}

export function parseResolvers(text: string): string[] {
  return [...text.matchAll(unix(/^[ \t]*nameserver[ \t]+(\S+)/gm))].flatMap(([, server]) => server ?? []);
}

const devicesIn = rememberLast((text: string) => addressJson.safeParse(parseJson(text)).data ?? [], 8);

const hop = z.object({ gateway: z.string().optional() });
const routeJson = z.array(hop.extend({ nexthops: z.array(hop).default([]) }));

const neighbourJson = z.array(
  z.object({ dst: z.string(), lladdr: z.string().optional(), state: z.array(z.string()).optional() }),
);

/** An address on one of a host's network devices. */
interface DeviceAddress {
  readonly device: string;
  readonly address: string;
  /** The prefix length, if it is reported. */
  readonly bits: number | undefined;
}

/** All IPv4 and IPv6 addresses of a host, including loopback. The list is empty if iproute2 reports none. */
export async function readAddresses(reader: Reader): Promise<DeviceAddress[]> {
  const { stdout } = await reader.run(["ip", "-json", "address", "show"], { timeoutMs: 5_000 });
  return parseAddresses(stdout);
}

/** Reads `ip -json address show`. */
export function parseAddresses(text: string): DeviceAddress[] {
  return devicesIn(text).flatMap(({ ifname, addr_info }) =>
    addr_info.flatMap(({ local, prefixlen }) =>
      local === undefined ? [] : [{ device: ifname, address: local, bits: prefixlen }],
    ),
  );
}

const addressJson = z.array(
  z.object({
    ifname: z.string().default(""),
    addr_info: z
      .array(
        z.object({
          local: z.string().optional(),
          prefixlen: z.int().min(0).max(128).optional().catch(undefined),
        }),
      )
      .default([]),
  }),
);

/** A network that this host has an address in. */
export interface Lan {
  readonly device: string;
  readonly address: string;
  /** Such as 192.168.1.0/24. */
  readonly network: string;
}

/** The IPv4 networks of a host, without Tailscale and loopback. */
export async function readLans(reader: Reader): Promise<Lan[]> {
  return lansOf(await readAddresses(reader));
}

/** The IPv4 networks of these addresses, without Tailscale and loopback. */
export function lansOf(addresses: readonly DeviceAddress[]): Lan[] {
  return addresses.flatMap(({ device, address, bits }) =>
    device === "lo" || device.startsWith("tailscale") || !isIPv4(address) || bits === undefined
      ? []
      : [{ device, address, network: networkOf(address, bits) }],
  );
}

export async function readHomeLan(reader: Reader): Promise<HomeLan | undefined> {
  const ip = async (...args: readonly string[]) => {
    const { exitCode, stdout, stderr } = await reader.run(["ip", "-json", ...args], { timeoutMs: 15_000 });
    // A failure must not be taken to mean that there is no LAN.
    if (exitCode !== 0) throw new Error(stderr);
    return stdout;
  };
  return homeLanOf(
    ...(await Promise.all([ip("address", "show"), ip("route", "show", "default"), ip("neigh", "show")])),
  );
}

/**
 * Finds the LAN of this host's router in the output of `ip -json`. Returns undefined if neighbour entries are
 * permanent, as at hosting providers, because they do not show whether another host is running.
 */
export function homeLanOf(addresses: string, routes: string, neighbours: string): HomeLan | undefined {
  const [gateway = ""] = parseGateways(routes);
  const router = neighbourJson.safeParse(parseJson(neighbours)).data?.find(({ dst }) => dst === gateway);
  if (router?.lladdr === undefined || router.state?.includes("PERMANENT") || !isIPv4(gateway))
    return undefined;
  const lan = lansOf(parseAddresses(addresses)).find(
    ({ network }) => networkOf(gateway, Number(network.split("/")[1])) === network,
  );
  return lan && { address: lan.address, network: lan.network, router: router.lladdr.toLowerCase() };
}

/** Returns the addresses to which a host resolves a name, in the order of its preference. */
export async function resolveName(reader: Reader, name: string): Promise<string[]> {
  const { stdout } = await reader.run(["getent", "ahosts", name], { timeoutMs: 10_000 });
  return [...new Set(stdout.split("\n").flatMap((line) => line.split(/\s+/)[0] || []))];
}

/** Looks up the device and the source address with which a host would reach an address. It sends nothing. */
export async function readRoute(reader: Reader, address: string) {
  const { stdout } = await reader.run(["ip", "-json", "route", "get", address], { timeoutMs: 5_000 });
  const route = z.object({ dev: z.string().optional(), prefsrc: z.string().optional() });
  return z.array(route).safeParse(parseJson(stdout)).data?.[0];
}

/** Opens a TCP connection and closes it at once. It never throws. */
export function tryTcp(address: string, port: number, timeoutMs = 5_000): Promise<TcpAnswer> {
  const started = clock.monotonic();
  return new Promise((resolve) => {
    const socket = connect({ host: address, port });
    const end = (answer: TcpAnswer) => {
      clearTimeout(timer);
      socket.destroy();
      resolve(answer);
    };
    const timer = setTimeout(() => end({ kind: "silent", afterMs: timeoutMs }), timeoutMs);
    socket.once("connect", () => end({ kind: "open", ms: clock.monotonic() - started }));
    socket.once("error", (error: NodeJS.ErrnoException) => {
      end(error.code === "ECONNREFUSED" ? { kind: "refused" } : { kind: "failed", reason: error.message });
    });
  });
}
