/** Creates, updates and removes the proxies. A proxy never answers for an address that another device uses. */

import { z } from "zod";
import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Reader, Writer } from "../../host/host.ts";
import { waitFor } from "../../host/run.ts";
import type { Applied, Layout, OffsiteGuest, ProxiedLan } from "../layout.ts";
import { readJson, type Stack, stackOf } from "./commands.ts";
import { type Devices, isUp, linksJson, readDevices } from "./facts.ts";
import { withoutIpv6 } from "./gateway.ts";
import { lansNamed, proxyNames, stampOf } from "./names.ts";
import { buildNamespace, openTunnel, removeNamespace } from "./namespace.ts";
import { provideSocket, type Socket, socketOf } from "./proxy-port.ts";
import {
  addGuest,
  announceGuest,
  CLAIMS,
  guestDevice,
  guestStamp,
  isGuestDevice,
  PROBE_INTERVAL_MS,
  PROXY_SETTINGS,
  proxyBlueprint,
  proxyRules,
  removeGuest,
  routeToGuest,
  watchRules,
} from "./proxy-rules.ts";

/** The LANs of which any part of a proxy exists. */
export function lansWithProxy({ links, namespaces }: Devices): number[] {
  return [
    ...lansNamed(namespaces, (id) => proxyNames(id).namespace),
    ...lansNamed(links.keys(), (id) => proxyNames(id).port),
  ];
}

export async function removeProxy(writer: Writer, devices: Devices, id: number): Promise<void> {
  const { namespace, port } = proxyNames(id);
  await removeNamespace(writer, devices, namespace, [port]);
}

function proxyStamp({ lan }: ProxiedLan, self: string, socket: Socket): string {
  return stampOf([lan.gateway, socket, proxyBlueprint(lan, self, socket.mtu), proxyRules(lan)]);
}

export function isProxyPlugged(devices: Devices, proxied: ProxiedLan, self: string): boolean {
  const { namespace, port } = proxyNames(proxied.lan.id);
  const [link, socket] = [devices.links.get(port), socketOf(devices, proxied)];
  if (!link || !socket || !devices.namespaces.includes(namespace)) return false;
  return isUp(link) && link.master === socket.master && link.ifalias === proxyStamp(proxied, self, socket);
}

/** The proxied addresses from which another device has sent ARP since the last update. */
async function readClaims(host: Writer, id: number): Promise<string[]> {
  const set = z.object({ elem: z.array(z.string()).default([]) });
  const { nftables } = await readJson(
    host,
    ["ip", "netns", "exec", proxyNames(id).namespace, "nft", "-json", "list", "set", ...CLAIMS],
    z.object({ nftables: z.array(z.object({ set: set.optional() })) }),
  );
  return nftables.flatMap((entry) => entry.set?.elem ?? []);
}

/** A proxy that was unplugged is rebuilt, because other devices may have taken its addresses in the meantime. */
export async function updateProxy(
  writer: Writer,
  devices: Devices,
  { self, nodes }: Layout,
  proxied: ProxiedLan,
): Promise<Applied> {
  const { lan, guests } = proxied;
  const inside = stackOf(writer, proxyNames(lan.id).namespace);
  if (!isProxyPlugged(devices, proxied, self)) await buildProxy(writer, devices, proxied, self);
  await openTunnel(inside, lan.id, nodes);
  await inside.ip(guests.map(routeToGuest));
  const answered = await dropOutdated(writer, inside, proxied);
  const conflicts: Applied["conflicts"][number][] = [];
  const waiting = guests.filter((guest) => !answered.includes(guest));
  if (waiting.length > 0) await untilForwarding(writer, proxied);
  const added: OffsiteGuest[] = [];
  for (let first = 0; first < waiting.length; first += PROBES_AT_ONCE) {
    const group = waiting.slice(first, first + PROBES_AT_ONCE);
    const holders = await probe(inside, group);
    const free = group.filter(({ address }) => !holders.has(address));
    await inside.ip(free.flatMap((guest) => addGuest(lan, guest)));
    added.push(...free);
    conflicts.push(...[...holders].map(([address, mac]) => ({ address, lan: lan.id, mac })));
  }
  const addresses = guests
    .filter((guest) => answered.includes(guest) || added.includes(guest))
    .map(({ address }) => address);
  await inside.nft(watchRules(addresses));
  // The first announcement was sent when the device came up. A single broadcast is easily lost.
  await inside.ip(added.map(announceGuest));
  return { proxied: addresses.map((address) => ({ address, lan: lan.id })), conflicts };
}

