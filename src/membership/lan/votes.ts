import type { Cluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import type { Step } from "../../host/step.ts";
import { inTailnetRange } from "../../ip.ts";
import { qdeviceAddress } from "../../pve/corosync/conf.ts";
import { tooOldToDisarm } from "../../pve/ha/disarm.ts";
import { untilVoting } from "../qdevice/steps.ts";
import type { LanNode } from "./nodes.ts";

/**
 * Plans what becomes of the QDevice and of HA during a move. The QDevice stays in place: it knows the nodes by their IDs
 * and uses a connection of its own (docs/dev/facts/corosync.md#changing-links). Without it, two nodes would have no vote to
 * spare just while their links change, and HA cannot be disarmed on every release.
 */
export async function planVotes(
  cluster: Cluster,
  conf: string,
  nodes: readonly LanNode[],
): Promise<{ readonly steps: Step[]; readonly losses: string[] }> {
  const ha = await haLines(cluster, nodes);
  const address = qdeviceAddress(conf);
  if (address === undefined) return { steps: [], losses: ha };
  const hosts = nodes.map(({ host }) => host);
  const silent = await untilVoting(hosts, 0);
  if (silent.length > 0) {
    const line = `!! The QDevice at ${address} stays configured, but its vote does not reach ${silent.join(", ")} now. tailmox doctor shows why.`;
    return { steps: [], losses: [line, ...ha] };
  }
  const step: Step = {
    name: "QDevice",
    title: "check that the vote of the QDevice still reaches all nodes",
    usually: "usually 1 s",
    // Going back would not bring the vote back, and an unfinished move would block joins.
    optional: "QDevice",
    do: async () => {
      const lost = await untilVoting(hosts, 30_000);
      if (lost.length === 0) return `${address} is voting`;
      throw new UserError("E_VERIFY_FAILED", `the vote of ${address} no longer reaches ${lost.join(", ")}`, {
        likely: "the QDevice host is down, or the nodes have no route to it",
        fix: `on ${lost[0]}, run tailmox doctor`,
      });
    },
  };
  const path = inTailnetRange(address) ? ", over the tailnet" : ", outside the tailnet";
  return {
    steps: [step],
    losses: [`The QDevice keeps voting, and the nodes keep reaching it at ${address}${path}.`, ...ha],
  };
}

async function haLines(cluster: Cluster, nodes: readonly LanNode[]): Promise<string[]> {
  if (!(await cluster.ha.isUsed())) return [];
  const old = await tooOldToDisarm(cluster.here, nodes);
  if (old.length === 0) return ["HA is disarmed while the links change."];
  return [
    `!! HA may stay armed, because disarming it needs Proxmox VE 9.2 on ${old.join(", ")}. ` +
      "A node that loses quorum for a minute during the move then reboots. An edit that costs quorum is rolled back at once.",
  ];
}
