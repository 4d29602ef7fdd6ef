/** What a failover does about the guests' network cards (src/guest-network/rewire.ts). None of it may keep a guest from starting. */

import type { Cluster } from "../cluster/cluster.ts";
import { readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { formatBriefly } from "../cluster/guests/remarks.ts";
import { misplacedCards } from "../cluster/guests/wiring.ts";
import { reasonOf } from "../errors.ts";
import { confirmRoutes } from "../guest-network/confirm.ts";
import { offsiteEntries, recordMoves, repairCards, settleCards } from "../guest-network/rewire.ts";
import { untilPrepared } from "../guest-network/wait.ts";
import type { Host } from "../host/host.ts";
import type { Step } from "../host/step.ts";
import { type GuestId, readSetup } from "../pve/guests/guest.ts";
import { listRunning } from "../pve/membership.ts";
import type { Candidates } from "./plan/find.ts";
import type { Outage } from "./plan/outage.ts";
import type { Planned } from "./plan/place.ts";

/** It precedes the reassignment, which changes the bridges. */
export function prepareNetwork(cluster: Cluster, placed: readonly Planned[]): Step[] {
  const moves = placed.flatMap(({ move }) => move ?? []);
  if (moves.length === 0) return [];
  const step: Step = {
    name: "network",
    title: `prepare the network of ${formatBriefly(moves.map(({ guest }) => guest.id))}`,
    usually: "usually 3 s",
    do: async () => {
      const table = await recordMoves(cluster, moves);
      // A guest also starts on a bridge whose gateway is late, and is reachable as soon as that appears.
      const waits = [...Map.groupBy(moves, ({ node }) => node)].map(([name, own]) =>
        cluster
          .node(name)
          .then((node) =>
            untilPrepared(
              node,
              own.flatMap((move) => offsiteEntries(table, move)),
            ),
          )
          .then(
            () => [],
            (error: unknown) => [reasonOf(error)],
          ),
      );
      const late = (await Promise.all(waits)).flat();
      return late.length === 0
        ? "prepared"
        : { warning: `NOT prepared, but the guests start anyway: ${late.join("; ")}` };
    },
  };
  return [step];
}

/**
 * For a guest that has not changed its bridges on its way to `node`, because HA or an interrupted run has moved it. With
 * a damaged table it does nothing, because the plan then has only guests whose cards need no table.
 */
export async function settleBeforeStart(cluster: Cluster, node: Host, guest: GuestId): Promise<void> {
  if (!(await readClusterFacts(cluster.here)).network) return;
  // HA may have started it since the plan. Changing only its file would hide that it is on the wrong LAN.
  if ((await listRunning(node)).includes(guest.id)) await repairCards(cluster, guest.id);
  else await settleCards(cluster, node, guest);
}

/** The steps that follow all starts. They only warn. `unrouted` gets the addresses whose route is not confirmed. */
export async function closingSteps(
  cluster: Cluster,
  { nodes }: Outage,
  { placed, byHa, earlier }: Candidates,
  unrouted: string[],
): Promise<Step[]> {
  const { network } = await readClusterFacts(cluster.here);
  if (!network) return [];
  const exposed = byHa
    .filter(({ guest, from }) => guest.home !== from && misplacedCards(network, guest).length > 0)
    .map(({ guest }) => guest);
  const resumed = earlier.filter(({ guest }) =>
    network.cards.some((one) => one.guest === guest && one.offsite),
  );
  const moved = [
    ...new Set([...placed.flatMap(({ move }) => move?.guest.id ?? []), ...resumed.map(({ guest }) => guest)]),
  ];
  const repairs = exposed.map(
    ({ id, title }): Step => ({
      name: `cards of ${id}`,
      title: `plug the cards of ${title}, which HA has moved, into the right bridges`,
      usually: "usually 2 s",
      optional: `cards of ${id}`,
      do: async () => {
        const isRepaired = await repairCards(cluster, id);
        return isRepaired
          ? "plugged in"
          : { warning: "NOT changed, because the guest is busy. The network service tries again" };
      },
    }),
  );
  const ids = [...moved, ...exposed.map(({ id }) => id)];
  if (ids.length === 0) return [];
  const confirm = confirmRoutes(cluster, ids, unrouted);
  const settleAndConfirm: Step["do"] = async (here, onProgress) => {
    const config = await cluster.config();
    for (const id of moved.filter((one) => config.homes.has(one))) {
      const guest = await readSetup(config, id);
      if (!nodes.includes(guest.home)) await settleCards(cluster, await cluster.node(guest.home), guest);
    }
    return confirm.do(here, onProgress);
  };
  return [...repairs, { ...confirm, do: settleAndConfirm }];
}
