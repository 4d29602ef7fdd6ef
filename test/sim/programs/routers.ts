import { addCard, macOf } from "../cards.ts";
import type { GuestSpec, Simulator } from "../simulator.ts";
import type { Program, SimNode } from "../world.ts";

/* A guest that is the router of its site. While it runs on none of the site's nodes, they reach only each other. */

export async function addRouter(sim: Simulator, id: string, spec: GuestSpec = {}): Promise<void> {
  await sim.addGuest(id, spec);
  makeRouter(sim.node(spec.on ?? "pve1"), id);
}

export function makeRouter(host: SimNode, id: string): void {
  addCard(host, id, `${host.site.prefix}.1`);
  routeThrough(host, id, macOf(id));
}

/** For a guest that has this card already. */
export function routeThrough({ world, site }: SimNode, id: string, mac: string): void {
  world.addresses.set(mac, `${site.prefix}.1`);
  world.routers.set(site.id, { guest: id, wasRunning: true });
  for (const node of world.nodes) {
    if (node.site.id === site.id) node.site = { ...site, gatewayMac: mac };
    node.sync();
  }
}

/** Asking is what lets corosync notice a change. */
export function tick({ world, site }: SimNode): void {
  world.hasRouter(site.id);
}

export const overrides: Record<string, Program> = {
  ip({ world, node: { site }, args }) {
    if (!world.routers.has(site.id) || args.join(" ") !== "-json neigh show") return undefined;
    const entry = world.hasRouter(site.id)
      ? { lladdr: site.gatewayMac, state: ["REACHABLE"] }
      : { state: ["FAILED"] };
    return JSON.stringify([{ dst: `${site.prefix}.1`, dev: "vmbr0", ...entry }]);
  },
};
