import type { InspectedNode } from "../../../../src/cluster/inspection/inspected.ts";
import type { Partition } from "../../../../src/cluster/inspection/partitions.ts";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost, type Transport } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { fakeHost } from "../../fake-host.ts";
import { clusterOf } from "../../health/cluster-of.ts";

/** The corosync.conf of pve1, pve2 and so on, which have these votes. */
export function confWith(votes: readonly number[], qdeviceVotes = 0): string {
  const nodes = votes.map(
    (count, at) =>
      ` node {\n name: pve${at + 1}\n nodeid: ${at + 1}\n quorum_votes: ${count}\n ring0_addr: 100.64.0.${at + 1}\n }\n`,
  );
  const device = qdeviceVotes ? `device {\n votes: ${qdeviceVotes}\n net {\n host: 100.64.0.9\n }\n }\n` : "";
  return `totem {\n cluster_name: lab\n config_version: 1\n}\nquorum {\n ${device}}\nnodelist {\n${nodes.join("")}}\n`;
}

/** pve1 on its own, with one vote and without quorum. */
export function partitionOf(
  own: Partial<InspectedNode>,
  transport: Transport = fakeHost({}, {}).transport,
): Partition {
  const [facts] = clusterOf({ pve1: own }).members;
  if (!facts) throw new Error("the cluster has no node");
  const shell = openHost(transport, openGate(noJournal), noJournal);
  const members = [{ facts, shell, quorum: undefined, running: [] }] as const;
  return { members, ids: [1], names: ["pve1"], votes: 1, quorate: false };
}
