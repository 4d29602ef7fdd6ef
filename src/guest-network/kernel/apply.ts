/**
 * Makes a node's kernel match a layout. Every run reads the kernel first, so it continues wherever an earlier one was
 * interrupted. What is in order is only ever replaced atomically, so a repeated run loses no packet.
 */

import { reasonOf } from "../../errors.ts";
import type { Host, Reader, Writer } from "../../host/host.ts";
import { concurrently } from "../../host/run.ts";
import { readState } from "../../host/state-file.ts";
import { writeState } from "../../state/records/access.ts";
import { KERNEL_STATE, type KernelRecord } from "../../state/records/network-kernel.ts";
import type { Applied, Layout } from "../layout.ts";
import { stackOf } from "./commands.ts";
import { isDhcpRunning, lansWithDhcp, serveDhcp } from "./dhcp.ts";
import { type Devices, isLoopback, isUp, readDevices, readSite, readTables, type Site } from "./facts.ts";
import { passForwardPolicy, policyChanges } from "./forward-policy.ts";
import { borrowForwarding, readForwarding, returnForwarding, startForwarding } from "./forwarding.ts";
import {
  addBridges,
  hasGuestPorts,
  isGatewayPlugged,
  lansWithBridge,
  lansWithGateway,
  plugGateway,
  prepareGateway,
  removeGateway,
} from "./gateway.ts";
import { guestsOn } from "./gateway-rules.ts";
import { HOST_TABLES, hostRules, localGuests } from "./host-rules.ts";
import { gatewayNames, innerSubnet, stampOf } from "./names.ts";
import { type Lines, withoutTable } from "./nft.ts";
import { isProxyPlugged, lansWithProxy, removeProxy, updateProxy } from "./proxy.ts";
import { applyRoutingRules } from "./routing-rules.ts";

export function applyLayout(host: Host, layout: Layout): Promise<Applied> {
  const change = { what: "write the guests' network into the kernel", undo: "tailmox network disable" };
  return host.change(change, (writer) => converge(writer, layout));
}

/** Removes everything, including isolated bridges that still have guests. Those stay without a network. */
export async function removeLayout(host: Host): Promise<void> {
  const change = { what: "remove the guests' network from the kernel", undo: "tailmox network enable" };
  await host.change(change, async (writer) => {
    const bridges = lansWithBridge(await readDevices(writer));
    await stackOf(writer).ip(bridges.map((id) => `link del ${gatewayNames(id).bridge}`));
    const { error } = await converge(writer, { self: "", nodes: [], remote: [], proxied: [] });
    // Only iptables can have failed, and no later round would try it again.
    if (error !== undefined) await passForwardPolicy(writer, false);
    await writer.remove(KERNEL_STATE.path);
  });
}

/** Whether this layout was applied completely, and nothing has been seen to disturb it since. It only reads. */
export async function isIntact(host: Reader, layout: Layout): Promise<boolean> {
  const [record, devices] = await Promise.all([readState(host, KERNEL_STATE), readDevices(host)]);
  const { gateways, proxies, routed, needsRules } = partsOf(layout, devices);
  const isPlugged =
    layout.remote.every(({ lan }) => isUp(devices.links.get(gatewayNames(lan.id).bridge))) &&
    gateways.every((remote) => isGatewayPlugged(devices, remote, layout.self)) &&
    proxies.every((proxied) => isProxyPlugged(devices, proxied, layout.self));
  if (!record || !isPlugged) return false;
  if (!needsRules) return record.applied === stampOf([layout, []]);
  const site = await readSite(host);
  if (record.applied !== stampOf([layout, rulesFor(layout, devices, site, record)])) return false;
  const checks = await Promise.all([
    readTables(host).then((tables) => HOST_TABLES.every((table) => tables.includes(table))),
    policyChanges(host, true).then(({ length }) => length === 0),
    routed.length === 0 || readForwarding(host).then((forwarding) => forwarding.includes("all")),
    ...gateways.map(({ lan }) => site.routes.includes(innerSubnet(lan.id))),
    ...gateways.map(
      (remote) => guestsOn(layout.self, remote).length === 0 || isDhcpRunning(host, remote.lan.id),
    ),
  ]);
  return checks.every(Boolean);
}

