/** `tailmox network enable` records the LANs and the guests' addresses, and installs the network service on all nodes. */

import type { Cluster } from "../cluster/cluster.ts";
import { assertSameNodes } from "../cluster/membership.ts";
import { withShownLock } from "../cluster/shown-lock.ts";
import { afterChanges, UserError } from "../errors.ts";
import { counted } from "../format.ts";
import { detail } from "../host/plan.ts";
import { applySteps, type Step } from "../host/step.ts";
import { agreed, type Consent, type Ui } from "../host/ui.ts";
import { requestPart } from "../parts/steps.ts";
import { NETWORK_FILE, NETWORK_STATE, type NetworkTable, readNetwork } from "../state/records/network.ts";
import { NETWORK_UNIT } from "../state/records/network-status.ts";
import { type EnableFacts, readEnableFacts, withFacts } from "./enable-facts.ts";
import { reconnectSteps } from "./enable-late.ts";
import { describeLans, describeReach, subnetsWithGuests, warningsOf } from "./enable-report.ts";
import type { GivenLan } from "./learn/segments.ts";
import { networkServicePart } from "./unit.ts";
import { untilServing } from "./wait.ts";

interface EnableOptions extends Consent {
  /** The LANs that cannot be discovered, from --lan. */
  readonly lans?: readonly GivenLan[];
  /**
   * It is called once the owner has agreed, so that the tailnet policy can get its rules first. It gets the subnets of all
   * LANs, and of those with guests.
   */
  readonly preparePolicy?: (subnets: readonly string[], withGuests: readonly string[]) => Promise<void>;
  /** The subnets for which the policy has its rules, if the owner has to add those of any other by hand. */
  readonly approved?: readonly string[] | undefined;
}

/** The `result` of `tailmox network enable --json`. */
export interface EnableResult {
  readonly outcome: "enabled" | "nothing to do" | "dry run";
  /** The guests and nodes that are not covered, and what the tailnet policy lacks. */
  readonly warnings: readonly string[];
}

/** A second run resumes the first, and includes the LANs that have been added since. part.ts adds later nodes. */
export async function enableNetwork(cluster: Cluster, options: EnableOptions, ui: Ui): Promise<EnableResult> {
  const facts = await readEnableFacts(cluster, options.lans ?? [], ui.progress);
  const { status, nodes, known, table } = facts;
  const warnings = warningsOf(facts);
  const serving = nodes.filter(({ needsService }) => needsService);
  const steps = [
    ...facts.installing,
    // The table precedes the service, which removes itself from a node that the table does not list.
    ...(Bun.deepEquals(known, table) ? [] : [recordStep(cluster, facts)]),
    ...(serving.length > 0 ? [serviceStep(serving)] : []),
    ...reconnectSteps(cluster, table, facts.absent),
  ];
  if (steps.length === 0) {
    await verify(cluster, facts, ui);
    return { outcome: "nothing to do", warnings };
  }
  const subnets = [...new Set(table.lans.map(({ subnet }) => subnet))];
  const withGuests = subnetsWithGuests(table);
  const lacking = withGuests.filter((subnet) => options.approved?.includes(subnet) === false);
  const paragraphs = [
    detail(describeLans(table)),
    ...lacking.map(
      (subnet) =>
        `!! The guests of ${subnet} are not reachable at another site until the tailnet policy has rules for them, so it needs one more change.`,
    ),
    describeReach(table),
    detail(facts.policy.lines.join(" ")),
    ...warnings.map((warning) => `!! ${warning}`),
  ];
  const plan = {
    command: ["network enable", ...(options.lans ?? []).map(lanFlag)].join(" "),
    title: `Plan to let the guests of "${status.name}" keep their addresses at other sites`,
    steps,
    losses: paragraphs.flatMap((paragraph) => ["", paragraph]),
  };
  if (!(await agreed(plan, options, ui))) return { outcome: "dry run", warnings };
  await options.preparePolicy?.(subnets, withGuests);
  const reached = nodes.map(({ host }) => host);
  const lock = { purpose: "is enabling the guest network", nodes: status.members, reached };
  await withShownLock(cluster, ui.progress, lock, async () => {
    await assertSameNodes(cluster.here, status.members);
    if (!Bun.deepEquals((await readNetwork(cluster.here))?.lans, known?.lans)) throw changedMeanwhile();
    await applySteps(cluster.here, steps, ui.progress).catch((error: unknown) => {
      throw afterChanges(error, "E_NETWORK");
    });
  });
  await verify(cluster, facts, ui);
  return { outcome: "enabled", warnings };
}

function lanFlag({ node, bridge, vlan, subnet, gateway }: GivenLan): string {
  return `--lan ${node}:${bridge}${vlan === undefined ? "" : `.${vlan}`}=${gateway}/${subnet.split("/")[1]}`;
}

function recordStep(cluster: Cluster, facts: EnableFacts): Step {
  const recorded = ({ lans, cards }: NetworkTable) => {
    const guests = new Set(cards.filter(({ address }) => address !== undefined).map(({ guest }) => guest));
    return `${counted(lans.length, "LAN")} and the addresses of ${counted(guests.size, "guest")}`;
  };
  return {
    name: "table",
    code: "enable-network",
    title: `record ${recorded(facts.table)} in ${NETWORK_FILE}`,
    usually: "usually 1 s",
    do: async () => {
      // Services and migrations may have changed the cards while the plan waited for consent.
      const change = { what: `write ${NETWORK_FILE}`, undo: "tailmox network disable" };
      await cluster.state(NETWORK_STATE).update(change, (current) => withFacts(current, facts));
      return "recorded";
    },
  };
}

function serviceStep(nodes: EnableFacts["nodes"]): Step {
  return {
    name: "service",
    code: "enable-network",
    title: `start ${NETWORK_UNIT} on ${nodes.map(({ name }) => name).join(", ")}`,
    why: networkServicePart.why,
    usually: "usually 3 s",
    do: async () => {
      await Promise.all(nodes.map(({ host }) => requestPart(networkServicePart, host)));
      return `started on ${counted(nodes.length, "node")}`;
    },
  };
}

async function verify(cluster: Cluster, { nodes }: EnableFacts, { progress }: Ui): Promise<void> {
  const phase = progress.phase("Verify", "waiting for the service on each node");
  const table = await readNetwork(cluster.here);
  if (!table) {
    throw new UserError("E_VERIFY_FAILED", "the guest network is not enabled", {
      likely: "somebody disabled it at the same time",
      fix: "run tailmox network enable again",
    });
  }
  await Promise.all(nodes.map(({ host }) => untilServing(host, table)));
  phase.ok(`the service works on ${nodes.map(({ name }) => name).join(", ")}`);
}

function changedMeanwhile(): UserError {
  return new UserError("E_CLUSTER_CHANGED", "the recorded LANs have changed since the plan was made", {
    likely: "tailmox network enable or disable has run on another node",
    fix: "nothing was changed; run the same command again",
  });
}
