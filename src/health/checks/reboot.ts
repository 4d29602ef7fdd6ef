import { neededAmong } from "../../cluster/guests/boot-needs.ts";
import { inspectedNeeds } from "../../cluster/guests/probed-needs.ts";
import type { InspectedCluster, InspectedNode } from "../../cluster/inspection/inspected.ts";
import { isStarting } from "../../cluster/inspection/node-facts.ts";
import { inspectedSettings } from "../../cluster/inspection/sites.ts";
import { votesOf } from "../../cluster/inspection/votes.ts";
import { formatGuests } from "../../format.ts";
import { inTailnetRange } from "../../ip.ts";
import { reportsMask } from "../../parts/masks.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { joinObstacles, type StartObstacle, whyNotCovered } from "../../quorum/no-quorum/coverage.ts";
import { GUESTS_UNIT, START_UNIT, UNFIT_PROBLEM } from "../../state/records/no-quorum.ts";
import { START_WITHOUT_QUORUM, type StartMode } from "../../state/settings/keys.ts";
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
  const settings = inspectedSettings(facts);
  const needs = inspectedNeeds(facts.members, settings);
  return facts.members.flatMap((node): Finding[] => {
    const { name, bootNeeds, lanFallback } = node;
    if (!bootNeeds || !needsTailnetForQuorum(facts, node)) return [];
    const mode = (node.settings ?? settings).peek(START_WITHOUT_QUORUM);
    const needed = neededAmong(bootNeeds.guests, needs, settings).filter(
      ({ guest }) => whyWaiting(node, mode, guest).length > 0,
    );
    if (needed.length === 0) return [];
    const { why, fix } = joinObstacles(needed.flatMap(({ guest }) => whyWaiting(node, mode, guest)));
    const onLan = (lanFallback?.noted ?? "").split("\n").filter(Boolean).length;
    const hasLanQuorum = onLan * 2 > facts.members.length;
    const outcome = hasLanQuorum
      ? "It starts only when the nodes at this site have formed a quorum over their LAN."
      : "The node stays cut off until someone fixes it on site.";
    return [
      {
        id: "router-guest",
        level: hasLanQuorum ? "advice" : "danger",
        members: [name],
        what: `${name} depends on one of its own guests to reach the cluster: ${needed.map(({ reason }) => reason).join("; ")}`,
        why: `After a reboot that guest waits for quorum, because ${why}. ${outcome}`,
        fix: `on ${name}: ${fix} (see tailmox help start-without-quorum)`,
      },
    ];
  });
}

/** The setting alone is not enough: the node must have applied it, and found that its Proxmox fits. */
function whyWaiting(node: InspectedNode, mode: StartMode | undefined, guest: GuestSetup): StartObstacle[] {
  const { name, bootNeeds, applied } = node;
  const masked = [GUESTS_UNIT, START_UNIT].find((unit) => reportsMask(name, applied?.parts ?? [], unit));
  if (masked)
    return [{ why: `${masked} is masked`, fix: `systemctl unmask ${masked}; tailmox config apply` }];
  if (applied?.parts.some(({ problems }) => problems.some(({ id }) => id === UNFIT_PROBLEM)))
    return [{ why: `the tailmox on ${name} does not fit its Proxmox`, fix: "update tailmox" }];
  const obstacles = whyNotCovered(mode, guest);
  if (obstacles.length > 0 || bootNeeds?.hasStartUnit !== false) return obstacles;
  return [{ why: `${START_UNIT} is not enabled on ${name}`, fix: "tailmox config apply" }];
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
