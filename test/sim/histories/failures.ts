import { fillPool, freePool, WRITE_BYTES } from "../pool-space.ts";
import { fillThinPool } from "../thin-pools.ts";
import type { SimNode } from "../world.ts";
import { ANY, type Event, type Failure, pick } from "./history.ts";
import type { Setup } from "./setup.ts";

/** Lets something fail or come back. Island 0 is the internet. */
export function cause(setup: Setup, failure: Failure, event: Event): void {
  const { sim, ids } = setup;
  const on = sim.nodes.filter(({ isOn, isStandalone }) => isOn && !isStandalone);
  // Most failures hit the node that runs a guest.
  const host =
    event.node === ANY ? undefined : on.find(({ running }) => running.has(pick(ids, event.guest) ?? ""));
  const victim = host ?? pick(on, event.other) ?? sim.node("pve1");
  sim.log.push(`-- ${failure} ${EFFECTS[failure](setup, victim, event)}`);
  sim.networkChanged();
}

export function endFailures(setup: Setup): void {
  const { sim } = setup;
  sim.log.push("-- everything comes back");
  sim.qdeviceIsland = 0;
  heal(setup);
  freePools(setup);
  for (const node of poweredOff(setup)) node.boot();
  for (const node of sim.nodes) if (node.remember(faults).hasLostCorosync) node.startService("corosync");
  sim.networkChanged();
}

const faults = () => ({ hasLostCorosync: false });

/** Each returns the details for the log. */
const EFFECTS: Record<Failure, (setup: Setup, victim: SimNode, event: Event) => string> = {
  crash: (_, victim) => each([victim], (node) => node.crash()),
  boot(setup, _, event) {
    const node = pick(poweredOff(setup), event.node);
    node?.boot();
    return node?.name ?? "";
  },
  /** If no node is off, the victim's power fails for a moment. */
  "isolated boot"(setup, victim, event) {
    const node = pick(poweredOff(setup), event.node) ?? victim;
    if (setup.removed.has(node)) return "";
    node.crash();
    Object.assign(node, { island: 20 + node.id, stillConnects: undefined });
    node.boot();
    return node.name;
  },
  partition(_, victim, { other }) {
    victim.island = 1 + (other % 2);
    return `${victim.name} to island ${victim.island}`;
  },
  "one-way partition"(_, victim, { other }) {
    victim.island = 1;
    victim.stillConnects = other % 2 === 0 ? "in" : "out";
    return `${victim.name} connects only ${victim.stillConnects}`;
  },
  "block corosync"({ sim }, victim) {
    if (sim.nodes.every(({ island }) => island === 0)) victim.island = 1;
    const cutOff = sim.nodes.filter(({ island }) => island !== 0);
    return each(cutOff, (node) => Object.assign(node, { stillConnects: "both ways" }));
  },
  heal,
  "toggle the QDevice"({ sim }) {
    sim.qdeviceIsland = sim.qdeviceIsland === undefined ? 0 : undefined;
    return sim.qdeviceIsland === undefined ? "off" : "on";
  },
  "stop corosync"(_, victim) {
    victim.remember(faults).hasLostCorosync = true;
    victim.stopService("corosync");
    return victim.name;
  },
  "site loses power"(setup, victim) {
    if (sharesSiteWithQdevice(setup, victim)) setup.sim.qdeviceIsland = undefined;
    return each(siteOf(setup, victim), (node) => node.crash());
  },
  "site loses internet": cutOffSite,
  /** The router takes longer than the nodes. */
  "site gets power"(setup, _, event) {
    const first = pick(poweredOff(setup), event.node);
    if (!first) return "";
    cutOffSite(setup, first);
    return `${each(siteOf(setup, first), (node) => node.boot())}, without internet`;
  },
  /** This stands for the status that Proxmox's services write during a long outage. */
  "database gets ahead"({ sim }) {
    const writers = sim.nodes.filter(({ canWrite, island }) => canWrite && island !== 0);
    for (const { db } of writers) db.version += 1_000;
    return each(writers, (node) => node.sync());
  },
  "fill a pool"({ sim }, victim, { node, other }) {
    const full = node % 2 === 0 ? victim : (pick(sim.nodes, other) ?? victim);
    const writes = pick([0, 2, 8], other) ?? 0;
    if (!full.hasZfsPool) {
      const shares = pick([{ data: 1 }, { data: 0.96 }, { data: 0.92 }, { metadata: 0.96 }], other) ?? {};
      fillThinPool(full, shares);
      return `${full.name} has used ${JSON.stringify(shares)}`;
    }
    fillPool(full, writes * WRITE_BYTES);
    return `${full.name} has space for ${writes} writes`;
  },
  "free the pools": freePools,
};

function heal({ sim }: Setup): string {
  for (const node of sim.nodes) Object.assign(node, { island: 0, stillConnects: undefined });
  sim.qdeviceIsland &&= 0;
  return "";
}

function freePools({ sim }: Setup): string {
  return each(sim.nodes, (node) => (node.hasZfsPool ? freePool(node) : fillThinPool(node, {})));
}

/** The nodes of the site still reach each other. */
function cutOffSite(setup: Setup, member: SimNode): string {
  const island = 10 + member.site.id;
  if (sharesSiteWithQdevice(setup, member)) setup.sim.qdeviceIsland = island;
  return each(siteOf(setup, member), (node) => Object.assign(node, { island, stillConnects: undefined }));
}

function sharesSiteWithQdevice({ sim, history }: Setup, { site }: SimNode): boolean {
  return history.qdevice === "at home" && site.id === sim.node("pve1").site.id;
}

function siteOf({ sim, removed }: Setup, { site }: SimNode): SimNode[] {
  return sim.nodes.filter((node) => node.site.id === site.id && !removed.has(node));
}

function poweredOff({ sim, removed }: Setup): SimNode[] {
  return sim.nodes.filter((node) => !node.isOn && !removed.has(node));
}

function each(nodes: readonly SimNode[], action: (node: SimNode) => unknown): string {
  for (const node of nodes) action(node);
  return nodes.map(({ name }) => name).join(" ");
}
