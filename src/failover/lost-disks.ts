/** The failover of guests whose node still runs, but has lost their disks (src/storage/lost.ts). */

import type { Cluster } from "../cluster/cluster.ts";
import { reasonOf, UserError } from "../errors.ts";
import { formatGuests } from "../format.ts";
import { readNodeFacts } from "../placement/node-facts.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { readInstance, stopInstance } from "../pve/guests/instance.ts";
import { describeLost, findLostDisks, type LostDisks, lostAdvice } from "../storage/lost.ts";
import { guestsOn } from "./plan/find.ts";
import type { Outage } from "./plan/outage.ts";
import type { Failures } from "./start.ts";

/** Asks the nodes of the outage that are online. One that accepts no login keeps its guests. */
export async function readLostDisks(cluster: Cluster, { nodes, down }: Outage): Promise<LostDisks[]> {
  const config = await cluster.config();
  const found = nodes
    .filter((name) => !down.includes(name))
    .map(async (name) => {
      const guests = await guestsOn(config, name);
      const node = guests.length > 0 && (await cluster.node(name).catch(() => undefined));
      return node ? findLostDisks(config, await readNodeFacts(node, []), guests) : [];
    });
  return (await Promise.all(found)).flat();
}

/** The refusal for a run that has named none of these guests. */
export function mustBeNamed(all: readonly LostDisks[]): UserError {
  const lost = all.filter(({ guest }) => guest.home === all[0]?.guest.home);
  const guests = formatGuests(lost.map(({ guest }) => guest.id));
  return new UserError("E_NODE_ALIVE", `${lost[0]?.guest.home} is online, but cannot run ${guests}`, {
    likely: `${describeLost(lost)}. A node that is online gives up only the guests that you name`,
    fix: lostAdvice(lost),
  });
}

export function lostNotes(lost: readonly LostDisks[]): string[] {
  return [...Map.groupBy(lost, ({ guest }) => guest.home)].map(
    ([home, own]) =>
      `!! ${home} is online, but ${describeLost(own)}. tailmox powers off ${formatGuests(own.map(({ guest }) => guest.id))} there. ` +
      "What was written since the last sync is saved if the disks return, and is lost otherwise.",
  );
}

/**
 * HA must have let go of these guests. One that does not stop stays on its node: it may still answer on the network, and
 * would continue if the pool returned.
 */
export async function stopOnOldNode(
  cluster: Cluster,
  guests: readonly GuestSetup[],
  failures: Failures,
): Promise<void> {
  const stop = async ({ id, home }: GuestSetup) => {
    try {
      const node = await cluster.node(home);
      await stopInstance(node, id);
      if ((await readInstance(node, id)) !== "off") throw new Error("its process is still there");
    } catch (error) {
      failures.set(
        id,
        `guest ${id} could not be stopped on ${home}: ${reasonOf(error)} (a guest that waits for a failed pool ends only with its node, so reset ${home} or power it off)`,
      );
    }
  };
  await Promise.all(guests.map(stop));
}
