import type { Call, Program, SimNode, Site, World } from "../world.ts";

/* The paths below the tunnel, as `tailscale ping` reports them (docs/dev/facts/tailscale.md#ping). */

/** A test changes these at any time. */
interface Paths {
  /** The nodes that reach all others only through a DERP relay. */
  readonly relayed: Set<string>;
  /** The ID of the site of a QDevice host that is no simulated host. By default no node is there. */
  qdeviceSite: number;
}

const worlds = new WeakMap<World, Paths>();

export function pathsOf(world: World): Paths {
  const paths = worlds.get(world) ?? { relayed: new Set<string>(), qdeviceSite: 0 };
  worlds.set(world, paths);
  return paths;
}

const QDEVICE_ADDRESS = "100.64.0.99";

function pong({ world, node, args }: Call): string {
  const peer = world.nodeAt(args.at(-1) ?? "");
  if (peer) return node.reaches(peer) ? pongFrom(node, peer.name, peer.site, peer.lanAddress) : "";
  return args.at(-1) === QDEVICE_ADDRESS && node.island === world.qdeviceIsland
    ? pongFrom(node, "qdevice", { id: pathsOf(world).qdeviceSite }, `${node.site.prefix}.99`)
    : "";
}

type Uplink = Pick<Site, "id" | "publicAddress">;

export function publicAddressOf({ id, publicAddress }: Uplink): string {
  return publicAddress ?? `203.0.113.${id}`;
}

function pongFrom(node: SimNode, name: string, site: Uplink, lanAddress: string): string {
  const { relayed } = pathsOf(node.world);
  const direct =
    site.id === node.site.id ? `${lanAddress}:41641 in 0s` : `${publicAddressOf(site)}:41641 in 20ms`;
  return `pong from ${name} via ${relayed.has(name) || relayed.has(node.name) ? "DERP(fra) in 40ms" : direct}\n`;
}

export const overrides: Record<string, Program> = {
  tailscale: (call) =>
    call.args[0] === "ping" && !call.node.stopped.has("tailscaled") ? pong(call) : undefined,
};
