/** Keeps the record of this node's LANs (src/state/records/node-lans.ts). It only reads, and sends ARP requests. */

import { createHash } from "node:crypto";
import type { Cluster } from "../cluster/cluster.ts";
import { readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { readSites } from "../cluster/sites/sites.ts";
import { clock } from "../host/clock.ts";
import { usableState } from "../host/state-file.ts";
import type { Part, PartContext, PartPlan } from "../parts/part.ts";
import { attempt, readAttempts } from "../parts/runner.ts";
import { LOCATION_STATE } from "../state/records/location.ts";
import { type Lan, readNetwork } from "../state/records/network.ts";
import { NODE_LANS_STATE, type NodeLans } from "../state/records/node-lans.ts";
import { SITE } from "../state/settings/keys.ts";
import { type Discovery, discoverOn } from "./lans.ts";
import { segmentName } from "./learn/devices.ts";
import { plugsOf } from "./learn/plugs.ts";

export const nodeLansPart: Part = {
  id: "node-lans",
  title: "the record of its LANs",
  settings: [SITE],
  plan,
};

const TASK = "recording its own LANs";
/** One run of the timer falls into this time, which needs no record of the last look. */
const [DAY_MS, DUE_MS] = [86_400_000, 7 * 60_000];

async function plan({ cluster, node }: PartContext): Promise<PartPlan> {
  const { here } = cluster;
  const sites = await readSites(here);
  // The table of the guest network has the LANs itself.
  if (sites.all.length < 2 || (await readNetwork(here))) return { steps: [] };
  const state = cluster.state(NODE_LANS_STATE);
  const [stored, digest] = await Promise.all([state.read(), readDigest(cluster, node)]);
  const old = stored?.nodeLans.find((one) => one.node === node);
  const isCurrent = old?.digest === digest && !(old.isIncomplete && clock.now() % DAY_MS < DUE_MS);
  if (isCurrent || !(await readAttempts(here, TASK)).isDue) return { steps: [] };
  const title = `record the LANs of ${node}`;
  const record = async () => {
    const { lans, skipped } = await discoverOwnLans(cluster, node, old?.lans);
    const own: NodeLans = { node, digest, ...(skipped.length > 0 && { isIncomplete: true }), lans };
    await state.update({ what: title, undo: "nothing" }, (now) => {
      const others = (now?.nodeLans ?? []).filter((one) => one.node !== node && sites.votes.has(one.node));
      return { ...now, nodeLans: [...others, own].sort((a, b) => a.node.localeCompare(b.node)) };
    });
    return "recorded";
  };
  return { steps: [{ title, do: () => attempt(here, TASK, record) }], isBookkeeping: true };
}

/** It reads only files, because the timer runs every few minutes. The record of the location has the node's router. */
async function readDigest(cluster: Cluster, node: string): Promise<string> {
  const { here } = cluster;
  const [interfaces, location, guests] = await Promise.all([
    here.text("/etc/network/interfaces"),
    here.text(LOCATION_STATE.path),
    cluster.guests.list(node),
  ]);
  const { neighbours = [] } = usableState(LOCATION_STATE, location) ?? {};
  const routers = neighbours.map(({ latest }) => `${latest.network} ${latest.router}`);
  // The node's own configuration says nothing about the subnet of a VLAN in which only guests have an address.
  const segments = guests.flatMap(plugsOf).map((plug) => `${segmentName(plug)} ${plug.gateway ?? ""}`);
  const facts = [interfaces ?? "", ...[...new Set([...routers, ...segments])].sort()];
  return createHash("sha256").update(facts.join("\n")).digest("hex").slice(0, 16);
}

/** It also works on a host that is in no cluster. A `known` LAN stays while its router is silent. */
export async function discoverOwnLans(
  cluster: Cluster,
  node: string,
  known: readonly Lan[] = [],
): Promise<Discovery> {
  const [guests, { vnets }] = await Promise.all([cluster.guests.list(node), readClusterFacts(cluster.here)]);
  const before = { schemaVersion: 1 as const, nodes: {}, lans: [...known], cards: [] };
  return discoverOn([{ name: node, host: cluster.here, guests }], before, [], vnets);
}

export async function readApprovedSubnets(cluster: Cluster): Promise<readonly string[]> {
  return (await cluster.state(NODE_LANS_STATE).read())?.approvedSubnets ?? [];
}

/** The next host cannot see the policy, and learns from this that the guest network needs no further change of it. */
export function recordApprovedSubnets(cluster: Cluster, subnets: readonly string[]): Promise<void> {
  const change = { what: "record that the policy has the rules for guests", undo: "nothing" };
  return cluster.state(NODE_LANS_STATE).update(change, (now) => ({
    nodeLans: [],
    ...now,
    approvedSubnets: [...new Set([...(now?.approvedSubnets ?? []), ...subnets])],
  }));
}
