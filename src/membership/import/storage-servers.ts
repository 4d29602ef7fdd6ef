import { isIP } from "node:net";
import { z } from "zod";
import { type Reader, TRY_PORTS } from "../../host/host.ts";
import { parseJson } from "../../host/json.ts";
import { parseNeighbours } from "../../host/network.ts";
import { parseSections, setting } from "../../pve/files/section-file.ts";
import { isOneForAll, type SeenServers, serversOf } from "./same-storage.ts";

/**
 * Looks from a joiner and from a member at the servers of the cluster's storages. A private address is one machine for
 * both only where both have it in their own network with the same network card behind it. Changes nothing.
 */
export async function lookAtServers(host: Reader, member: Reader, storageCfg: string): Promise<SeenServers> {
  const storages = parseSections(storageCfg).map((storage) => ({ storage, servers: serversOf(storage) }));
  const names = [...new Set(storages.flatMap(({ servers }) => servers.map(({ host }) => host)))];
  if (names.length === 0) return { by: "", same: new Set(), answering: new Set() };
  const open = storages.filter(({ storage }) => setting(storage, "nodes") === undefined);
  const [node, here, there, answering] = await Promise.all([
    member.run(["uname", "-n"], { timeoutMs: 10_000 }),
    cardsBehind(host, names),
    cardsBehind(member, names),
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

/** By each name: its addresses, those that are not the same for everybody with the card that answers there. */
async function cardsBehind(reader: Reader, names: readonly string[]): Promise<Map<string, Set<string>>> {
  const resolved = await Promise.all(
    names.map(async (name): Promise<[string, string[]]> => {
      if (isIP(name)) return [name, [name]];
      const { stdout } = await reader.run(["getent", "ahosts", name], { timeoutMs: 10_000 });
      return [name, [...new Set(stdout.split("\n").flatMap((line) => line.split(/\s+/)[0] || []))]];
    }),
  );
  const near = [...new Set(resolved.flatMap(([, addresses]) => addresses))].filter(
    (address) => !isOneForAll(address),
  );
  // Whoever was not spoken to lately has no entry among the neighbours.
  await Promise.all(
    near.map((address) => reader.run(["ping", "-n", "-c", "1", "-W", "1", address], { timeoutMs: 5_000 })),
  );
  const [neighbours, own] = await Promise.all(
    ["neigh", "address"].map((what) => reader.run(["ip", "-json", what, "show"], { timeoutMs: 5_000 })),
  );
  const cards = new Map([...parseNeighbours(neighbours?.stdout ?? ""), ...ownCards(own?.stdout ?? "")]);
  return new Map(
    resolved.map(([name, addresses]) => [
      name,
      new Set(
        addresses.flatMap((address) => {
          if (isOneForAll(address)) return [address];
          const card = cards.get(address);
          return card === undefined || SHARED_CARDS.test(card) ? [] : [`${address} ${card}`];
        }),
      ),
    ]),
  );
}

/** Made from an address or a number, so that two networks can have the same: VRRP, containers of Docker; and none. */
const SHARED_CARDS = /^(?:00:00:5e|02:42|00:00:00:00:00:00)/;

/** This host's own addresses, with their cards: it may be the server itself. */
function ownCards(text: string): [string, string][] {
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
  const tries = servers.map(async ({ host, ports }) => {
    if (ports.length === 0) return false;
    const { stdout } = await reader.run([...TRY_PORTS, "3", host, ...ports.map(String)], {
      timeoutMs: 10_000,
    });
    return / open$/m.test(stdout);
  });
  return (await Promise.all(tries)).includes(true);
}