function partsOf(layout: Layout, devices: Devices) {
  const gateways = layout.remote.filter(({ guests }) => guests.length > 0);
  const proxies = layout.proxied.filter(({ guests }) => guests.length > 0);
  const routed = [...localGuests(layout), ...(layout.forwarded ?? [])].map(({ address }) => address);
  // A bridge stays for as long as it has guests, because Proxmox cannot plug a running guest back in.
  const occupied = lansWithBridge(devices).filter((id) => hasGuestPorts(devices, id));
  const bridges = [...new Set([...layout.remote.map(({ lan }) => lan.id), ...occupied])];
  const needsRules = [gateways, proxies, routed, occupied].some(({ length }) => length > 0);
  return { gateways, proxies, routed, bridges, needsRules };
}

function rulesFor(layout: Layout, devices: Devices, site: Site, record: KernelRecord): Lines {
  const macs = new Map(site.routed.map((name) => [name, devices.links.get(name)?.address]));
  const except = forwardersOf(record);
  return hostRules(layout, {
    site,
    bridges: partsOf(layout, devices).bridges,
    ...(except && { notRouter: { except, macs } }),
  });
}

/** The devices that forwarded before, or undefined unless forwarding is on only for the guests. */
function forwardersOf({ forwarding }: KernelRecord): Lines | undefined {
  return forwarding?.isShared ? undefined : forwarding?.devices;
}

/** The order keeps the host closed at every moment: forwarding is on only while the rules for it are in place. */
async function converge(writer: Writer, layout: Layout): Promise<Applied> {
  const [previous, devices, forwarding] = await Promise.all([
    readState(writer, KERNEL_STATE),
    readDevices(writer),
    readForwarding(writer),
  ]);
  const { gateways, proxies, routed, needsRules } = partsOf(layout, devices);
  const save = (record: KernelRecord) => writeState(writer, KERNEL_STATE, record);

  const borrowed = await borrowForwarding(writer, devices, forwarding, previous?.forwarding, routed);
  if (borrowed && routed.length === 0) await returnForwarding(writer, borrowed);
  const record: KernelRecord = borrowed && routed.length > 0 ? { forwarding: borrowed } : {};
  await save(record);

  await removeUnwanted(writer, devices, layout);
  await addBridges(
    writer,
    devices,
    layout.remote.map(({ lan }) => lan.id),
  );
  const site = needsRules ? await readSite(writer) : undefined;
  const rules = site ? rulesFor(layout, devices, site, record) : [];
  if (site) {
    await concurrently(gateways, (remote) => prepareGateway(writer, devices, layout, remote, site));
    await stackOf(writer).nft(rules);
    await concurrently(gateways, (remote) =>
      plugGateway(writer, remote, layout.self, isLoopback(site.resolver)),
    );
  } else {
    const tables = await readTables(writer);
    await stackOf(writer).nft(HOST_TABLES.filter((table) => tables.includes(table)).flatMap(withoutTable));
  }
  await applyRoutingRules(writer, layout, forwardersOf(record));
  if (routed.length > 0 && !forwarding.includes("all")) await startForwarding(writer);

  // One LAN's failure here must not keep the guests of the others from being reachable.
  const results = await Promise.allSettled([
    passForwardPolicy(writer, needsRules),
    ...proxies.map((proxied) => updateProxy(writer, devices, layout, proxied)),
    ...gateways.map((remote) => serveDhcp(writer, remote.lan, guestsOn(layout.self, remote))),
  ]);
  const found = results.flatMap((result) => (result.status === "fulfilled" && result.value) || []);
  const applied = {
    proxied: found.flatMap(({ proxied }) => proxied),
    conflicts: found.flatMap(({ conflicts }) => conflicts),
  };
  const failed = results.find((result) => result.status === "rejected");
  if (failed) return { ...applied, error: reasonOf(failed.reason) };
  await save({ ...record, applied: stampOf([layout, rules]) });
  return needsRules ? applied : { ...applied, isUnused: true };
}

async function removeUnwanted(writer: Writer, devices: Devices, layout: Layout): Promise<void> {
  const { gateways, proxies, bridges } = partsOf(layout, devices);
  const others = (ids: readonly number[], wanted: readonly { lan: { id: number } }[]) =>
    new Set(ids.filter((id) => !wanted.some(({ lan }) => lan.id === id)));
  for (const id of others(lansWithProxy(devices), proxies)) await removeProxy(writer, devices, id);
  for (const id of others([...lansWithGateway(devices), ...(await lansWithDhcp(writer))], gateways))
    await removeGateway(writer, devices, id);
  const unused = lansWithBridge(devices).filter((id) => !bridges.includes(id));
  await stackOf(writer).ip(unused.map((id) => `link del ${gatewayNames(id).bridge}`));
}
