/**
 * What the owner is told about a node that was removed while it was off, and has booted again. A primary has quorum alone,
 * and any node may start guests without it. Nothing stops them unattended: this node cannot see the rightful instances,
 * and a node without /etc/pve rejects its key too.
 */

import { formatGuests, listed } from "../format.ts";
import type { Gathered, Probe } from "../host/gather.ts";
import { LIST_GUEST_PROCESSES } from "../host/programs.ts";
import { usableState } from "../host/state-file.ts";
import { parseGuestProcesses } from "../pve/guests/processes.ts";
import { HA_RESOURCES, requestedState } from "../pve/ha/resources.ts";
import type { Problem } from "../state/problem.ts";
import { NEEDED_STATE } from "../state/records/no-quorum.ts";

export const SHUT_OUT = "shut-out";

export interface RemovedNode {
  readonly name: string;
  /** The VMIDs of its running guests, and of those that it needs for its connection. */
  readonly running: readonly string[];
  readonly needed: readonly string[];
  readonly underHa: readonly string[];
}

/** What to ask such a host. It may be one that is no longer among the inspected nodes. */
export const REMOVED_PROBES = {
  guestProcesses: { argv: LIST_GUEST_PROCESSES, seconds: 6 },
  neededGuests: { argv: ["cat", "--", NEEDED_STATE.path], seconds: 5 },
  ha: { argv: ["cat", "--", HA_RESOURCES], seconds: 5 },
} as const satisfies Record<string, Probe>;

export function parseRemovedNode(name: string, gathered: Pick<Gathered, "answers"> | undefined): RemovedNode {
  const text = (probe: keyof typeof REMOVED_PROBES) => gathered?.answers.get(probe)?.stdout ?? "";
  const running = parseGuestProcesses(text("guestProcesses")).map(({ id }) => id);
  const needs = usableState(NEEDED_STATE, text("neededGuests"))?.neededGuests ?? [];
  return {
    name,
    running: running.toSorted((a, b) => Number(a) - Number(b)),
    needed: needs.filter(({ node }) => node === name).map(({ guest }) => guest),
    underHa: running.filter((id) => requestedState(text("ha"), id) !== undefined),
  };
}

export function describeSecondInstances({ name, running }: RemovedNode): string {
  return running.length === 0
    ? `If ${name} starts its former guests, they can run on two nodes at once.`
    : `It runs ${formatGuests(running)}, which may also run in the cluster. What is written to one instance is missing in the other, and two instances destroy a disk on shared storage.`;
}

/** A router stays on, or the owner would lose the connection before the second command. */
export function shutdownCommands({ running, needed, underHa }: RemovedNode): string[] {
  const ids = running.filter((id) => !needed.includes(id));
  const plain = ids.filter((id) => !underHa.includes(id));
  return [
    ...ids.filter((id) => underHa.includes(id)).map((id) => `ha-manager set ${id} --state stopped`),
    ...(plain.length > 0 ? [`tailmox guest shutdown ${plain.join(" ")}`] : []),
  ];
}

export function retireAdvice(node: RemovedNode): string {
  return [...shutdownCommands(node), "tailmox leave --accept-risk no-contact"].join("; ");
}

/** `rejecting` are the nodes that refuse this one's root key, while it sees no other node. */
export function shutOutProblem(node: RemovedNode, rejecting: readonly string[]): Problem {
  const { name } = node;
  const [other] = rejecting;
  return {
    id: SHUT_OUT,
    level: "broken",
    members: [name],
    guests: node.running,
    what:
      `${name} was probably removed from the cluster: it sees no other node, ` +
      `and ${listed(rejecting)} ${rejecting.length === 1 ? "rejects" : "reject"} its root SSH key`,
    why: describeSecondInstances(node),
    // The rollback of a join looks the same from here, and this node's guests are then the only instances.
    fix:
      `on ${other}: tailmox status. If ${other} is in no cluster, let it join again with tailmox setup. ` +
      `If it shows a cluster without ${name}, run on ${name}: ${retireAdvice(node)}`,
  };
}