async function buildProxy(
  writer: Writer,
  devices: Devices,
  proxied: ProxiedLan,
  self: string,
): Promise<void> {
  const { lan } = proxied;
  const { namespace, port } = proxyNames(lan.id);
  const [host, inside] = [stackOf(writer), stackOf(writer, namespace)];
  await removeProxy(writer, devices, lan.id);
  const socket = await provideSocket(writer, devices, proxied);
  await buildNamespace(writer, proxyBlueprint(lan, self, socket.mtu));
  await inside.sysctl(PROXY_SETTINGS);
  await inside.nft([...proxyRules(lan), ...watchRules([])]);
  await host.sysctl([withoutIpv6(port)]);
  await host.ip([`link set ${port} master ${socket.master}`]);
  await host.bridge(socket.vlans);
  await host.ip([`link set ${port} up`, `link set ${port} alias ${proxyStamp(proxied, self, socket)}`]);
}

/** Removes the devices that are unfinished, no longer wanted or contested. Returns the guests that keep theirs. */
async function dropOutdated(
  writer: Writer,
  inside: Stack,
  { lan, guests }: ProxiedLan,
): Promise<OffsiteGuest[]> {
  const [links, claims] = await Promise.all([
    inside.show(["link", "show"], linksJson),
    readClaims(writer, lan.id),
  ]);
  const kept = guests.filter(
    (guest) => !claims.includes(guest.address) && links.some(({ ifalias }) => ifalias === guestStamp(guest)),
  );
  const outdated = links
    .map(({ ifname }) => ifname)
    .filter((name) => isGuestDevice(name) && !kept.some(({ address }) => guestDevice(address) === name));
  if (outdated.length === 0) return kept;
  await inside.discard(outdated.flatMap(removeGuest));
  // The bridge would otherwise keep sending the frames for a silent guest to the proxy.
  await stackOf(writer).ip([`link set ${proxyNames(lan.id).port} type bridge_slave fdb_flush`]);
  return kept;
}

/** A probe that the bridge does not pass on would make every address look free. */
async function untilForwarding(host: Reader, { lan, bridge }: ProxiedLan): Promise<void> {
  const { port } = proxyNames(lan.id);
  const isForwarding = async () => {
    const state = (await readDevices(host)).links.get(port)?.linkinfo?.info_slave_data?.state;
    return state === undefined || state === "forwarding";
  };
  if (await waitFor(1_500, 100, isForwarding)) return;
  throw new UserError("E_NETWORK", `${bridge} on ${host.name} does not forward the frames of ${port} yet`, {
    likely: "the bridge is down, or it uses the spanning tree protocol, which blocks a new port for 30 s",
    fix: `wait a minute, and then run on ${host.name}: bridge link show dev ${port}`,
  });
}

/** This limits the broadcasts to about 300 a second. */
const PROBES_AT_ONCE = 32;

/**
 * Returns the MAC address of each device that answers an ARP probe from 0.0.0.0. The wait is short, because a live
 * migration pauses for it. A device that answers later is noticed as soon as it sends ARP.
 */
async function probe(inside: Stack, guests: readonly OffsiteGuest[]): Promise<Map<string, string>> {
  await inside.ip([
    "neigh flush dev lan",
    ...guests.map(({ address }) => `neigh replace ${address} dev lan use`),
  ]);
  await clock.sleep(3 * PROBE_INTERVAL_MS);
  const row = z.object({ dst: z.string(), lladdr: z.string().optional() });
  const rows = await inside.show(["neigh", "show", "dev", "lan"], z.array(row));
  return new Map(
    rows.flatMap(({ dst, lladdr }): [string, string][] =>
      lladdr !== undefined && guests.some(({ address }) => address === dst) ? [[dst, lladdr]] : [],
    ),
  );
}
