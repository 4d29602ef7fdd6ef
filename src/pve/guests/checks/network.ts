/** The checks of network cards (pve-common, `tap_plug`). */

import { setting } from "../../files/section-file.ts";
import { propertiesOf, withProperty } from "../config.ts";
import type { Check, Context } from "./context.ts";

export const checkNetworkCard: Check = (context, key, value) => {
  const card = propertiesOf(value);
  const own = card.get("bridge");
  // A VM's card without a bridge uses QEMU's own NAT.
  const bridges = own === undefined ? undefined : context.hardware()?.bridges;
  if (own === undefined || !bridges) return;
  const { name } = context.node;
  const used = bridges.has(own) ? own : (context.options.bridgeMap?.get(own) ?? own);
  const bridge = bridges.get(used);
  const refuse = (why: string, fix: string, more = {}) =>
    context.changeHardware({ key, why, fix, ...more }, `without ${key}`, { [key]: undefined });
  if (!bridge)
    return refuse(`${name} has no bridge ${used}`, addBridge(context, used), { override: "bridgeMap" });

  const moved = withProperty(value, "bridge", used);
  if (used !== own) {
    const [why, fix] = [`${name} has no bridge ${own}`, addBridge(context, own)];
    context.adjust({ kind: "network", key, value: moved, summary: `with ${key} on ${used}`, why, fix });
  }
  const makeAware = `make ${used} on ${name} VLAN aware (System > Network)`;
  if (card.has("trunks") && bridge.vlans !== "trunks")
    return refuse(`${key} has VLAN trunks, but ${used} on ${name} is not VLAN aware`, makeAware);
  if (card.has("tag") && bridge.vlans === "none")
    return refuse(
      `${key} has a VLAN tag, but ${used} on ${name} has no port and is not VLAN aware`,
      makeAware,
    );

  // Of a VM's cards, only VirtIO has an MTU.
  const hasMtu =
    context.guest.tool === "pct" ||
    card.has("virtio") ||
    [card.get("model"), card.get("")].includes("virtio");
  if (!hasMtu || !(Number(card.get("mtu")) > bridge.mtu)) return;
  context.adjust({
    kind: "network",
    key,
    value: withProperty(moved, "mtu", String(bridge.mtu)),
    summary: `with ${key} ${used === own ? "" : `on ${used} `}at MTU ${bridge.mtu}`,
    why: `${key} has MTU ${card.get("mtu")}, but ${used} on ${name} has ${bridge.mtu}`,
    fix: `raise the MTU of ${used} on ${name}, or ${context.set(`--${key}`, withProperty(value, "mtu", undefined))}`,
  });
};

function addBridge({ cluster, node }: Context, bridge: string): string {
  const vnet = cluster.vnets.find(({ id }) => id === bridge);
  return vnet
    ? `add ${node.name} to the SDN zone ${setting(vnet, "zone")}, and apply the SDN configuration`
    : `create the bridge ${bridge} on ${node.name} (System > Network)`;
}

/** A card in LXC's own keys. Its link may be a bridge, or a network card of the node that the container takes away. */
export const checkRawNetwork: Check = (context, key, link) => {
  const prefix = /^(.+\.)link$/.exec(key)?.[1];
  if (prefix === undefined || context.isOrigin) return;
  const isTaken = context.settings.get(`${prefix}type`) === "phys";
  if (!isTaken && context.hardware()?.bridges.has(link) !== false) return;
  const why = `${key} names ${link}, an interface of ${context.origin}`;
  const fix = "replace these lines with a network card on a bridge that both nodes have";
  const keys = [...context.settings.keys()].filter((one) => one.startsWith(prefix));
  context.changeHardware(
    { key, why, fix },
    `without ${link}`,
    Object.fromEntries(keys.map((one) => [one, undefined])),
  );
};
