/** Finds the guests that the network table keeps from starting at another site, with the checks that a failover uses. */

import type { Cluster } from "../cluster/cluster.ts";
import { readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { bridgeOf, findCard } from "../cluster/guests/wiring.ts";
import { formatGuests } from "../format.ts";
import { gather } from "../host/gather.ts";
import type { Reader } from "../host/host.ts";
import { Context } from "../placement/checks/context.ts";
import { mappingFor, overrideFlag, whyNotKept, whySiteBound } from "../placement/checks/site-bound.ts";
import { NODE_PROBES, parseNodeFacts } from "../placement/node-facts.ts";
import { isSet } from "../pve/guests/config.ts";
import { isOnLan, type NetworkTable } from "../state/records/network.ts";

/** The warnings for the plan. `members` are the names of all nodes, and `online` are the possible targets. */
export async function readImpact(
  cluster: Cluster,
  table: NetworkTable,
  members: readonly string[],
  online: readonly { readonly name: string; readonly host: Reader }[],
): Promise<string[]> {
  const readHardware = online.map(async ({ name, host }) => {
    const gathered = await gather(host, { nodeHardware: NODE_PROBES.nodeHardware }, 30_000);
    return parseNodeFacts(name, gathered?.answers ?? new Map());
  });
  const [facts, nodes, lists] = await Promise.all([
    readClusterFacts(cluster.here),
    Promise.all(readHardware),
    Promise.all(members.map((name) => cluster.guests.list(name))),
  ]);
  const guests = lists.flat().filter((guest) => !isSet(guest, "template"));
  const losses = guests.flatMap((guest) => {
    const flagsByNode = Map.groupBy(
      nodes.filter(({ name }) => name !== guest.home),
      (node) => neededFlags(new Context({ ...facts, network: table }, guest, node, {}), table),
    );
    return [...flagsByNode]
      .filter(([flags]) => flags !== "")
      .map(([flags, targets]) => ({
        id: guest.id,
        home: guest.home,
        flags,
        targets: targets.map(({ name }) => name).join(" or "),
      }));
  });
  const groups = Map.groupBy(losses, ({ home, targets, flags }) => [home, targets, flags].join());
  const raw = guests.filter(({ settings }) =>
    [...settings.keys()].some((key) => /^lxc\.net.*\.link$/.test(key)),
  );
  return [
    ...[...groups.values()].flatMap(describeLosses),
    ...raw.map(
      ({ id }) =>
        `Guest ${id} has a card in lxc.net lines, which is neither isolated nor reachable at another site. Fix: replace these lines with a network card`,
    ),
  ];
}

/** The options without which a failover to the node refuses the guest's cards, or "". */
function neededFlags(context: Context, table: NetworkTable): string {
  const flags = [...context.settings].flatMap(([key, value]) => {
    const bridge = /^net\d+$/.test(key) ? bridgeOf(value) : undefined;
    if (bridge === undefined) return [];
    const card = findCard(table, context.guest, key, value);
    if (card && isOnLan(card.lan, context.node.name)) return [];
    const refusal = card ? whySiteBound(context, table, card) : whyNotKept(context, table, key, value);
    return refusal ? overrideFlag(mappingFor(context, value, bridge)) : [];
  });
  return [...new Set(flags)].join(" ");
}

/** One warning for guests that differ only in their VMID. */
function describeLosses(losses: readonly Record<"id" | "home" | "targets" | "flags", string>[]): string[] {
  if (!losses[0]) return [];
  const { home, targets, flags } = losses[0];
  const ids = losses.map(({ id }) => id);
  const price = flags.includes("--map-bridge")
    ? "a card is plugged into the network there, where its address may not work"
    : "a card is left out";
  return [
    `With the guest network, ${formatGuests(ids)} can no longer start on ${targets}, unless you accept that ${price}. In an outage: tailmox failover ${home} ${ids.join(" ")} ${flags}`,
  ];
}
