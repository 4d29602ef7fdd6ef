/** The checks of network cards (pve-common, `tap_plug`). */

import { bridgeOf, isIsolated } from "../../cluster/guests/wiring.ts";
import { unix } from "../../host/unix-text.ts";
import { propertiesOf, withProperty } from "../../pve/guests/config.ts";
import { shareLan } from "../../state/records/network.ts";
import type { Check, Context } from "./context.ts";
import { choosePlug } from "./plug.ts";

export const checkNetworkCard: Check = (context, key, value) => {
  const own = bridgeOf(value);
  // A VM's card without a bridge uses QEMU's own NAT.
  if (own === undefined) return;
  const bridges = context.hardware()?.bridges;
  const { name } = context.node;
  const refuse = (why: string, fix: string, more = {}) =>
    context.changeHardware({ key, why, fix, ...more }, { without: key }, { [key]: undefined });
  const plug = choosePlug(context, key, value, own);
  if ("obstacle" in plug) {
    const { why, fix, mapping, needsHome } = plug.obstacle;
    // A guest that is migrated while it is off would be plugged into the wrong LAN at its next start.
    if (context.isPlanned) return context.blockMigration({ key, ...plug.obstacle });
    return refuse(why, fix, mapping === undefined ? {} : { override: "bridgeMap", mapping, needsHome });
  }
  const { reach, value: plugged } = plug;
  const used = reach.bridge;
  if (!bridges) return void context.cards.push(reach);
  const card = propertiesOf(plugged);
  const bridge = bridges.get(used);
  if (!bridge)
    return refuse(`${name} has no bridge ${used}`, addBridge(context, used), { override: "bridgeMap" });

  // Any other change of the bridge follows from the network table, and is undone from there (wiring.ts).
  const isMapped = reach.kind === "mapped" && used !== own;
  const moved = isMapped ? plugged : value;
  if (isMapped && !context.isPlanned) {
    const [why, fix] = bridges.has(own)
      ? [`you gave --map-bridge ${own}=${used}`, "leave out --map-bridge"]
      : [`${name} has no bridge ${own}`, addBridge(context, own)];
    context.adjust({ kind: "network", key, value: moved, summary: { with: `${key} on ${used}` }, why, fix });
  }
  const makeAware = `make ${used} on ${name} VLAN aware (System > Network)`;
  if (card.has("trunks") && bridge.vlans !== "trunks")
    return refuse(`${key} has VLAN trunks, but ${used} on ${name} is not VLAN aware`, makeAware);
  if (card.has("tag") && bridge.vlans === "none")
    return refuse(
      `${key} has a VLAN tag, but ${used} on ${name} has no port and is not VLAN aware`,
      makeAware,
    );
  context.cards.push(reach);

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
    summary: { with: `${key} ${isMapped ? `on ${used} ` : ""}at MTU ${bridge.mtu}` },
    why: `${key} has MTU ${card.get("mtu")}, but ${used} on ${name} has ${bridge.mtu}`,
    fix: `${isIsolated(plugged) ? "" : `raise the MTU of ${used} on ${name}, or `}${context.set(`--${key}`, withProperty(value, "mtu", undefined))}`,
  });
};

function addBridge({ cluster, node }: Context, bridge: string): string {
  const vnet = cluster.vnets.find(({ id }) => id === bridge);
  return vnet
    ? `add ${node.name} to the SDN zone ${vnet.zone}, and apply the SDN configuration`
    : `create the bridge ${bridge} on ${node.name} (System > Network)`;
}

/** A card in LXC's own keys. Its link may be a bridge, or a network card of the node that the container takes away. */
export const checkRawNetwork: Check = (context, key, link) => {
  const prefix = unix(/^(.+\.)link$/).exec(key)?.[1];
  if (prefix === undefined || context.isOrigin) return;
  const isTaken = context.settings.get(`${prefix}type`) === "phys";
  if (!isTaken && context.hardware()?.bridges.has(link) !== false) {
    const { cluster, node, origin } = context;
    if (cluster.network && !shareLan(cluster.network, node.name, origin))
      context.remarks.add(
        `${key} is plugged into ${link} of ${node.name}, which may be another site's network`,
      );
    return;
  }
  const why = `${key} names ${link}, an interface of ${context.origin}`;
  const fix = "replace these lines with a network card on a bridge that both nodes have";
  const keys = [...context.settings.keys()].filter((one) => one.startsWith(prefix));
  context.changeHardware(
    { key, why, fix },
    { without: link },
    Object.fromEntries(keys.map((one) => [one, undefined])),
  );
};
