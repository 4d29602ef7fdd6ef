import type { Reader } from "../host/host.ts";
import { type Lan, lansOf, parseAddresses, parseGateways } from "../host/network.ts";
import { commandFailed, runOrThrow } from "../host/run.ts";
import { isPrivate, networkOf } from "../ip.ts";
import { resolveIn } from "./hosts-file.ts";

/**
 * Finds the network in which a host is administered, among those that it has now. It is the one to which its name
 * resolves, or resolved before tailmox. If that address is gone, it is the host's new address in the same network, or
 * else the network of its router.
 */
export function ownLanOf(
  node: string,
  hosts: string,
  lans: readonly Lan[],
  gateways: readonly string[],
): Lan | undefined {
  const named = [node, `${node}.lan`].flatMap((name) => resolveIn(hosts, name));
  const [onlyPublic, ...others] = lans.filter(({ address }) => !isPrivate(address));
  return [
    ...named.map((address) => lans.find((lan) => lan.address === address)),
    ...[...named, ...gateways].map((address) => lanAround(address, lans)),
    // A rented host often has a single public address, with a router outside its network.
    others.length === 0 ? onlyPublic : undefined,
  ].find(Boolean);
}

/** Returns the network that contains an IPv4 address. */
export function lanAround(address: string, lans: readonly Lan[]): Lan | undefined {
  return lans.find(({ network }) => networkOf(address, Number(network.split("/")[1])) === network);
}

/**
 * `hosts` is the text that says where the name pointed, by default that of /etc/hosts. If it does not decide, the
 * networks of the addresses in `known` come before that of the router.
 */
export async function readOwnLan(
  reader: Reader,
  node: string,
  hosts?: string,
  known: readonly string[] = [],
): Promise<Lan | undefined> {
  // A host without a LAN gets no firewall rule for it, so a failure must not look like one.
  const ip = (...args: string[]) =>
    runOrThrow(reader, ["ip", "-json", ...args], commandFailed(reader), { timeoutMs: 15_000 });
  const [text = "", addresses, routes] = await Promise.all([
    hosts ?? reader.text("/etc/hosts"),
    ip("address", "show"),
    ip("route", "show", "default"),
  ]);
  const lans = lansOf(parseAddresses(addresses.stdout));
  return ownLanOf(node, text, lans, [...known, ...parseGateways(routes.stdout)]);
}
