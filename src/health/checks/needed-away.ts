/** Checks for nodes that depend on a guest which belongs to another node now, usually after a failover. */

import { inspectedNeeds } from "../../cluster/guests/probed-needs.ts";
import type { InspectedCluster, InspectedNode } from "../../cluster/inspection/inspected.ts";
import { inspectedSettings } from "../../cluster/inspection/sites.ts";
import { isSameSite } from "../../cluster/sites/sites.ts";
import { configPath } from "../../pve/guests/guest.ts";
import type { GuestProcess } from "../../pve/guests/processes.ts";
import { isOpen } from "../../state/records/failovers.ts";
import type { Finding } from "../finding.ts";

type Nodes = readonly InspectedNode[];

/** A node reaches the address of an offsite guest only through the tailnet, which it cannot join without that guest. */
export function neededGuestsAway({ members }: InspectedCluster): Finding[] {
  const settings = inspectedSettings({ members });
  const owners = members.find(({ quorum, owners }) => quorum?.quorate && owners)?.owners;
  // A node that answers has a working router, and a guess is too little to refuse every upgrade.
  const servers = inspectedNeeds(members, settings).filter(({ isRouter, isGuess }) => !isRouter && !isGuess);
  return servers.flatMap(({ guest, node }): Finding[] => {
    const owner = owners?.get(guest);
    if (owner === undefined || isSameSite(settings, node, owner) !== false) return [];
    return [
      {
        ...{ id: "needed-guest-away", level: "danger", guest, members: [node] },
        what: `${node} needs guest ${guest} to join the tailnet, but that guest is on ${owner}, at another site`,
        why: `It is the node's DNS or control server, so ${node} may stay cut off after a reboot.`,
        fix: `before you reboot ${node}, let it use another server, or run: tailmox migrate ${guest} ${node}`,
      },
    ];
  });
}

/** Replaces the advice to stop a second instance if that is the node's router. `owner` is null for a deleted guest. */
export function strayRouterAdvice(
  members: Nodes,
  node: string,
  process: GuestProcess,
  owner: string | null,
): Pick<Finding, "why" | "fix"> | undefined {
  const { id } = process;
  const needs = [
    ...inspectedNeeds(members, inspectedSettings({ members })),
    ...members.flatMap(({ bootNeeds }) => bootNeeds?.recorded ?? []),
  ];
  const records = members.flatMap(({ failovers }) => failovers?.records.filter(isOpen) ?? []);
  const isRouter =
    needs.some((one) => one.isRouter && one.guest === id && one.node === node) ||
    records.some((one) => one.obstacle?.kind === "router runs" && one.guest === id && one.fromNode === node);
  if (!isRouter) return undefined;
  const way =
    owner === null
      ? `Save its configuration, for example from a backup, as ${configPath(process, node)}`
      : `To keep that instance, and save the other one: tailmox failback ${node} ${id}`;
  return {
    why: `It is the router of ${node}, which lacks its configuration, and stays cut off if it cannot start it again.`,
    fix: `do not stop it, and do not reboot ${node}. ${way}`,
  };
}
