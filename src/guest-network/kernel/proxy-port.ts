/** Plugs a proxy into its home LAN in the way that Proxmox plugs in a guest (docs/dev/facts/guest-network.md#kernel). */

import { UserError } from "../../errors.ts";
import type { Writer } from "../../host/host.ts";
import { runOrThrow } from "../../host/run.ts";
import type { ProxiedLan } from "../layout.ts";
import ADD_VLAN_BRIDGE from "./add-vlan-bridge.pl" with { type: "text" };
import { failure, TIMEOUT } from "./commands.ts";
import type { Devices } from "./facts.ts";
import { proxyNames } from "./names.ts";
import type { Lines } from "./nft.ts";

export interface Socket {
  /** The bridge that takes the port. */
  readonly master: string;
  readonly mtu: number;
  /** The `bridge` commands that put the port into its VLAN. */
  readonly vlans: Lines;
}

/** Returns undefined unless the LAN's bridge is a Linux bridge. */
export function socketOf({ links }: Devices, { lan, bridge }: ProxiedLan): Socket | undefined {
  const link = links.get(bridge);
  if (link?.linkinfo?.info_kind !== "bridge") return undefined;
  const { port } = proxyNames(lan.id);
  if (link.linkinfo.info_data?.vlan_filtering === 1) {
    const vlans = [
      `vlan del dev ${port} vid 1-4094`,
      `vlan add dev ${port} vid ${lan.vlan ?? 1} pvid untagged`,
    ];
    return { master: bridge, mtu: link.mtu, vlans };
  }
  const master = lan.vlan === undefined ? bridge : `${bridge}v${lan.vlan}`;
  return { master, mtu: (links.get(master) ?? link).mtu, vlans: [] };
}

/** Proxmox creates the bridge of a VLAN when the first guest needs it, so it may be missing after a reboot. */
export async function provideSocket(writer: Writer, devices: Devices, proxied: ProxiedLan): Promise<Socket> {
  const { lan, bridge } = proxied;
  const socket = socketOf(devices, proxied);
  if (!socket) {
    throw new UserError("E_NETWORK", `${writer.name} cannot answer for offsite guests on ${lan.subnet}`, {
      likely: devices.links.has(bridge) ? `${bridge} is not a Linux bridge` : `it has no bridge ${bridge}`,
      fix: `restore the Linux bridge ${bridge}, or run tailmox network enable if the LAN is on another bridge now`,
    });
  }
  if (!devices.links.has(socket.master))
    await runOrThrow(
      writer,
      ["perl", "-e", ADD_VLAN_BRIDGE, "--", bridge, String(lan.vlan)],
      failure(writer),
      TIMEOUT,
    );
  return socket;
}
