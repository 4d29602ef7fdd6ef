import type { Cluster } from "../cluster/cluster.ts";
import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import { inspectedPrimary, plannedOffline, votesOf } from "../cluster/inspection/votes.ts";
import { combined, UserError } from "../errors.ts";
import { diagnose, type Finding } from "../health/index.ts";
import { assertNotStopped } from "../host/interrupt.ts";
import { poll } from "../host/run.ts";
import { UNFIT_PROBLEM } from "../state/records/no-quorum.ts";
import type { Work } from "./context.ts";

/** The findings that a restart does not make worse. Some of them are caused by a restart, or fixed by an update. */
const TOLERATED = [
  // quorumRisk judges this for each node that is restarted.
  "ha-no-spare-vote",
  ...["lossy", "restless", "repeated", "old-tailscale", "key-expires", "certificate", "same-name"],
  ...["replication-late", "first-copy", "migration-address", "ha-timers"],
  // An interrupted upgrade may have left one of its own migrations unfinished.
  ...["move-unfinished", "guest-left-off"],
  // Guests are replicated before each reboot, so there is no unreplicated data to protect.
  "unprotected",
  // The upgrade handles these itself, for each node that it restarts.
  ...["upgrade-unfinished", "router-guest", "control-server", UNFIT_PROBLEM],
];

/** The findings of `tailmox doctor` that prevent an upgrade, except those that concern only the node `besides`. */
export function blockingFindings(facts: InspectedCluster, besides?: string): Finding[] {
  // Replication to a node that is off on purpose is expected to fail.
  const away = plannedOffline(facts).map(({ name }) => name);
  const members = facts.members.map((member) => ({
    ...member,
    failedCopies: member.failedCopies?.filter(({ target }) => !away.includes(target)),
  }));
  return diagnose({ ...facts, members }).filter(
    ({ id, level, members }) => level !== "advice" && !TOLERATED.includes(id) && members.join() !== besides,
  );
}

/** After a boot, Tailscale, corosync and Proxmox need some time until all nodes see each other. */
export const SETTLE_MS = 300_000;

/** Waits up to `waitMs` until no finding prevents an upgrade. Throws E_NO_CLUSTER or E_UPGRADE_REFUSED. */
export async function untilHealthy(
  { cluster, onProgress }: Pick<Work, "cluster" | "onProgress">,
  waitMs: number,
  besides?: string,
): Promise<InspectedCluster> {
  let worst: Finding | undefined;
  let others: Finding[] = [];
  const healthy = await poll(waitMs, 3_000, async () => {
    if (worst) assertNotStopped();
    const facts = await inspectNodes(cluster);
    [worst, ...others] = blockingFindings(facts, besides);
    if (worst) onProgress(`waiting: ${worst.what}`);
    return worst ? undefined : facts;
  });
  if (healthy) return healthy;
  const refusal = (finding: Finding | undefined) =>
    new UserError("E_UPGRADE_REFUSED", `the cluster is not healthy enough to upgrade: ${finding?.what}`, {
      likely: finding?.why ?? "",
      fix: `${finding?.fix}. Then run tailmox upgrade again`,
    });
  throw combined(refusal(worst), ...others.map(refusal));
}

/** Asks all nodes what `tailmox doctor` asks. Throws E_NO_CLUSTER. */
export async function inspectNodes({ here, inspect }: Cluster): Promise<InspectedCluster> {
  const inspection = await inspect({ withinMs: 45_000 });
  if (inspection) return inspection.facts;
  throw new UserError("E_NO_CLUSTER", `${here.name} is not in a cluster`, {
    likely: "tailmox upgrade is only for the nodes of a cluster",
    fix: `on ${here.name}: apt-get update; apt-get dist-upgrade`,
  });
}

/**
 * Returns the risk of restarting a node if the others have no quorum without it. Throws E_UPGRADE_REFUSED if HA would
 * fence them for that.
 */
export function quorumRisk(facts: InspectedCluster, name: string): UserError | undefined {
  const votes = votesOf(facts);
  const own = votes?.votes.get(facts.members.find((member) => member.name === name)?.id ?? -1) ?? 1;
  if (!votes || votes.presentIds.length === 1 || votes.totalVotes - own >= votes.neededVotes)
    return undefined;
  const what = `the other nodes lose quorum while ${name} restarts`;
  const fix = "bring an offline node back, or add a QDevice to a two-node cluster (tailmox qdevice add HOST)";
  if (facts.members.some(({ usesHa }) => usesHa)) {
    throw new UserError("E_UPGRADE_REFUSED", what, {
      likely: "HA would fence them, which also stops their guests",
      fix,
    });
  }
  // The owner has accepted this by choosing a primary site.
  if (inspectedPrimary(facts) === name) return undefined;
  return new UserError("E_RISK", what, {
    likely: `their guests keep running, but Proxmox starts no guest and changes no configuration until ${name} is back`,
    fix: `${fix}; or accept this risk: --accept-risk no-quorum`,
  });
}

/** Checks the cluster again right before a node restarts anything, because days may have passed since the plan. */
export async function untilSafe(
  work: Work,
  node: string,
  waitMs: number,
  besides?: string,
): Promise<InspectedCluster> {
  const facts = await untilHealthy(work, waitMs, besides);
  const risk = quorumRisk(facts, node);
  if (risk && !work.accepted.includes("no-quorum")) throw risk;
  return facts;
}
