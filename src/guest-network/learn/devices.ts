/** A node's network devices, and how a bridge and a VLAN tag map to them (docs/dev/facts/guest-network.md#bridges-and-vlans). */

import { isIPv4 } from "node:net";
import { z } from "zod";
import { isGuestPortName } from "../../host/cabling.ts";
import type { Argv, Reader } from "../../host/host.ts";
import { parseJson } from "../../host/json.ts";
import { commandFailed, runOrThrow } from "../../host/run.ts";
import type { Plug } from "./plugs.ts";

export interface Device {
  readonly name: string;
  /** Such as "bridge", "vlan" or "openvswitch". A physical card has none. */
  readonly kind: string | undefined;
  readonly mac: string;
  /** The bridge of which it is a port. */
  readonly master: string | undefined;
  /** The spanning tree keeps it from forwarding. */
  readonly isBlocked: boolean;
  /** For a VLAN device, the device below it and the tag. */
  readonly parent: string | undefined;
  readonly vlan: number | undefined;
  readonly addresses: readonly { readonly address: string; readonly bits: number }[];
  readonly hasIpv6: boolean;
  /** The ranges of VLANs that it carries, if it is a port of a VLAN-aware bridge. */
  readonly carries?: readonly z.output<typeof rangeJson>[];
}

/** A bridge, or one VLAN of it, on one node. */
export interface Segment {
  readonly bridge: string;
  readonly vlan: number | undefined;
}

/** A device on which frames reach a segment, with the tag that they need there. */
export interface Way {
  readonly device: string;
  readonly vlan?: number | undefined;
}

/** Throws E_COMMAND_FAILED, so that a failure is never taken for a node without bridges. */
export async function readDevices(node: Reader): Promise<Device[]> {
  const rows = await readJson(node, ["ip", "-json", "-details", "address", "show"], z.array(deviceJson));
  const aware = rows.flatMap(({ ifname, linkinfo }) => (linkinfo?.info_data?.vlan_filtering ? ifname : []));
  const ports = aware.length > 0 ? await readJson(node, SHOW_VLANS, portsJson) : [];
  return rows.map(({ ifname, address, master, link, linkinfo, addr_info }) => ({
    name: ifname,
    kind: linkinfo?.info_kind,
    mac: address,
    master,
    isBlocked: linkinfo?.info_slave_data?.state === "blocking",
    parent: link ?? undefined,
    vlan: linkinfo?.info_kind === "vlan" ? linkinfo.info_data?.id : undefined,
    addresses: addr_info.flatMap(({ local, prefixlen }) =>
      isIPv4(local) ? { address: local, bits: prefixlen } : [],
    ),
    hasIpv6: addr_info.some(({ local, scope }) => local.includes(":") && scope === "global"),
    ...(aware.includes(master ?? "") && {
      carries: ports.find((port) => port.ifname === ifname)?.vlans ?? [],
    }),
  }));
}

/** The IPv4 default routes. Throws E_COMMAND_FAILED. */
export function readDefaultRoutes(node: Reader) {
  const route = z.object({ dev: z.string().optional(), gateway: z.string().optional() });
  const routes = z
    .array(route.extend({ nexthops: z.array(route).default([]) }))
    .transform((all) => all.flatMap(({ nexthops, ...own }) => [own, ...nexthops]));
  return readJson(node, ["ip", "-json", "route", "show", "default"], routes);
}

async function readJson<T>(node: Reader, argv: Argv, schema: z.ZodType<T>): Promise<T> {
  const result = await runOrThrow(node, argv, commandFailed(node), { timeoutMs: 15_000 });
  const parsed = schema.safeParse(parseJson(result.stdout));
  if (parsed.success) return parsed.data;
  throw commandFailed(node)(argv.join(" "), "its output has an unknown format", result);
}

const SHOW_VLANS = ["bridge", "-json", "-compressvlans", "vlan", "show"] as const;
const rangeJson = z.object({
  vlan: z.int(),
  vlanEnd: z.int().optional(),
  flags: z.array(z.string()).default([]),
});
const portsJson = z.array(z.object({ ifname: z.string(), vlans: z.array(rangeJson).default([]) }));

