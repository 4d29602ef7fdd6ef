import { formatGuests } from "../../format.ts";
import { inTailnetRange } from "../../ip.ts";
import { neededGuests } from "../../pve/guests/boot-needs.ts";
import type { InspectedCluster, InspectedNode } from "../../pve/node-facts.ts";
import { isStarting } from "../../pve/node-facts.ts";
import { votesOf } from "../../pve/votes.ts";
import type { Check, Finding } from "../finding.ts";
import { instanceOf } from "./instances.ts";

/** Checks that each node would come back from a reboot, and that `tailmox upgrade` has left none unfinished. */
export const rebootChecks: readonly Check[] = [unfinishedUpgrade, routerGuests, controlServer];

function unfinishedUpgrade({ members }: InspectedCluster): Finding[] {
  // A node without quorum may still have a record that the others have deleted.
  const current = members.filter(({ quorum }) => quorum?.quorate);
  const checkpoint = (current.length > 0 ? current : members).find(({ upgrade }) => upgrade)?.upgrade;
  if (!checkpoint || !members.some(({ name }) => name === checkpoint.node)) return [];
  const ran = checkpoint.reboot?.running ?? [];
  const off = ran.filter((id) => instanceOf(members, id).runs === false);
  const stopped = ran.filter((id) => instanceOf(members, id).runs === undefined);
  const left = [
    ...(off.length > 0 ? [`${formatGuests(off)} ${off.length === 1 ? "is" : "are"} off`] : []),
    ...(stopped.length > 0 ? [`${formatGuests(stopped)} may still be stopped`] : []),
    ...(checkpoint.moving.length > 0
      ? [`${formatGuests(checkpoint.moving)} may still run on another node`]
      : []),
  ];
  return [
    {
      id: "upgrade-unfinished",
      level: "danger",
      members: [checkpoint.node],
      what: [`the upgrade of ${checkpoint.node} is not finished`, ...left].join("; "),
      why: checkpoint.reboot
        ? 'Until it is finished, guests without "Start at boot" stay off, and a new kernel is not yet the default.'
        : "Its packages may be only partly installed.",
      fix: "unless it is still running, resume it on any node: tailmox upgrade",
    },
  ];
}

function routerGuests(facts: InspectedCluster): Finding[] {
  return facts.members.flatMap((node): Finding[] => {
    const { name, bootNeeds, lanFallback } = node;
    const needed = bootNeeds && needsTailnetForQuorum(facts, node) ? neededGuests(bootNeeds) : [];
    if (needed.length === 0) return [];
    const onLan = (lanFallback?.noted ?? "").split("\n").filter(Boolean).length;
    const hasLanQuorum = onLan * 2 > facts.members.length;
    return [
      {
        id: "router-guest",
        level: hasLanQuorum ? "advice" : "danger",
        members: [name],
        what: `${name} depends on one of its own guests to reach the cluster: ${needed.map(({ reason }) => reason).join("; ")}`,
        why: hasLanQuorum
          ? "After a reboot that guest starts only when the nodes at this site have formed a quorum over their LAN."
          : "After a reboot guests start only with quorum, so the node stays cut off until someone fixes it on site.",
        fix: `run that service outside ${name}; see tailmox help upgrade`,
      },
    ];
  });
}

function controlServer(facts: InspectedCluster): Finding[] {
  const names = facts.members
    .filter((node) => needsTailnetForQuorum(facts, node) && !isStarting(node))
    .filter(({ tailnet }) => tailnet?.state === "Running" && !tailnet.self.online)
    .map(({ name }) => name);
  if (names.length === 0) return [];
  return [
    {
      id: "control-server",
      level: "danger",
      members: names,
      what: `Tailscale's control server cannot be reached from ${names.join(", ")}`,
      why: "Existing connections keep working, but a node that reboots or restarts tailscaled cannot rejoin the tailnet.",
      fix: `do not reboot until it is back; on ${names[0]}, tailscale status shows the reason`,
    },
  ];
}

/** This is false for a cluster that runs over a LAN, and for a node whose own votes are a quorum. */
export function needsTailnetForQuorum(facts: InspectedCluster, { id, address }: InspectedNode): boolean {
  const votes = votesOf(facts);
  return inTailnetRange(address) && (!votes || (votes.votes.get(id) ?? 1) < votes.neededVotes);
}
