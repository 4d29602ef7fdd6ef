/** What the plan of a failover says about the guests that their old node may run as well, or cannot do without. */

import type { ClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import type { Inspection } from "../../cluster/inspection/inspect.ts";
import type { Partition } from "../../cluster/inspection/partitions.ts";
import { formatGuests } from "../../format.ts";
import { isRouter, startsWithoutQuorum } from "../../placement/routers.ts";
import { parseCorosyncConf } from "../../pve/corosync/conf.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { formatNames, lanFallbackWarnings, primaryWarnings } from "../../quorum/splits/force-quorum.ts";
import { withVerb } from "./outage.ts";

export function secondStartWarnings(
  inspection: Inspection,
  partition: Partition,
  facts: ClusterFacts,
  guests: readonly GuestSetup[],
): string[] {
  const missing = inspection.facts.members.filter(({ name }) => !partition.names.includes(name));
  const warnings = [
    ...withoutQuorumWarnings(facts, guests),
    ...qdeviceWarnings(inspection, partition),
    ...primaryWarnings(partition),
    ...lanFallbackWarnings(partition.quorate ? [] : missing),
  ];
  const outcome =
    "When the nodes reconnect, this failover stands: tailmox stops those instances and saves their changes.";
  return warnings.length > 0 ? [...warnings, outcome] : [];
}

/**
 * The QDevice does not know which nodes have the newer /etc/pve. If half of the nodes miss the failover, it can later give
 * them quorum, and they start the guests from their old configuration.
 */
function qdeviceWarnings({ facts }: Inspection, partition: Partition): string[] {
  const names = facts.members.map(({ name }) => name).filter((name) => !partition.names.includes(name));
  const hasQdevice = parseCorosyncConf(partition.members[0].facts.conf ?? "")?.qdevice === true;
  if (!hasQdevice || names.length < partition.names.length) return [];
  return [
    `!! If the QDevice gives ${formatNames({ names })} quorum while ${withVerb(partition.names, "is", "are")} offline, ` +
      "these guests start there a second time.",
  ];
}

function withoutQuorumWarnings(facts: ClusterFacts, guests: readonly GuestSetup[]): string[] {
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
