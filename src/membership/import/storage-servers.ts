import { isIP } from "node:net";
import { z } from "zod";
import { serversOf, tryServer } from "../../cluster/storages/servers.ts";
import type { Reader } from "../../host/host.ts";
import { parseJson } from "../../host/json.ts";
import { parseNeighbours, resolveName } from "../../host/network.ts";
import { parseSections, setting } from "../../pve/files/section-file.ts";
import { isGlobalAddress, NOTHING_SEEN, type SeenServers } from "./same-storage.ts";

/**
 * Probes the cluster's storage servers from the joining host and from a node. A private address counts as the same
 * machine only if both find the same MAC address for it in their own network. It changes nothing.
 */
export async function probeServers(host: Reader, member: Reader, storageCfg: string): Promise<SeenServers> {
  const storages = parseSections(storageCfg).map((storage) => ({ storage, servers: serversOf(storage) }));
  const names = [...new Set(storages.flatMap(({ servers }) => servers.map(({ host }) => host)))];
  if (names.length === 0) return NOTHING_SEEN;
  const open = storages.filter(({ storage }) => setting(storage, "nodes") === undefined);
  const [node, here, there, answering] = await Promise.all([
    member.run(["uname", "-n"], { timeoutMs: 10_000 }),
    macsOf(host, names),
    macsOf(member, names),
    Promise.all(
      open.map(async ({ storage, servers }) => ((await doesAnswer(host, servers)) ? [storage.id] : [])),
    ),
  ]);
  const same = names.filter((name) =>
    [...(here.get(name) ?? [])].some((seen) => there.get(name)?.has(seen) === true),
  );
  return {
    by: node.stdout.trim().split(".")[0] ?? "",
    same: new Set(same),
    answering: new Set(answering.flat()),
  };
}

/**
 * Resolves each name to its addresses. A private address is followed by its MAC address, or dropped if that is unknown.
 */
async function macsOf(reader: Reader, names: readonly string[]): Promise<Map<string, Set<string>>> {
  const resolved = await Promise.all(
    names.map(async (name) => [name, isIP(name) ? [name] : await resolveName(reader, name)] as const),
  );
  const near = [...new Set(resolved.flatMap(([, addresses]) => addresses))].filter(
    (address) => !isGlobalAddress(address),
  );
  // The neighbour table has only addresses that were contacted recently.
  await Promise.all(
    near.map((address) => reader.run(["ping", "-n", "-c", "1", "-W", "1", address], { timeoutMs: 5_000 })),
  );
  const [neighbours, own] = await Promise.all(
    ["neigh", "address"].map((what) => reader.run(["ip", "-json", what, "show"], { timeoutMs: 5_000 })),
  );
  const macs = new Map([...parseNeighbours(neighbours?.stdout ?? ""), ...ownMacs(own?.stdout ?? "")]);
  return new Map(
    resolved.map(([name, addresses]) => [
      name,
      new Set(
        addresses.flatMap((address) => {
          if (isGlobalAddress(address)) return [address];
          const mac = macs.get(address);
          return mac === undefined || NON_UNIQUE_MACS.test(mac) ? [] : [`${address} ${mac}`];
        }),
      ),
    ]),
  );
}

/** These MAC addresses can occur in several networks: those of VRRP, those of Docker containers, and the null address. */
const NON_UNIQUE_MACS = /^(?:00:00:5e|02:42|00:00:00:00:00:00)/;

/** Lists this host's own addresses with their MAC addresses, because it may be the server itself. */
function ownMacs(text: string): [string, string][] {
  return (devicesJson.safeParse(parseJson(text)).data ?? []).flatMap(({ address, addr_info }) =>
    addr_info.flatMap(({ local }): [string, string][] =>
      local === undefined || address === undefined ? [] : [[local, address.toLowerCase()]],
    ),
  );
}

const devicesJson = z.array(
  z.object({
    address: z.string().optional(),
    addr_info: z.array(z.object({ local: z.string().optional() })).default([]),
  }),
);

async function doesAnswer(reader: Reader, servers: ReturnType<typeof serversOf>): Promise<boolean> {
  const tries = servers.map((server) => tryServer(reader, server));
  return (await Promise.all(tries)).includes(true);
}
