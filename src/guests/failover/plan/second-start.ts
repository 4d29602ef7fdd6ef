/** What the plan of a failover says about the guests that their old node may run as well, or cannot do without. */

import { formatGuests } from "../../../format.ts";
import type { ClusterFacts } from "../../../model/guests/cluster-facts.ts";
import { isRouter, startsWithoutQuorum } from "../../../model/placement/routers.ts";
import type { GuestSetup } from "../../../pve/guests/guest.ts";

export function withoutQuorumWarnings(facts: ClusterFacts, guests: readonly GuestSetup[]): string[] {
  const covered = guests.filter((guest) => startsWithoutQuorum(facts, guest));
  return [...Map.groupBy(covered, ({ home }) => home)].map(
    ([node, own]) =>
      `!! Even if ${node} is powered off now, ${formatGuests(own.map(({ id }) => id))} can run twice: ` +
      `if ${node} boots without contact, it starts ${own.length === 1 ? "that guest" : "them"} without quorum.`,
  );
}

export function neededGuestWarnings(facts: ClusterFacts, guests: readonly GuestSetup[]): string[] {
  return guests.flatMap((guest) => {
    const { id, title, home } = guest;
    if (isRouter(facts, guest))
      return (
        `!! The exception is ${title}, the router of ${home}, which tailmox never stops there. If it runs there when the nodes ` +
        `reconnect, it returns to ${home} by itself: the instance that you start now is then stopped, and its changes are saved.`
      );
    return facts.needed.some((one) => one.guest === id && one.node === home)
      ? `!! ${home} needs ${title} to join the tailnet. When ${home} is back, fail that guest back before you reboot the node.`
      : [];
  });
}

export function formatSkippedRouter({ id, title, home }: GuestSetup): string {
  return (
    `Skipped because it is the router of ${home}, and starts there without quorum: ${title}. ` +
    `To include it, name it: tailmox failover ${home} ${id}`
  );
}
