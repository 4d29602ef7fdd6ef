import type { Program, SimNode, World } from "../world.ts";
import { Exit } from "../world.ts";

/* Subnet routes on the tailnet (docs/dev/facts/guest-network.md#routes). The control server is on island 0. */

export class Routes {
  /** What each node's tailscaled has stored. It survives a power failure. */
  readonly advertised = new Map<SimNode, readonly string[]>();
  /** Whether the policy approves a route. */
  isApproved: (route: string) => boolean = () => true;
  /** What the control server last heard from each node, and when. */
  private readonly heard = new Map<SimNode, { readonly routes: readonly string[]; readonly atMs: number }>();
  private readonly primaries = new Map<string, SimNode>();

  constructor(private readonly world: World) {}

  /** The node to which a laptop sends its packets for a route. A dead node keeps it unless another one advertises it. */
  primaryOf(route: string): SimNode | undefined {
    this.update();
    return this.isApproved(route) ? this.primaries.get(route) : undefined;
  }

  primaryRoutesOf(node: SimNode): string[] {
    this.update();
    return [...this.primaries].flatMap(([route, one]) =>
      one === node && this.isApproved(route) ? [route] : [],
    );
  }

  update(): void {
    const nowMs = this.world.clock.monotonic();
    for (const [node, routes] of this.advertised)
      if (node.isOn && node.island === 0 && !node.stopped.has("tailscaled"))
        this.heard.set(node, { routes, atMs: nowMs });
    const isOnline = (node: SimNode) => nowMs - (this.heard.get(node)?.atMs ?? 0) < FAILOVER_MS;
    for (const route of new Set([
      ...this.primaries.keys(),
      ...[...this.heard.values()].flatMap(({ routes }) => routes),
    ])) {
      const offering = [...this.heard].flatMap(([node, { routes }]) =>
        routes.includes(route) ? [node] : [],
      );
      const ranked = [...offering.filter((node) => node === this.primaries.get(route)), ...offering];
      const primary = ranked.find(isOnline) ?? ranked[0];
      if (primary) this.primaries.set(route, primary);
      else this.primaries.delete(route);
    }
  }
}

/** How long the control server takes to give up on a node. */
const FAILOVER_MS = 20_000;
const ALLOW_ALL = {
  PacketFilterRules: [{ SrcIPs: ["*"], DstPorts: [{ IP: "*", Ports: { First: 0, Last: 65535 } }] }],
};
const EXIT_ROUTES = ["0.0.0.0/0", "::/0"];

const worlds = new WeakMap<World, Routes>();

export function routesOf(world: World): Routes {
  const routes = worlds.get(world) ?? new Routes(world);
  worlds.set(world, routes);
  return routes;
}

export function tick({ world }: SimNode): void {
  worlds.get(world)?.update();
}

export const overrides: Record<string, Program> = {
  tailscale({ world, node, args: [verb, argument = ""] }) {
    if (node.stopped.has("tailscaled")) throw new Exit("failed to connect to local tailscaled");
    const routes = routesOf(world);
    const present = routes.advertised.get(node);
    if (verb === "debug" && argument === "prefs")
      return present && JSON.stringify({ AdvertiseRoutes: present });
    if (verb === "debug" && argument === "netmap") return JSON.stringify(ALLOW_ALL);
    const given = /^--advertise-routes=(.*)$/.exec(argument)?.[1]?.split(",").filter(Boolean);
    if (verb !== "set" || !given) return undefined;
    routes.advertised.set(node, [...given, ...EXIT_ROUTES.filter((route) => present?.includes(route))]);
    routes.update();
    return "";
  },
};
