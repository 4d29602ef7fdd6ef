import { GRACE_MS } from "../../../src/guest-network/watch.ts";
import { macOf } from "../cards.ts";
import { advertisersOf, proxiesOf } from "../guest-network.ts";
import { routesOf } from "../programs/routes.ts";
import type { Simulator } from "../simulator.ts";

const OWNERS_ROUTES = ["10.1.0.0/16", "0.0.0.0/0", "::/0"];

/** The services need a moment to follow the cluster, so a rule counts as broken only after this time. */
const LAG_MS = 6_000;
const UNMOUNTED = "without /etc/pve";

/** A route is meant to outlast a restart of pve-cluster. */
const lagOf = (rule: string) => LAG_MS + (rule.endsWith(UNMOUNTED) ? GRACE_MS : 0);

/**
 * What must hold in every history with `tailmox network enable`, for guests whose home is the site of pve1:
 *
 * 1. No guest is on another site's LAN, unless HA or an administrator has put it there, or `remove` has warned of it.
 * 2. At most one running node advertises an address, and only with quorum.
 * 3. The routes that the owner advertises stay.
 * 4. No node is the proxy of a guest that is at home.
 * 5. In the end, a guest on an isolated bridge has its route, and its proxy if a node is at home.
 */
export class NetworkInvariants {
  private sinceMs = new Map<string, number>();
  private violation: string | undefined;

  constructor(
    private readonly sim: Simulator,
    guests: readonly string[],
  ) {
    for (const node of sim.nodes) routesOf(sim).advertised.set(node, OWNERS_ROUTES);
    sim.clock.every(2_000, () => {
      const nowMs = sim.clock.monotonic();
      const broken = [...this.lostRoutes(), ...guests.flatMap((id) => this.brokenBy(id))];
      this.sinceMs = new Map(broken.map((rule) => [rule, this.sinceMs.get(rule) ?? nowMs]));
      this.violation ??= broken.find((rule) => nowMs - (this.sinceMs.get(rule) ?? nowMs) >= lagOf(rule));
    });
  }

  private lostRoutes(): string[] {
    const { advertised } = routesOf(this.sim);
    return this.sim.nodes
      .filter((node) => !OWNERS_ROUTES.every((route) => advertised.get(node)?.includes(route)))
      .map(({ name }) => `${name} has lost a route of the owner`);
  }

  private brokenBy(id: string): string[] {
    const { sim } = this;
    const address = sim.addresses.get(macOf(id)) ?? "";
    const isHome = (name = "") =>
      sim.nodes.find((node) => node.name === name)?.site.id === sim.node("pve1").site.id;
    const advertisers = advertisersOf(sim, address).map((name) => sim.node(name));
    const strays = sim.nodes.filter(
      ({ name, ports }) =>
        !isHome(name) && ports.some(({ guest, bridge }) => guest === id && bridge === "vmbr0"),
    );
    const isByOthers = () =>
      sim.log.some((line) =>
        /HA recovers|^-- (?:move|migrate) by hand|^-- mv |would start on another site's LAN/.test(line),
      );
    return [
      ...strays.filter(() => !isByOthers()).map(({ name }) => `guest ${id} is on the LAN of ${name}`),
      ...advertisers
        .filter(({ isQuorate }) => !isQuorate)
        .map(
          ({ name, isMounted }) =>
            `${name} advertises ${address} ${isMounted ? "without quorum" : UNMOUNTED}`,
        ),
      // After a forced quorum, each side of a split brain may own the guest.
      ...(new Set(advertisers.map(({ ring }) => ring)).size < advertisers.length
        ? [`${address} is advertised twice`]
        : []),
      ...proxiesOf(sim, address)
        .filter((name) => isHome(sim.node(name).db.guests.get(id)?.node))
        .map((name) => `${name} is the proxy of guest ${id}, which is at home`),
    ];
  }

  check(): void {
    if (this.violation) throw new Error(this.violation);
  }

  /** Returns whether any guest is offsite. */
  assertReachable(): boolean {
    const { sim } = this;
    const hasHomeNode = sim.nodes.some(
      (node) => node.isQuorate && !node.isStandalone && node.site.id === sim.node("pve1").site.id,
    );
    const offsite = sim.nodes
      .filter(({ isQuorate }) => isQuorate)
      .flatMap((node) => node.ports.map((port) => ({ node, ...port })))
      .filter(
        ({ node, guest, bridge }) => bridge !== "vmbr0" && node.db.guests.get(guest)?.node === node.name,
      );
    for (const { node, guest, mac } of offsite) {
      const address = sim.addresses.get(mac) ?? "";
      if (routesOf(sim).primaryOf(`${address}/32`) !== node) throw new Error(`guest ${guest} has no route`);
      if (hasHomeNode && proxiesOf(sim, address).length !== 1) throw new Error(`guest ${guest} has no proxy`);
    }
    return offsite.length > 0;
  }
}
