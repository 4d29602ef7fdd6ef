/**
 * Measures whether two hosts are at one site. An equal subnet, an equal MAC address of the router and an equal public
 * address all occur at different sites, so the evidence is the path that packets take, and how long they need.
 */

import { z } from "zod";
import { gather, type Probe } from "../../host/gather.ts";
import { parseJson } from "../../host/json.ts";
import { parseAddresses } from "../../host/network.ts";
import { parseEchoes } from "../../host/ping.ts";
import { covers, isPrivate, isTailnetAddress, parsePrefix, publicAmong } from "../../ip.ts";
import { parsePongs } from "../../tailnet/cli/ping.ts";
import { parseStatus } from "../../tailnet/cli/tailnet.ts";

/** What one host has found out about another. */
interface Evidence {
  /** The shortest round-trip time. Load and queues only ever lengthen it. */
  readonly fastestMs: number;
  /** Where the other host answers: in one of this host's subnets, at another private address, or at a public one. */
  readonly path: "subnet" | "private" | "public" | "relayed";
  /** Whether the internet sees both under one IPv4 address, or undefined if that is not known. */
  readonly sharesAddress: boolean | undefined;
}

/** A LAN answers faster than the first of these, and hardly any internet connection faster than the second. */
export const [LAN_MS, INTERNET_MS] = [1.5, 4];

/** Returns undefined if the evidence fits both answers. */
export function showsOneSite({ fastestMs, path, sharesAddress }: Evidence): boolean | undefined {
  if (fastestMs < LAN_MS) return true;
  // Wi-Fi and powerline adapters are as slow as the internet.
  if (path === "subnet" && sharesAddress) return true;
  // With two public addresses, this is a site with two uplinks or a VPN within a town.
  if ((path === "subnet" || path === "private") && fastestMs <= INTERNET_MS)
    return sharesAddress === false ? undefined : true;
  // The customers of a carrier-grade NAT share an address, and so do two subnets that a firewall keeps apart.
  if (sharesAddress !== undefined) return sharesAddress ? undefined : false;
  return fastestMs > INTERNET_MS && path !== "relayed" ? false : undefined;
}

/** Returns the evidence for each address that answers. It takes about 2 s, and needs no tailmox on any of the hosts. */
export async function readEvidence(
  from: Parameters<typeof gather>[0],
  addresses: readonly string[],
): Promise<Map<string, Evidence>> {
  const probes: Record<string, Probe> = {
    addresses: { argv: ["ip", "-json", "address", "show"], seconds: 10 },
    status: { argv: ["tailscale", "status", "--json"], seconds: 10 },
    netmap: { argv: ["tailscale", "debug", "netmap"], seconds: 10 },
  };
  for (const [index, address] of addresses.entries()) {
    probes[`echo${index}`] = {
      argv: ["ping", "-n", "-c", "15", "-i", "0.1", "-W", "1", address],
      seconds: 10,
    };
    if (isTailnetAddress(address))
      probes[`pong${index}`] = {
        argv: ["tailscale", "ping", "-c", "3", "--timeout=2s", address],
        seconds: 10,
      };
  }
  const answers = (await gather(from, probes, 15_000))?.answers;
  const text = (probe: string) => answers?.get(probe)?.stdout ?? "";
  const own = parseAddresses(text("addresses"));
  const endpoints = parseStatus(text("status"))?.endpoints ?? [];
  const peers = netmapJson.safeParse(parseJson(text("netmap"))).data?.Peers ?? [];
  return new Map(
    addresses.flatMap((address, index) => {
      const pongs = parsePongs(text(`pong${index}`));
      // Pongs pass a firewall that drops pings, but their times are rounded to milliseconds.
      const times = [
        ...parseEchoes(text(`echo${index}`)).map(({ ms }) => ms),
        ...pongs.map(({ ms }) => ms + 0.5),
      ];
      const last = pongs.at(-1)?.path;
      if (times.length === 0 || (isTailnetAddress(address) && !last)) return [];
      const peer = peers.find(({ Addresses }) => Addresses?.includes(`${address}/32`));
      const evidence: Evidence = {
        fastestMs: Math.min(...times),
        path: last && last.kind !== "direct" ? "relayed" : pathTo(last ? hostOf(last.via) : address, own),
        sharesAddress: sharesAddress(own, endpoints.map(hostOf), (peer?.Endpoints ?? []).map(hostOf)),
      };
      return [[address, evidence] as const];
    }),
  );
}

/** Source: docs/dev/facts/tailscale.md#endpoints. */
const netmapJson = z.object({
  Peers: z
    .array(z.object({ Addresses: z.array(z.string()).nullish(), Endpoints: z.array(z.string()).nullish() }))
    .nullish(),
});

type OwnAddresses = ReturnType<typeof parseAddresses>;

/** The address in ADDRESS:PORT or [ADDRESS]:PORT. */
export function hostOf(endpoint: string): string {
  return endpoint.replace(/^\[|\]?:\d+$/g, "");
}

function pathTo(address: string, own: OwnAddresses): Evidence["path"] {
  const target = parsePrefix(address);
  // Below the tunnel, an address in the tailnet's range belongs to a carrier-grade NAT.
  if (!target || isTailnetAddress(address)) return "public";
  const subnets = own.flatMap((one) => parsePrefix(`${one.address}/${one.bits}`) ?? []);
  if (subnets.some((subnet) => covers(subnet, target))) return "subnet";
  return isPrivate(address) || /^f[cd]\w\w:/i.test(address) ? "private" : "public";
}

/** A host's endpoints include the private addresses of its own devices, which other sites use as well. */
function sharesAddress(
  own: OwnAddresses,
  mine: readonly string[],
  theirs: readonly string[],
): boolean | undefined {
  if (own.length === 0 || theirs.length === 0) return undefined;
  const publicOnes = publicAmong(mine);
  if (publicOnes.length > 0)
    return publicAmong(theirs).length > 0 ? publicOnes.some((one) => theirs.includes(one)) : undefined;
  // If the DERP servers are in a private network, so is the address under which they see a router.
  const ofRouter = mine.filter((one) => isPrivate(one) && !own.some(({ address }) => address === one));
  return ofRouter.length > 0 ? ofRouter.some((one) => theirs.includes(one)) : undefined;
}
