import { type Call, Exit, type Program, type SimNode, type World } from "../world.ts";
import { devicesOnLan } from "./lans.ts";

/* Storages that answer only while their server runs and can be reached (docs/dev/facts/proxmox.md#storage-servers). */

interface Server {
  readonly storage: string;
  /** It tells the server from a machine with the same address at another site. */
  readonly mac: string;
  readonly address: string;
  /** Without it, only the nodes on its LAN reach it. */
  readonly tailnetAddress?: string;
}

const servers = new WeakMap<World, Server[]>();

/** Ties a storage to a guest, a node or one of `world.devices`. */
export function serveStorage(world: World, server: Server): void {
  servers.set(world, [...(servers.get(world) ?? []), server]);
}

const isOnLan = (node: SimNode, { mac }: Server) => devicesOnLan(node).some((device) => device[1] === mac);

function reaches(node: SimNode, server: Server): boolean {
  const relays = server.tailnetAddress ? node.world.nodes.filter((other) => node.reaches(other)) : [];
  return [node, ...relays].some((one) => isOnLan(one, server));
}

function serverAt({ world }: Call, address: string | undefined): Server | undefined {
  return servers.get(world)?.find((one) => (one.tailnetAddress ?? one.address) === address);
}

/** A storage without a server always answers. */
export function isOnline(node: SimNode, storage: string): boolean {
  const server = servers.get(node.world)?.find((one) => one.storage === storage);
  return !server || reaches(node, server);
}

/** Fails a call of pvesh that lists a storage whose server is out of reach. */
export function assertOnline({ world, node, args }: Call): undefined {
  const server = servers.get(world)?.find(({ storage }) => args[1]?.endsWith(`/storage/${storage}/content`));
  if (server && !reaches(node, server)) throw new Exit(`storage '${server.storage}' is not online`, 255);
}

export const overrides: Record<string, Program> = {
  pvesh: assertOnline,
  "try-ports.pl"(call) {
    const server = serverAt(call, call.args[1]);
    return server && `${call.args[2]} ${reaches(call.node, server) ? "open" : "silent"}\n`;
  },
  ping(call) {
    const server = serverAt(call, call.args.at(-1));
    if (!server || !reaches(call.node, server)) return undefined;
    return `64 bytes from ${call.args.at(-1)}: icmp_seq=2 ttl=64 time=${isOnLan(call.node, server) ? 0.3 : 20} ms\n`;
  },
  tailscale(call) {
    const server = serverAt(call, call.args.at(-1));
    if (!server || !reaches(call.node, server)) return undefined;
    return `pong from server via ${isOnLan(call.node, server) ? server.address : "203.0.113.9"}:41641 in 1ms\n`;
  },
  ip({ world, node, args }) {
    if (!servers.has(world) || args.join(" ") !== "-json neigh show") return undefined;
    return JSON.stringify(devicesOnLan(node).map(([dst, lladdr]) => ({ dst, lladdr })));
  },
};
