/**
 * Decides whether an instance may be stopped on a node that does not own its guest. /etc/pve is no evidence of which
 * instance is the rightful one, because pmxcfs keeps whichever database has more writes. All of this must hold:
 *
 * 1. It is not the router of its node (routers.ts).
 * 2. The same guest has just been seen running on its own node.
 * 3. A command of the owner has chosen that instance, or this node had no majority when it last owned the guest.
 *
 * Otherwise it keeps running, its volumes keep their holds, and `doctor` asks the owner.
 */

import { mayBeMigrating } from "../activity/read.ts";
import type { Cluster } from "../cluster/cluster.ts";
import type { Host, Reader } from "../host/host.ts";
import { because } from "../host/unattended.ts";
import { parseGuestConfig } from "../pve/guests/config.ts";
import { findSetup, type GuestSetup, readSetup } from "../pve/guests/guest.ts";
import { isSameGuest } from "../pve/guests/identity.ts";
import { readInstance, stopInstance } from "../pve/guests/instance.ts";
import { readGuestProcesses } from "../pve/guests/processes.ts";
import { listRunning } from "../pve/membership.ts";
import { readDecision } from "../quorum/splits/decisions.ts";
import { ADJUSTMENTS_STATE, isRecordOf } from "../state/records/adjustments.ts";
import { readFailovers, readOpenFailovers } from "../state/records/failover-file.ts";
import { willBeStarted } from "../state/records/failovers.ts";
import { isRouterOf, readUsable } from "./routers.ts";

/** What src/holds/protect.sh has noted about each guest while this node owned it. That script describes the files. */
export const OWNED = "/run/tailmox/owned";

/**
 * "spared" is a router that keeps running, and "left" is another guest about which the owner has to decide. "running" is
 * one that may not be stopped yet, and "starting" one whose start has not produced a process yet.
 */
export type StopOutcome = "off" | "stopped" | "starting" | "spared" | "left" | "running";

type Verdict = { readonly stopBecause: string } | "left" | "running";

export function keepsRunning(outcome: StopOutcome): boolean {
  return outcome === "spared" || outcome === "left" || outcome === "running";
}

/** Stops a guest on a node that does not own it, if the rules above allow that. */
export function stopSecondInstance(cluster: Cluster, node: Host, guest: string): Promise<StopOutcome> {
  return stopUnlessRouter(cluster, node, guest, () => judge(cluster, node, guest));
}

/** For a confirmed failover that is about to start the guest on this very node. */
export function stopEarlierInstance(cluster: Cluster, node: Host, guest: string): Promise<StopOutcome> {
  return stopUnlessRouter(cluster, node, guest, async () => ({
    stopBecause: "a confirmed failover starts it from a backup on the same node",
  }));
}

async function stopUnlessRouter(
  cluster: Cluster,
  node: Host,
  guest: string,
  decide: () => Promise<Verdict>,
): Promise<StopOutcome> {
  const state = await readInstance(node, guest);
  if (state !== "running") return state;
  if (await isRouterOf(cluster, node, guest)) return "spared";
  const verdict = await decide();
  if (typeof verdict === "string") return verdict;
  const wasRunning = await because(verdict.stopBecause, () => stopInstance(node, guest));
  return wasRunning ? "stopped" : "off";
}

/** For when nothing may be stopped. The volumes of a running guest must not be turned into replicas then either. */
export async function leaveRunning(cluster: Cluster, node: Host, guest: string): Promise<StopOutcome> {
  if (!(await listRunning(node)).includes(guest)) return "off";
  return (await isRouterOf(cluster, node, guest)) ? "spared" : "running";
}

/** Whether an instance that runs on this node waits for the owner's decision. */
export async function isLeftRunning(cluster: Cluster, node: Reader, guest: string): Promise<boolean> {
  return (await judge(cluster, node, guest)) === "left";
}

async function judge(cluster: Cluster, node: Reader, id: string): Promise<Verdict> {
  const config = await cluster.config();
  const guest = await findSetup(config, id);
  if (guest?.home === node.name) return "running";
  if (!guest || !(await mustGiveWay(cluster, node, guest))) return "left";
  if (await runsOnItsNode(cluster, guest))
    return { stopBecause: `it belongs to ${guest.home}, and was seen running there` };
  const start = (await readFailovers(cluster.here, id)).find(willBeStarted);
  if (!start || !(await cluster.isOnline(guest.home)) || !(await cluster.isOnline(start.serviceNode)))
    return "left";
  // This finishes the owner's command, whose start has to wait until no other instance uses a shared disk (next-action.ts).
  return guest.disks.some(({ isShared }) => isShared)
    ? { stopBecause: `the owner has chosen to start it on ${guest.home}, from the same shared disk` }
    : "running";
}

async function runsOnItsNode(cluster: Cluster, { id, home }: GuestSetup): Promise<boolean> {
  if (!(await cluster.isOnline(home))) return false;
  return (await readGuestProcesses(await cluster.node(home))).some((one) => one.id === id);
}

async function mustGiveWay({ here }: Cluster, node: Reader, guest: GuestSetup): Promise<boolean> {
  const { id } = guest;
  const own = await readMinorityConfig(node, id);
  if (own !== undefined && isSameGuest(parseGuestConfig(own), guest)) return true;
  // A failover may leave out the card by which a container is recognised, and only its record knows that.
  const departure = (await readUsable(here, ADJUSTMENTS_STATE))?.records.findLast((one) => one.guest === id);
  const isOtherGuest = departure ? !isRecordOf(departure, guest) : own !== undefined;
  const records = (await readOpenFailovers(here, id)).filter((one) => one.fromNode === node.name);
  if (records.some(({ isChosen }) => isChosen)) return true;
  if (isOtherGuest) return false;
  if (records.some(({ cause }) => cause === "failover")) return true;
  // The record may name another node, because one that loses power just after a migration boots with the guest that it
  // has given away. A decision in spite of which this node has owned the guest belongs to an earlier outage.
  const decision = await readDecision(here, id);
  if (!decision || decision.node === node.name) return false;
  return !(await node.text(`${OWNED}/${id}.known`))?.includes(decision.id);
}

/** A guest's configuration as this node last had it, if it had no majority then. */
export function readMinorityConfig(node: Reader, guest: string): Promise<string | undefined> {
  return node.text(`${OWNED}/${guest}.conf`);
}

/** The configuration with which an instance still runs on a node that has lost its guest, if that node has noted it. */
export async function readLastConfig(node: Reader, guest: string): Promise<string | undefined> {
  return (await readMinorityConfig(node, guest)) ?? node.text(`${OWNED}/${guest}.last`);
}

/** Lists the instances on this node, on any storage, that are to be stopped once their guest runs on its own node. */
export async function findForeignInstances(
  cluster: Cluster,
  except: readonly string[],
): Promise<{ id: string; runsTwice: boolean }[]> {
  const { here } = cluster;
  const config = await cluster.config();
  const isElsewhere = (id: string) =>
    !except.includes(id) && (config.homes.get(id) ?? here.name) !== here.name;
  if (!(await listRunning(here)).some(isElsewhere)) return [];
  const instances = [];
  for (const { id, isMigrating } of (await readGuestProcesses(here)).filter(({ id }) => isElsewhere(id))) {
    const guest = await readSetup(config, id);
    // A migration may have ended since the processes were listed.
    const hasEnded = isMigrating && !guest.settings.has("lock");
    if (hasEnded || (await mayBeMigrating(cluster, here, guest))) continue;
    if (await mustGiveWay(cluster, here, guest))
      instances.push({ id, runsTwice: await runsOnItsNode(cluster, guest) });
  }
  return instances;
}
