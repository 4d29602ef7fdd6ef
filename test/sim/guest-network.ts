import { parseState } from "../../src/host/state-file.ts";
import type { Card, NetworkTable } from "../../src/state/records/network.ts";
import { NETWORK_STATUS, type NetworkStatus } from "../../src/state/records/network-status.ts";
import { macOf } from "./cards.ts";
import { routesOf } from "./programs/routes.ts";
import type { SimNode, World } from "./world.ts";

/* What tests ask about the guests' network. */

/** The table that describes the simulated sites, with each guest's present site as its home. */
export function tableOf(world: World): NetworkTable {
  const nodes = world.nodes.filter(({ isStandalone }) => !isStandalone);
  const sites = new Map(nodes.map(({ site }) => [site.id, site]));
  const cards = [...world.node("pve1").db.guests].flatMap(([guest, { node }]): Card[] => {
    const [mac, address] = [macOf(guest), world.addresses.get(macOf(guest))];
    return address
      ? [{ guest, key: "net0", mac, lan: world.node(node).site.id, address, addressFrom: "traffic" }]
      : [];
  });
  return {
    schemaVersion: 1,
    nodes: Object.fromEntries(nodes.map(({ name, address }) => [name, address])),
    lans: [...sites.values()].map(({ id, prefix, gatewayMac }) => ({
      id,
      subnet: `${prefix}.0/24`,
      gateway: `${prefix}.1`,
      gatewayMac,
      bridges: Object.fromEntries(
        nodes.filter(({ site }) => site.id === id).map(({ name }) => [name, "vmbr0"]),
      ),
    })),
    cards,
  };
}

export function statusOf(node: SimNode): NetworkStatus | undefined {
  return parseState(NETWORK_STATUS, node.read(NETWORK_STATUS.path));
}

/** The running nodes that advertise the /32 of an address. */
export function advertisersOf(world: World, address: string): string[] {
  const { advertised } = routesOf(world);
  return world.nodes
    .filter((node) => node.isOn && advertised.get(node)?.includes(`${address}/32`))
    .map(({ name }) => name);
}

/** The running nodes that answer for an address on their LAN. */
export function proxiesOf(world: World, address: string): string[] {
  return world.nodes
    .filter((node) => statusOf(node)?.proxied.some((one) => one.address === address))
    .map(({ name }) => name);
}

/** Where a guest's cards are plugged in, as "NODE:BRIDGE". */
export function plugsOf(world: World, id: string): string[] {
  return world.nodes.flatMap(({ name, ports }) =>
    ports.filter(({ guest }) => guest === id).map(({ bridge }) => `${name}:${bridge}`),
  );
}
