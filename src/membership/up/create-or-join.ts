import { readMembership } from "../../cluster/membership.ts";
import type { Peer } from "../../cluster/peers.ts";
import { UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import { poll } from "../../host/run.ts";
import { applySteps, type Step } from "../../host/step.ts";
import { agreed } from "../../host/ui.ts";
import { compareAddresses } from "../../ip.ts";
import { type ClusterStatus, isSameCluster } from "../../pve/types.ts";
import { revertImport } from "../import/import.ts";
import { removeStoppedNode } from "../qdevice/stopped-node.ts";
import { limitRootKey } from "../steps/authorize.ts";
import { removeOwnEntry } from "../steps/join-cluster.ts";
import { planAddressChange } from "./change-address.ts";
import { underNewName } from "./new-name.ts";
import { withOtherObstacles } from "./obstacles.ts";
import { contactOf, refreshPeers, shellOn } from "./peers.ts";
import { formatCluster, noShell, refusalError } from "./refusal-messages.ts";
import { clustersOf, type Decision, decide, electedBy } from "./rules.ts";
import type { KnownPeer, UpContext } from "./types.ts";
import { decideWithOthers } from "./wait.ts";

interface Chosen {
  /** It shows this host under its future name. */
  readonly context: UpContext;
  readonly decision: Exclude<Decision, { kind: "refused" | "not founder" }>;
  /** The state of the peers after any waiting. */
  readonly known: readonly KnownPeer[];
  /** If this node's tailnet address has changed, the step that updates it in the cluster. */
  readonly addressChange?: Step;
}

/**
 * Phase 5: waits for the hosts that go first, and decides whether to create, join or stay. Throws if none of these is
 * possible. It changes nothing, and adds to `obstacles` what prevents a rename that is needed.
 */
export async function decideWhatToDo(
  before: UpContext,
  peersBefore: readonly KnownPeer[],
  obstacles: UserError[],
): Promise<Chosen> {
  const named = await underNewName(before, obstacles);
  const first = await decideWithOthers(named, peersBefore, await bindDecision(named));
  const context = before.options.rename ? named : await underNewName(named, obstacles, first.decision);
  const { decision, known } =
    context === named ? first : await decideWithOthers(context, first.known, await bindDecision(context));
  const { host, own, options } = context;
  const node = own.node.name;
  if (decision.kind === "refused" && decision.refusal.why === "address changed") {
    const { step, cluster } = await planAddressChange({
      node,
      refusal: decision.refusal,
      reach: shellOn(host, known),
    });
    return { context, decision: { kind: "already member", cluster }, known, addressChange: step };
  }
  if (decision.kind === "not founder") throw refusalError(decision, options);
  if (decision.kind === "refused")
    throw await withOtherObstacles(refusalError(decision, options), context, decision.join, known);
  return { context, decision, known };
}

/** Binds `decide` to this host's facts. Each decision also announces the elected founder to the peers. */
async function bindDecision({ host, own, tailnet, options, ui }: UpContext) {
  const ceph = (await host.text("/etc/pve/ceph.conf")) !== undefined;
  const self = { node: own.node.name, address: tailnet.address, place: own.membership, ceph };
  const { create, without, join } = options;
  const unattended = options.yes && !options.dryRun;
  return (known: readonly KnownPeer[]) => {
    const peers = known.map(({ peer }) => peer);
    const decision = decide(self, peers, { create, without, unattended, join });
    ui.beacon?.announce({ elects: electedBy(self, decision) });
    return decision;
  };
}

/**
 * Removes the entry that the cluster kept when an earlier join was rolled back only on this host. This is a separate
 * plan, because the import depends on its result. Returns false in a dry run.
 */
export async function clearOwnEntry(
  { host, own, tailnet, options, ui }: UpContext,
  { cluster, through }: Extract<Decision, { kind: "own entry" }>,
  known: readonly KnownPeer[],
): Promise<boolean> {
  const node = own.node.name;
  const { ask: readCluster, shell } = contactOf(through, known).contact;
  if (!shell) throw noShell(through);
  const { address } = tailnet;
  const step = removeOwnEntry({
    ...{ node, address, cluster, through, readCluster },
    removeFromCluster: async () => {
      await removeStoppedNode(shell, { name: node, address });
      await revertImport(host, [shell]);
    },
    revokeKey: () => limitRootKey(host, shell, { node, address }),
  });
  const plan = { title: `Plan for ${node}: clean up after an earlier join`, steps: [step], losses: [] };
  if (!(await agreed(plan, options, ui))) return false;
  await applySteps(host, plan.steps, ui.progress);
  return true;
}

/** Throws E_CLUSTER_CHANGED if another host has created a cluster since the plan was made. */
export async function assertNoOtherCluster(context: UpContext, known: readonly KnownPeer[]): Promise<void> {
  const now = await refreshPeers(context, known);
  const [other] = clustersOf(now.map(({ peer }) => peer));
  if (!other) return;
  throw new UserError("E_CLUSTER_CHANGED", `another host has created ${formatCluster(other)}`, {
    likely: `${advised("up")} is running on that host at the same time`,
    fix: `run ${advised("up")} again`,
  });
}

/**
 * Checks whether another host created a cluster at the same time as this one. Returns the peers if this host has to
 * join that cluster. A host that would win the election is given a moment to report its cluster.
 */
export async function checkForOtherCluster(
  before: UpContext,
  peersBefore: readonly KnownPeer[],
): Promise<readonly KnownPeer[] | undefined> {
  const membership = await readMembership(before.host);
  const context = { ...before, own: { ...before.own, membership } };
  const rule = await bindDecision(context);
  const phase = before.ui.progress.phase("Duplicates", "checking that no other host has created a cluster");
  let known = peersBefore;
  const decision = await poll(FOUNDING_MS, 3_000, async () => {
    known = await refreshPeers(context, known);
    const decision = rule(known);
    const others = known.filter(({ peer }) => mayCreate(peer, context.tailnet.address));
    return decision.kind !== "already member" || others.length === 0 ? decision : undefined;
  });
  if (decision?.kind === "refused") {
    // This host keeps its own cluster, and the next run decides again.
    phase.warn(`another cluster exists: ${refusalError(decision, before.options).message}`);
    return undefined;
  }
  if (decision?.kind === "join" || decision?.kind === "own entry") {
    phase.warn(
      `another host created ${formatCluster(decision.cluster)} at the same time; this host will join it instead`,
    );
    return known;
  }
  const isOwn = (one: ClusterStatus) =>
    membership.kind === "member" && isSameCluster(one, membership.cluster);
  const other = clustersOf(known.map(({ peer }) => peer)).find((one) => !isOwn(one));
  // Only its single node reports that cluster, which is not enough to dissolve this host's own.
  if (other)
    phase.warn(
      `another cluster exists, ${formatCluster(other)}; to join it, run: ${advised("up")} --join ${other.members[0]?.name}`,
    );
  else phase.ok("no other host has created a cluster");
  return undefined;
}

/** The time from a founder's last check of its peers until it reports its new cluster. */
const FOUNDING_MS = 15_000;

function mayCreate({ address, verdict }: Peer, own: string): boolean {
  if (verdict.kind === "member") return false;
  return compareAddresses(address, own) < 0 && !(verdict.kind === "unknown" && verdict.lasting);
}
