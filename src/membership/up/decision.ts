import { UserError } from "../../errors.ts";
import { poll } from "../../host/run.ts";
import { applySteps, type Step } from "../../host/step.ts";
import { agreed } from "../../host/ui.ts";
import { compareAddresses } from "../../ip.ts";
import { readMembership } from "../../pve/membership.ts";
import { removeNode } from "../../pve/pvecm.ts";
import type { ClusterStatus, Peer } from "../../pve/types.ts";
import { revertImport } from "../import/import.ts";
import { limitRootKey } from "../steps/authorize.ts";
import { removeOwnEntry } from "../steps/join-cluster.ts";
import { assertWayIn } from "./access.ts";
import type { KnownPeer, UpContext } from "./context.ts";
import { clustersOf, type Decision, decide, electedBy, isSameCluster } from "./decide.ts";
import { planMove } from "./move.ts";
import { contactOf, lookAgain, shellOn } from "./peers.ts";
import { describe, noShell, refusalError } from "./refusal-messages.ts";
import { decideWithOthers } from "./wait.ts";

interface Chosen {
  readonly decision: Exclude<Decision, { kind: "refused" | "not founder" }>;
  /** The peers after all waiting. */
  readonly known: readonly KnownPeer[];
  /** A member whose address in the tailnet changed stays one: its plan begins with telling the others. */
  readonly move?: Step;
}

/**
 * Phase 5: create, join or stay, once the hosts that go first are done. Throws the reason where none of these is
 * possible. Changes nothing.
 */
export async function decideWhatToDo(context: UpContext, met: readonly KnownPeer[]): Promise<Chosen> {
  const { host, own, options } = context;
  const node = own.node.name;
  const { decision, known } = await decideWithOthers(context, met, await decider(context));
  if (decision.kind === "refused" && decision.refusal.why === "address changed") {
    const { step, cluster } = await planMove({
      node,
      refusal: decision.refusal,
      reach: shellOn(host, known),
    });
    return { decision: { kind: "already member", cluster }, known, move: step };
  }
  if (decision.kind === "refused" || decision.kind === "not founder") throw refusalError(decision, options);
  await assertWayIn(host, { node, resolvesTo: own.facts.resolvesTo }, decision, known);
  return { decision, known };
}

/** The rules, with the facts of this host that stay the same. Tells peers which founder follows from them. */
async function decider({
  host,
  own,
  tailnet,
  options,
  ui,
}: UpContext): Promise<(known: readonly KnownPeer[]) => Decision> {
  const ceph = (await host.text("/etc/pve/ceph.conf")) !== undefined;
  const self = { node: own.node.name, address: tailnet.address, place: own.place, ceph };
  const { create, without, join } = options;
  const unattended = options.yes && !options.dryRun;
  return (known: readonly KnownPeer[]) => {
    const peers = known.map(({ peer }) => peer);
    const decision = decide(self, peers, {
      create,
      without,
      unattended,
      ...(join !== undefined && { join }),
    });
    ui.beacon?.tell({ elects: electedBy(self, decision) });
    return decision;
  };
}

/**
 * An earlier join was undone on this host alone: the cluster forgets it first, as a plan of its own, since what this host
 * brings depends on it. False in a dry run.
 */
export async function clearOwnEntry(
  { host, own, tailnet, options, ui }: UpContext,
  { cluster, through }: Extract<Decision, { kind: "own entry" }>,
  known: readonly KnownPeer[],
): Promise<boolean> {
  const node = own.node.name;
  const { ask: askMember, shell } = contactOf(through, known).contact;
  if (!shell) throw noShell(through);
  const { address } = tailnet;
  const step = removeOwnEntry({
    ...{ node, address, cluster, through, askMember },
    takeOut: async () => {
      await removeNode(shell, { name: node, address });
      await revertImport(host, [shell]);
    },
    forgetKey: () => limitRootKey(host, shell, { node, address }),
  });
  const plan = { title: `Plan for ${node}: clean up after an earlier join`, steps: [step], losses: [] };
  if (!(await agreed(plan, options, ui))) return false;
  await applySteps(host, plan.steps, ui.progress);
  return true;
}

/** Another host may have created a cluster since the plan was made. */
export async function assertNobodyElse(context: UpContext, known: readonly KnownPeer[]): Promise<void> {
  const now = await lookAgain(context, known);
  const [other] = clustersOf(now.map(({ peer }) => peer));
  if (!other) return;
  throw new UserError("E_CLUSTER_CHANGED", `another host has created ${describe(other)}`, {
    likely: "tailmox up is running on that host at the same time",
    fix: "run tailmox up again",
  });
}

/**
 * After a create: another host may have created a cluster at the same time, which neither saw. Gives the peers where this
 * host has to join that one. A host that would be elected before this one gets a moment to show its own.
 */
export async function lookForOtherCluster(
  before: UpContext,
  met: readonly KnownPeer[],
): Promise<readonly KnownPeer[] | undefined> {
  const place = await readMembership(before.host);
  const context = { ...before, own: { ...before.own, place } };
  const rule = await decider(context);
  const phase = before.ui.progress.phase("Duplicates", "checking that no other host has created a cluster");
  let known = met;
  const decision = await poll(FOUNDING_MS, 3_000, async () => {
    known = await lookAgain(context, known);
    const decision = rule(known);
    const others = known.filter(({ peer }) => mayCreate(peer, context.tailnet.address));
    return decision.kind !== "already member" || others.length === 0 ? decision : undefined;
  });
  if (decision?.kind === "refused") {
    // This host keeps its own cluster; the next run decides again.
    phase.warn(`another cluster exists: ${refusalError(decision, before.options).message}`);
    return undefined;
  }
  if (decision?.kind === "join" || decision?.kind === "own entry") {
    phase.warn(
      `another host created ${describe(decision.cluster)} at the same time; this host will join it instead`,
    );
    return known;
  }
  const isOwn = (one: ClusterStatus) => place.kind === "member" && isSameCluster(one, place.cluster);
  const other = clustersOf(known.map(({ peer }) => peer)).find((one) => !isOwn(one));
  // Only its one member says so: not enough to give up this host's own cluster.
  if (other)
    phase.warn(
      `another cluster exists, ${describe(other)}; to join it, run: tailmox up --join ${other.members[0]?.name}`,
    );
  else phase.ok("no other host has created a cluster");
  return undefined;
}

/** From the last look of a host that creates a cluster to that cluster's first answer. */
const FOUNDING_MS = 15_000;

function mayCreate({ address, verdict }: Peer, own: string): boolean {
  if (verdict.kind === "member") return false;
  return compareAddresses(address, own) < 0 && !(verdict.kind === "unknown" && verdict.lasting);
}
