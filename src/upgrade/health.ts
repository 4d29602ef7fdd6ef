import { UserError } from "../errors.ts";
import { diagnose } from "../health/diagnose.ts";
import type { ClusterFacts } from "../health/facts.ts";
import type { Finding } from "../health/finding.ts";
import { lookAtCluster } from "../health/look.ts";
import { votesOf } from "../health/votes.ts";
import type { Gate, Host } from "../host/host.ts";
import { poll } from "../host/run.ts";
import type { Ui } from "../ui.ts";
import type { Turn } from "./record.ts";

export type UpgradeUi = Ui & { readonly gate: Gate };

/** What a restart does not make worse; some of it a restart causes, or an update mends. */
const BEARABLE = [
  // quorumRisk judges this for each node that is restarted.
  "ha-no-spare-vote",
  ...["lossy", "restless", "repeated", "old-tailscale", "key-expires", "certificate", "same-name"],
  ...["replication-late", "first-copy", "migration-address", "ha-timers"],
];

/** The findings of `tailmox doctor` with which no host is updated; without those about the member `besides` alone. */
export function inTheWay(facts: ClusterFacts, besides?: string): Finding[] {
  return diagnose(facts).filter(
    ({ id, level, members }) => level !== "advice" && !BEARABLE.includes(id) && members.join() !== besides,
  );
}

/** After a boot Tailscale, corosync and Proxmox need a moment until all see each other. */
export const SETTLE_MS = 300_000;

interface Patience {
  readonly waitMs: number;
  readonly code: "E_UPGRADE_REFUSED" | "E_UPGRADE";
  readonly besides?: string | undefined;
}

/** Waits up to `waitMs` until nothing is in the way. Throws E_NO_CLUSTER, or `code`. */
export async function untilWell(
  here: Host,
  ui: UpgradeUi,
  { waitMs, code, besides }: Patience,
  doing: (words: string) => void,
): Promise<ClusterFacts> {
  let worst: Finding | undefined;
  const well = await poll(waitMs, 3_000, async () => {
    const facts = await readFacts(here, ui);
    [worst] = inTheWay(facts, besides);
    if (worst) doing(`waiting: ${worst.what}`);
    return worst ? undefined : facts;
  });
  if (well) return well;
  throw new UserError(
    code,
    `no ${code === "E_UPGRADE" ? "further " : ""}host is updated while ${worst?.what}`,
    {
      likely: worst?.why ?? "",
      fix: `${worst?.fix}; then tailmox upgrade again`,
    },
  );
}

/** Throws E_NO_CLUSTER. */
async function readFacts(here: Host, ui: UpgradeUi): Promise<ClusterFacts> {
  const seen = await lookAtCluster(here, { ...ui, withinMs: 45_000 });
  if (seen) return seen.facts;
  throw new UserError("E_NO_CLUSTER", `${here.name} is in no cluster`, {
    likely: "tailmox upgrade is for hosts that depend on each other",
    fix: "apt-get update; apt-get dist-upgrade",
  });
}

/**
 * The risk of restarting this member, where the others have no quorum without it. Throws E_UPGRADE_REFUSED where HA
 * would reset them for that.
 */
export function quorumRisk(facts: ClusterFacts, name: string): UserError | undefined {
  const votes = votesOf(facts);
  const own = votes?.votes.get(facts.members.find((member) => member.name === name)?.id ?? -1) ?? 1;
  if (!votes || votes.presentIds.length === 1 || votes.totalVotes - own >= votes.neededVotes)
    return undefined;
  const what = `while ${name} restarts, the others have no quorum`;
  const fix = "switch on a member that is off, or give two hosts a third vote (tailmox vote add HOST)";
  if (facts.members.some(({ usesHa }) => usesHa)) {
    throw new UserError("E_UPGRADE_REFUSED", what, { likely: "HA would reset them, with their guests", fix });
  }
  return new UserError("E_RISK", what, {
    likely: "their guests keep running, but none starts, and nothing can be changed until it is back",
    fix: `${fix}; or accept this risk: --accept-risk no-quorum`,
  });
}

/** Another member may have gone since the plan. */
export function assertVotes(
  facts: ClusterFacts,
  { node, mayCostQuorum }: Pick<Turn, "node" | "mayCostQuorum">,
): void {
  const risk = quorumRisk(facts, node);
  if (risk && !mayCostQuorum) throw risk;
}
