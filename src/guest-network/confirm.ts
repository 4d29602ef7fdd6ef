import type { Cluster } from "../cluster/cluster.ts";
import { whyUnreachable } from "../cluster/guests/reach.ts";
import { UserError } from "../errors.ts";
import type { Step } from "../host/step.ts";
import { listRunning } from "../pve/membership.ts";
import { readNetwork } from "../state/records/network.ts";
import { ALONE_MS, advertisesAlone, untilRouted } from "./wait.ts";

/**
 * The last step of a failover or a migration, so that it delays no guest. It only warns, because the guests run either
 * way. It adds the addresses whose route it has not seen to `unrouted`.
 */
export function confirmRoutes(cluster: Cluster, ids: readonly string[], unrouted: string[]): Step {
  return {
    name: "routes",
    title: "check that the tailnet routes the guests' addresses to their new node",
    usually: "usually 5 s",
    optional: "routes",
    do: async () => {
      const [table, { homes }] = await Promise.all([readNetwork(cluster.here), cluster.config()]);
      const offsite = (table?.cards ?? []).filter(
        (card) => ids.includes(card.guest) && card.offsite && !whyUnreachable(card.guest, card.key, card),
      );
      const checks = [...Map.groupBy(offsite, ({ guest }) => homes.get(guest))].map(async ([node, own]) => {
        if (node === undefined) return { cards: [], missing: [] };
        const running = await cluster
          .node(node)
          .then(listRunning)
          .catch(() => undefined);
        if (!running) return { cards: own, missing: own };
        const cards = own.filter(({ guest }) => running.includes(guest));
        const isAlone = node === cluster.here.name && (await advertisesAlone(cluster, cards));
        return {
          cards,
          isAlone,
          missing: await untilRouted(cluster, node, cards, isAlone ? ALONE_MS : undefined),
        };
      });
      const results = await Promise.all(checks);
      const addressesOf = (which: "cards" | "missing") =>
        results.flatMap((one) => one[which].flatMap(({ address }) => address ?? []));
      const [all, missing] = [addressesOf("cards"), addressesOf("missing")];
      unrouted.push(...missing);
      if (missing.length === 0)
        return all.length > 0 ? `confirmed for ${all.join(", ")}` : "no route to check";
      if (results.every(({ isAlone }) => isAlone)) {
        throw new UserError("E_NETWORK", `${cluster.here.name} advertises ${missing.join(", ")}`, {
          likely: "no other node is online to confirm that the tailnet has accepted that",
          fix: `connect to ${missing[0]} from a tailnet device. If that fails: tailmox doctor`,
        });
      }
      throw new UserError("E_NETWORK", `the route to ${missing.join(", ")} is not confirmed`, {
        likely:
          "the tailnet has not approved it, or the guest's node does not answer, so devices may not reach the guest",
        fix: "tailmox doctor shows the cause, and tailmox tailnet policy apply adds the approval",
      });
    },
  };
}
