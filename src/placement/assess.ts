/**
 * Decides whether a guest can start on another node, from which data, and without what. Every command that starts, moves
 * or vouches for a guest asks here. It is pure: the facts come from src/cluster/guests/cluster-facts.ts and node-facts.ts.
 *
 * checks/ has the single checks, and remedies/ the changes to disks and pools that improve the result. selection.ts
 * says whether a failover starts a guest that nobody has named, and `needsConsent` in assessment.ts whether what a
 * guest lacks counts against it.
 */

import type { ClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { backingOf, servingGuests } from "../cluster/storages/locate.ts";
import { byBootOrder, type GuestSetup, haServiceId } from "../pve/guests/guest.ts";
import { isRecoveredByHa, nodeAffinityOf, preferredNodes } from "../pve/ha/rules.ts";
import { replicatedDisks, stepOf } from "../replica-plan/plan.ts";
import { describeObstacles } from "../replica-plan/wording.ts";
import { hasListedReplicas, hasPoolFor } from "../storage/probed.ts";
import { propertiesOn } from "../storage/properties.ts";
import {
  type Assessment,
  type AssessOptions,
  dataTimeOf,
  isRisky,
  type Source,
  withoutData,
} from "./assessment.ts";
import { Context } from "./checks/context.ts";
import { checkCpuCount, checkDefaultArch, checkKvm, checkMachine, checkMemory } from "./checks/cpu.ts";
import { checkBootDevice } from "./checks/devices.ts";
import { checkHostCode } from "./checks/files.ts";
import { withFirstMirrors } from "./checks/first-mirrors.ts";
import { checkKey } from "./checks/keys.ts";
import { useMirrors } from "./checks/mirrors.ts";
import { checkSpace } from "./checks/space.ts";
import { checkAvoided, checkHa, checkProperties } from "./checks/state.ts";
import { replicaNodes } from "./checks/unreplicated.ts";
import { checkVolumes } from "./checks/volumes.ts";
import { withItems } from "./left-out.ts";
import { memoryNeedOf } from "./memory.ts";
import type { NodeFacts } from "./node-facts.ts";
import { failsOverUnasked, whyOnlyByName } from "./selection.ts";

export function assessGuest(
  cluster: ClusterFacts,
  guest: GuestSetup,
  node: NodeFacts,
  options: AssessOptions = {},
): Assessment {
  const context = new Context(cluster, guest, node, options);
  const source = checkVolumes(context);
  const { obstacles } = context;
  const plan = context.isPlanned ? undefined : context.plan;
  // Without its data, nothing else about the guest matters on this node.
  if (source.kind === "none") return { ...withoutData(node.name, obstacles, [...context.unknowns]), plan };
  if (guest.tool === "qm")
    for (const check of [checkDefaultArch, checkCpuCount, checkMachine]) check(context);
  for (const [key, value] of context.settings) checkKey(context, key, value);
  if (guest.tool === "qm") for (const check of [checkKvm, checkBootDevice]) check(context);
  checkHostCode(context);
  checkMemory(context);
  checkSpace(context, source);
  checkProperties(context);
  checkHa(context, source);
  checkAvoided(context);
  useMirrors(context, source);
  const stuck =
    source.kind === "replica" && plan?.disks.some(({ fate }) => fate === "blocks") && describeObstacles(plan);
  if (stuck) context.remarks.add(`its replica is no longer updated, because ${stuck.why}. Fix: ${stuck.fix}`);
  return {
    node: node.name,
    source,
    obstacles,
    adjustments: [...context.adjustments.values()].map((one) =>
      withFirstMirrors(context, withItems(cluster, guest, one)),
    ),
    cards: context.cards,
    unknowns: [...context.unknowns],
    remarks: [...context.remarks],
    plan,
  };
}

/**
 * Assesses the guest on each of these nodes that remains, and returns the best first: one where it starts, with
 * all of its data, and from the newest replica, because replication continues from the guest's new node and overwrites
 * all other replicas. Equal nodes keep their order.
 */
export function assessOnNodes(
  cluster: ClusterFacts,
  guest: GuestSetup,
  nodes: readonly NodeFacts[],
  options: AssessOptions = {},
): Assessment[] {
  const home = nodes.find(({ name }) => name === guest.home);
  const assessments = nodes
    .filter((node) => node !== home && !options.lost?.has(node.name))
    .map((node) => assessGuest(cluster, guest, node, { ...(home && { home }), ...options }));
  const rank = (one: Assessment) => [
    Number(one.obstacles.length > 0),
    ["shared", "replica", "backup", "none"].indexOf(one.source.kind),
    one.source.kind === "none" ? -one.unknowns.length : 0,
    // The node to which the guest is meant to be replicated explains best what is missing.
    Number(one.source.kind === "none" && !replicaNodes(cluster, guest).includes(one.node)),
    Number(one.source.kind === "none" && !couldHoldReplica(one, nodes)),
    one.adjustments.filter(isRisky).length,
    // The mirror of a clone has newer files than the directory that the guest has left behind.
    one.adjustments.filter(({ kind, mirrors }) => kind === "directory" && !mirrors).length,
    -dataTime(one),
    one.obstacles.length,
    one.unknowns.length,
    one.adjustments.length,
    one.cards.filter(({ kind }) => kind !== "home").length,
  ];
  const byRank = (a: Assessment, b: Assessment) => {
    const other = rank(b);
    return (
      rank(a)
        .map((value, index) => value - (other[index] ?? 0))
        .find(Boolean) ?? 0
    );
  };
  const isLeftToHa = (options.purpose ?? "failover") === "failover" && isRecoveredByHa(cluster.ha, guest.id);
  const ranked = assessments.sort(byRank);
  return isLeftToHa && propertiesOn(guest.pools).canHaStartReplica
    ? withChoiceOfHa(cluster, guest, ranked)
    : ranked;
}

/** Whether the node could get a replica, and has the pools for it. */
function couldHoldReplica({ node, plan }: Assessment, nodes: readonly NodeFacts[]): boolean {
  const facts = nodes.find(({ name }) => name === node);
  if (!plan || !facts || stepOf(plan) === "none") return false;
  return replicatedDisks(plan).every(({ dataset }) => hasPoolFor(facts, dataset));
}

/** HA chooses a node by its rules alone. If the guest cannot start there, it ends in HA's error state. */
function withChoiceOfHa(
  { ha }: ClusterFacts,
  { id, home, tool }: GuestSetup,
  ranked: Assessment[],
): Assessment[] {
  const affinity = nodeAffinityOf(ha, id);
  const choices = preferredNodes(
    affinity,
    ranked.map(({ node }) => node),
  );
  // HA does not look at free memory, and it avoids a node that a rule forbids.
  const failure = ranked
    .filter(
      ({ node, obstacles, source, unknowns }) =>
        choices.includes(node) &&
        !obstacles.some(({ key }) => key === "ha") &&
        !(source.kind === "none" && unknowns.length > 0),
    )
    .flatMap(({ node, obstacles }) =>
      obstacles.filter(({ key }) => key !== "memory").map(({ why, fix }) => ({ node, why, fix })),
    )[0];
  const able = ranked.filter(({ obstacles }) => obstacles.length === 0);
  if (!failure) return [...new Set([...able.filter(({ node }) => choices.includes(node)), ...ranked])];
  const names = [home, ...able.map(({ node }) => node)];
  const ownRule = `ha-manager rules add node-affinity guest-${id} --resources ${haServiceId({ tool, id })} --nodes ${names.join()} --strict 1 (in Proxmox VE 8, use a restricted HA group)`;
  // Taking a node out of a rule that other guests share could take away the only node that can start them.
  const restrict = affinity?.isShared
    ? `take it out of ${affinity.title}, then: ${ownRule}`
    : (affinity?.confine(
        names,
        ranked.map(({ node }) => node),
      ) ?? ownRule);
  const fix = `${failure.fix}; or keep it off ${failure.node}: ${restrict}`;
  const obstacle = {
    key: "ha",
    why: `HA may recover it on ${failure.node}, where it cannot start: ${failure.why}`,
    fix,
  };
  return ranked.map((one) => (able.includes(one) ? { ...one, obstacles: [obstacle] } : one));
}

function dataTime({ source }: Assessment): number {
  return dataTimeOf(source) ?? 0;
}

export interface Placed extends Assessment {
  readonly guest: GuestSetup;
}

/** A guest that stays where it is. */
export interface Left {
  readonly guest: GuestSetup;
  readonly why: string;
  /** The storage that it needs, and whose server the same failover starts. */
  readonly waitsFor?: string;
  /** That of the node that comes closest. */
  readonly assessment?: Assessment | undefined;
}

/**
 * Gives each guest the best node that can start it; among equals, the one with the most free memory. The guests that
 * are meant to run choose first: the servers of storages, and then the others in their boot order.
 */
export function placeGuests(
  cluster: ClusterFacts,
  guests: readonly GuestSetup[],
  facts: readonly NodeFacts[],
  options: AssessOptions = {},
): { readonly placed: Placed[]; readonly left: Left[] } {
  let nodes = facts;
  const placed: Placed[] = [];
  const left: Left[] = [];
  const servers = cluster.storages.flatMap((storage) => servingGuests(backingOf(cluster, storage)));
  const restarted = new Map(options.restarted);
  const first = (guest: GuestSetup) =>
    whyOnlyByName(cluster, guest) ? 0 : 1 + Number(servers.includes(guest.id));
  const free = ({ hardware }: NodeFacts) => hardware?.freeBytes ?? 0;
  for (const guest of guests.toSorted((a, b) => first(b) - first(a) || byBootOrder(a, b))) {
    const [best, ...others] = assessOnNodes(
      cluster,
      guest,
      nodes.toSorted((a, b) => free(b) - free(a)),
      { ...options, restarted },
    );
    if (!best || best.obstacles.length > 0) {
      const why = best?.obstacles.map((one) => one.why).join("; ") ?? "no other node is reachable";
      left.push({ guest, why, assessment: best });
      continue;
    }
    const newer = others.filter((one) => one.source.kind === "replica" && dataTime(one) > dataTime(best));
    const unread = replicaNodes(cluster, guest).filter(
      (name) =>
        !options.lost?.has(name) && !nodes.some((one) => one.name === name && hasListedReplicas(one, guest)),
    );
    const remarks = [
      ...newer.map(
        ({ node, obstacles, adjustments }) =>
          `${node} has a newer replica, which is not used: ${[...obstacles, ...adjustments.filter(isRisky)][0]?.why ?? "HA does not choose it"}`,
      ),
      ...(best.source.kind === "shared" ? [] : unread).map(
        (name) => `${name} may have a newer replica, but is unreachable`,
      ),
      ...best.remarks,
    ];
    nodes = nodes.map((node) => (node.name === best.node ? withGuest(node, guest, best.source) : node));
    if (failsOverUnasked(cluster, guest)) restarted.set(guest.id, best);
    placed.push({ ...best, guest, remarks });
  }
  return { placed: placed.sort((a, b) => byBootOrder(a.guest, b.guest)), left };
}

/** The facts of a node after this guest has started there. A backup as its `source` also takes room on a storage. */
export function withGuest(node: NodeFacts, guest: GuestSetup, source?: Source): NodeFacts {
  const { hardware } = node;
  const { bytes } = memoryNeedOf(guest, node);
  const restoredBytes = new Map(node.restoredBytes);
  if (source?.kind === "backup" && "storageId" in source.backup.target) {
    const { storageId, needBytes } = source.backup.target;
    restoredBytes.set(storageId, (restoredBytes.get(storageId) ?? 0) + needBytes);
  }
  return {
    ...node,
    restoredBytes,
    hardware: hardware && { ...hardware, freeBytes: hardware.freeBytes - bytes },
  };
}