const deviceJson = z.object({
  ifname: z.string(),
  address: z.string().default(""),
  master: z.string().optional(),
  link: z.string().nullish(),
  linkinfo: z
    .object({
      info_kind: z.string().optional(),
      info_data: z
        .object({ id: z.number().optional(), vlan_filtering: z.number().optional() })
        .optional()
        .catch(undefined),
      info_slave_data: z.object({ state: z.unknown().optional() }).optional(),
    })
    .optional(),
  addr_info: z
    .array(
      z.object({
        local: z.string().default(""),
        prefixlen: z.int().default(32),
        scope: z.string().optional(),
      }),
    )
    .default([]),
});

/** Such as "vmbr0" or "vmbr0.20". */
export function segmentName({ bridge, vlan }: Segment): string {
  return vlan === undefined ? bridge : `${bridge}.${vlan}`;
}

export function isSameSegment(one: Segment, other: Segment): boolean {
  return one.bridge === other.bridge && one.vlan === other.vlan;
}

/** The ports of a bridge that lead out of the node. */
export function uplinksOf(devices: readonly Device[], bridge: string): Device[] {
  return devices.filter(({ name, master }) => master === bridge && !isGuestPortName(name));
}

/** The devices on which the node itself can have an address in a segment. */
export function ownDevicesOf(devices: readonly Device[], { bridge, vlan }: Segment): Device[] {
  if (vlan === undefined) return devices.filter(({ name }) => name === bridge);
  return [
    ...devices.filter(({ name }) => name === `${bridge}v${vlan}`),
    ...devices.filter((device) => device.parent === bridge && device.vlan === vlan),
  ];
}

export function addressesOn(devices: readonly Device[], segment: Segment): Device["addresses"] {
  return ownDevicesOf(devices, segment).flatMap(({ addresses }) => addresses);
}

/** How the node reaches everyone in a segment, and the MAC address that it has there. `plugs` are those of its guests. */
export function waysInto(devices: readonly Device[], plugs: readonly Plug[], segment: Segment) {
  const [own] = ownDevicesOf(devices, segment);
  if (own) return { mac: own.mac, ways: [{ device: own.name }] };
  const bridge = devices.find(({ name }) => name === segment.bridge);
  // A VLAN-aware bridge drops the node's frames of a VLAN in which it has no device, so they go to the ports directly.
  const { vlan } = segment;
  const uplinks = uplinksOf(devices, segment.bridge).filter(({ isBlocked }) => !isBlocked);
  const guests = plugs.flatMap((plug): Way[] => {
    const port = devices.find(({ name }) => name === plug.port);
    if (plug.bridge !== segment.bridge || !port) return [];
    if (plug.vlan === vlan) return [{ device: plug.port }];
    // A card without a tag gets all VLANs, which is how a router in a VM is usually connected.
    if (plug.vlan !== undefined) return [];
    // With Proxmox's firewall, the VLANs are set on the link to the card's own bridge.
    const link = devices.find(({ name }) => name === port.master?.replace(/^fwbr(\d+)i/, "fwpr$1p"));
    return wayThrough(port.name, port.carries ?? link?.carries, vlan);
  });
  const ways = [...uplinks.flatMap(({ name, carries }) => wayThrough(name, carries, vlan)), ...guests];
  return { mac: bridge?.mac ?? "", ways: bridge ? ways : [] };
}

/** A frame that bypasses the bridge must leave a port as the bridge would send it: tagged, untagged or not at all. */
function wayThrough(device: string, carries: Device["carries"], tag: number | undefined): Way[] {
  if (!carries || tag === undefined) return [{ device, vlan: tag }];
  const range = carries.find(({ vlan, vlanEnd = vlan }) => vlan <= tag && tag <= vlanEnd);
  if (!range) return [];
  return [range.flags.includes("Egress Untagged") ? { device } : { device, vlan: tag }];
}
