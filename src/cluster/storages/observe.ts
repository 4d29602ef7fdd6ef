/** Finds out from one node which machine is behind each storage (docs/dev/facts/proxmox.md#storage-servers). It only reads. */

import { isIP } from "node:net";
import { UserError } from "../../errors.ts";
import { gather } from "../../host/gather.ts";
import type { Reader } from "../../host/host.ts";
import { parseAddresses, parseNeighbours, resolveName } from "../../host/network.ts";
import { pingHost } from "../../host/ping.ts";
import { commandFailed, runOrThrow } from "../../host/run.ts";
import { isTailnetAddress } from "../../ip.ts";
import { isOn } from "../../pve/files/section-file.ts";
import { networkCardsOf } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import type { Observer, ProbeResult } from "../../state/records/storages.ts";
import { wakePath } from "../../tailnet/cli/ping.ts";
import type { ClusterFacts } from "../guests/cluster-facts.ts";
import { CONFIG_PROBES, parseGuestConfigs } from "../guests/guest-configs.ts";
import { INTERNET_MS, LAN_MS } from "../sites/evidence.ts";
import { allServersOf, parseMounts, type StorageServer, tryServer } from "./servers.ts";

/** Returns the node's record. It probes only the servers that `isDue` selects by their last result, and new ones. */
export async function observe(
  host: Reader,
  node: string,
  cluster: ClusterFacts,
  isDue: (last: ProbeResult) => boolean,
): Promise<Observer> {
  const tables = await Promise.all(["/etc/fstab", "/proc/mounts"].map((path) => host.text(path)));
  const mounts = parseMounts(tables.join("\n"), cluster.storages);
  const servers = [
    ...cluster.storages.flatMap((one) => (isOn(one, "disable") ? [] : allServersOf(cluster, one))),
    ...mounts,
    // This node may be the one that exports what the others mount.
    ...cluster.observers.flatMap((one) => (one.id === node ? [] : one.mounts)),
  ];
  const known = cluster.observers
    .find(({ id }) => id === node)
    ?.sightings.filter(({ guest }) => guest === undefined || cluster.homes.has(guest));
  let guests: ReturnType<typeof readGuests> | undefined;
  const results = [...Map.groupBy(servers, (one) => one.host)].map(async ([name, same]) => {
    const last = known?.find(({ id }) => id === name);
    if (last && !isDue(last)) return last;
    guests ??= readGuests(host);
    const server = { host: name, ports: [...new Set(same.flatMap(({ ports }) => ports))] };
    const seen = await identify({ host, node, cluster, guests: await guests }, server);
    return last && !replaces(seen, last) ? last : seen;
  });
  return {
    id: node,
    mounts,
    sightings: (await Promise.all(results)).sort((a, b) => (a.id < b.id ? -1 : 1)),
  };
}

/** Adds what the nodes have not recorded yet, for example because a storage is new. It never throws. */
export async function withNewServers(cluster: ClusterFacts, hosts: readonly Reader[]): Promise<ClusterFacts> {
  const looks = hosts.map((host) => observe(host, host.name, cluster, () => false).catch(() => []));
  const all = [...cluster.observers, ...(await Promise.all(looks)).flat()];
  return { ...cluster, observers: [...new Map(all.map((one) => [one.id, one])).values()] };
}

/** A server that is switched off has not moved, and one that is busy answers as late as a distant one. */
function replaces(seen: ProbeResult, last: ProbeResult): boolean {
  if (seen.kind === "unknown" || (last.isConfirmed && !seen.isConfirmed)) return false;
  return !(seen.kind === "far" && last.kind === "guest");
}

async function readGuests(host: Reader): Promise<readonly GuestSetup[]> {
  const configs = parseGuestConfigs((await gather(host, CONFIG_PROBES, 15_000))?.answers);
  if (configs) return configs.guests;
  throw new UserError("E_PVE_DOWN", `the guests' configurations could not be read on ${host.name}`, {
    likely: "pve-cluster is restarting, or /etc/pve hangs",
    fix: "tailmox doctor",
  });
}

interface Viewpoint {
  readonly host: Reader;
  readonly node: string;
  readonly cluster: ClusterFacts;
  readonly guests: readonly GuestSetup[];
}

async function identify(from: Viewpoint, server: StorageServer): Promise<ProbeResult> {
  const { host, guests } = from;
  const unknown = { id: server.host, kind: "unknown" } as const;
  const [address] = isIP(server.host) ? [server.host] : await resolveName(host, server.host);
  if (address === undefined) return unknown;
  const isOnTailnet = isTailnetAddress(address);
  const path = isOnTailnet ? (await wakePath(host, address, 3)).at(-1)?.path : undefined;
  // The other end of a direct tunnel is the server's address on its LAN, if this node is on that LAN too.
  const endpoint = path?.kind === "direct" ? path.via.replace(/^\[|\]?:\d+$/g, "") : undefined;
  const [isOpen, { rttMs }] = await Promise.all([
    tryServer(host, { ...server, host: address }),
    pingHost(host, address, 3),
  ]);
  const show = async (what: string) =>
    (await runOrThrow(host, ["ip", "-json", what, "show"], commandFailed(host))).stdout;
  const [addresses, neighbours] = await Promise.all([show("address"), show("neigh")]);
  const found = {
    id: server.host,
    ...(isOpen && { isConfirmed: true }),
    ...(isOnTailnet && { isOnTailnet }),
  };
  if (parseAddresses(addresses).some((one) => one.address === address)) return { ...found, kind: "node" };
  const mac = parseNeighbours(neighbours).get(endpoint ?? address);
  const fastestMs = Math.min(...rttMs);
  const isFar = rttMs.length > 0 && fastestMs > INTERNET_MS;
  const guest = mac
    ? guests.find((one) => networkCardsOf(one).some((card) => card.mac === mac))
    : guests.find((one) => !isFar && hasAddress(from, one, endpoint ?? address));
  if (guest) return { ...found, kind: "guest", guest: guest.id };
  if (fastestMs < LAN_MS || (mac && !isFar)) return { ...found, kind: "near" };
  // A relay delays the pings of the machine next door, and a slow neighbour is either busy or behind a tunnel.
  return isFar && !mac && (!path || endpoint) ? { ...found, kind: "far" } : unknown;
}

/** This finds a guest of the node that is stopped, or that the node reaches through a router, as in another VLAN. */
function hasAddress(
  { cluster, node }: Viewpoint,
  { id, home, settings }: GuestSetup,
  address: string,
): boolean {
  if (home !== node) return false;
  if (cluster.network?.cards.some((card) => card.guest === id && card.address === address)) return true;
  return [...settings].some(
    ([key, value]) => /^(?:net|ipconfig)\d/.test(key) && value.includes(`=${address}/`),
  );
}
