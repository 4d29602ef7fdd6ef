/**
 * `tailmox upgrade` plans all nodes (plan.ts), and then upgrades one at a time, the local node last (one-node.ts). A
 * checkpoint in /etc/pve names the node that is being upgraded, so that any node can resume the upgrade and no two runs
 * work at once (record.ts). The checkpoint and the node's boot id together say what comes next:
 *
 * - No checkpoint: once the cluster is healthy and keeps its quorum without the next node, write one for that node.
 * - A checkpoint without `reboot`: install the packages (install.ts). If no reboot is needed, finish. Otherwise add
 *   `reboot`, with the boot id and the running guests.
 * - `reboot` has the current boot id: shut the guests down, replicate them, check the cluster again, and reboot
 *   (reboot.ts). On a failure the guests are started again, and `reboot` is removed.
 * - `reboot` has an earlier boot id: wait until the node has quorum, and finish.
 *
 * To finish is to start the recorded guests, end the kernel's trial (kernel.ts), run the replication jobs, migrate back
 * the guests of `--move`, and delete the checkpoint. The reboot of the local node ends the run, so the next run finishes.
 */

import { randomUUID } from "node:crypto";
import type { Cluster } from "../cluster/cluster.ts";
import { plannedOffline } from "../cluster/inspection/votes.ts";
import { afterChanges } from "../errors.ts";
import { applySteps, type Step } from "../host/step.ts";
import { agreed, type Consent } from "../host/ui.ts";
import { ownerOf } from "../pve/nodes.ts";
import type { UpgradeCheckpoint } from "../state/records/upgrade.ts";
import type { RiskName, Run, UpgradeUi, Work } from "./context.ts";
import { SETTLE_MS, untilHealthy, untilSafe } from "./health.ts";
import { type Booted, type NodeOutcome, untilBack, upgradeNode } from "./one-node.ts";
import { formatResume, formatUpdates, type NodePlan, planNode, remainingUpdates } from "./plan.ts";
import { advance, equals, readCheckpoint } from "./record.ts";
import type { Update } from "./updates.ts";

export interface UpgradeOptions extends Consent {
  /** The command as it was typed, without "tailmox". */
  readonly command: string;
  /** The guests that migrate to another node instead of being shut down for a reboot. */
  readonly move: readonly string[];
  readonly acceptRisks: readonly RiskName[];
  readonly waitMs: number;
}

/** The `result` of `tailmox upgrade --json`. */
export interface UpgradeResult {
  /** "rebooting" refers to the local node. The next run starts its guests and ends the upgrade. */
  readonly outcome: "upgraded" | "rebooting" | "nothing to do" | "dry run";
  /** The nodes, in the order of their upgrade. */
  readonly hosts: readonly {
    readonly name: string;
    readonly outcome: NodeOutcome | "planned";
    readonly packages: readonly Update[];
  }[];
  /** The nodes that were skipped because they are offline on purpose. */
  readonly away: readonly string[];
  /** Nodes with updates that the upgrade may not install or boot. */
  readonly notUpToDate: readonly { readonly name: string; readonly reasons: readonly string[] }[];
}

/** Upgrades all nodes, or resumes an unfinished upgrade. */
export async function upgradeCluster(
  cluster: Cluster,
  options: UpgradeOptions,
  ui: UpgradeUi,
): Promise<UpgradeResult> {
  try {
    return await upgradeAll({ id: randomUUID(), cluster, waitMs: options.waitMs }, options, ui);
  } catch (error) {
    // The checks run both before and between changes.
    throw ui.gate.passed === 0 ? error : afterChanges(error, "E_UPGRADE");
  }
}

async function upgradeAll(run: Run, options: UpgradeOptions, ui: UpgradeUi): Promise<UpgradeResult> {
  const { here } = run.cluster;
  const hosts: UpgradeResult["hosts"][number][] = [];
  const isRebooting = () => hosts.at(-1)?.outcome === "rebooting";
  const upgrade = async (
    work: Work,
    booted: Booted,
    checkpoint: UpgradeCheckpoint,
    packages: readonly Update[],
  ) => {
    const outcome = await upgradeNode(work, booted, checkpoint);
    hosts.push({ name: checkpoint.node, outcome, packages });
    if (outcome === "rebooting") return "rebooting in 10 s";
    await untilHealthy(work, SETTLE_MS);
    return outcome === "rebooted"
      ? "updated, rebooted, and back online with its guests"
      : "updated; no reboot needed";
  };

  const config = await run.cluster.config();
  for (const id of options.move) ownerOf(config, id);
  const open = await readCheckpoint(run);
  // The checkpoint of a node that has been removed since is obsolete.
  if (open && config.members.has(open.node)) {
    const accepted = [...options.acceptRisks, ...(open.mayCostQuorum ? (["no-quorum"] as const) : [])];
    const step = nodeStep(open.node, formatResume(open), async (onProgress) => {
      // Advice to run again with --move has to work for a node whose upgrade has begun.
      const moving = open.reboot ? [] : options.move.filter((id) => config.homes.get(id) === open.node);
      const checkpoint = { ...open, run: run.id, moving: [...new Set([...open.moving, ...moving])] };
      const work = { ...run, accepted, onProgress };
      // The cluster lock may be on the node that is rebooting, or quorum may depend on that node.
      await untilBack(work, open.node);
      await advance(work, equals(open), checkpoint);
      // Until the record changed hands, the other run could still order the reboot.
      return upgrade(work, await untilBack(work, open.node), checkpoint, []);
    });
    const plan = {
      command: options.command,
      title: "Plan: resume the unfinished upgrade",
      steps: [step],
      losses: [],
    };
    if (!(await agreed(plan, options, ui))) return { outcome: "dry run", hosts, away: [], notUpToDate: [] };
    await applySteps(here, plan.steps, ui.progress);
    if (isRebooting()) return { outcome: "rebooting", hosts, away: [], notUpToDate: [] };
  }

  const { clusterName, away, nodes } = await planCluster(run, options, ui);
  const notUpToDate = nodes
    .map((node) => ({ name: node.name, reasons: remainingUpdates(node) }))
    .filter(({ reasons }) => reasons.length > 0);
  const end = (outcome: UpgradeResult["outcome"]) => ({ outcome, hosts, away, notUpToDate });
  const due = nodes.filter(({ isDue }) => isDue);
  if (due.length === 0) return end(hosts.length > 0 ? "upgraded" : "nothing to do");

  const steps = due.map((node) => ({
    ...nodeStep(node.name, formatUpdates(node), async (onProgress) => {
      // A step runs only if the user has agreed to the risks in the plan, by flag or at the prompt.
      const accepted = [...options.acceptRisks, ...node.risks.map(({ name }) => name)];
      const work = { ...run, accepted, onProgress };
      const checkpoint = await beginNode(work, node);
      return upgrade(work, await untilBack(work, node.name), checkpoint, node.packages);
    }),
    why: node.reboots ? `then reboot${node.guests}` : `reboot only if a package requires it${node.guests}`,
  }));
  const risks = due.flatMap((node) => node.risks);
  const isAccepted = ({ name }: (typeof risks)[number]) => options.acceptRisks.includes(name);
  const plan = {
    command: options.command,
    title: `Plan: upgrade "${clusterName}", one node at a time`,
    steps,
    losses: [
      "The next node is upgraded only when the previous one is back, with its guests running and replicated. " +
        "Updates cannot be rolled back.",
      ...(due.some(({ name }) => name === here.name)
        ? [`If ${here.name} reboots, this run ends. Run the command again afterwards to start its guests.`]
        : []),
      ...due.flatMap(({ notes }) => notes),
      ...risks.filter(isAccepted).map(({ error }) => `!! ${error.message}.`),
    ],
    risks: risks.filter((risk) => !isAccepted(risk)).map(({ error }) => error),
  };
  if (!(await agreed(plan, options, ui))) {
    hosts.push(...due.map(({ name, packages }) => ({ name, outcome: "planned" as const, packages })));
    return end("dry run");
  }
  await applySteps(here, steps, ui.progress);
  return end(isRebooting() ? "rebooting" : "upgraded");
}

function nodeStep(
  name: string,
  title: string,
  work: (onProgress: Work["onProgress"]) => Promise<string>,
): Step {
  return {
    name,
    title: `${name}: ${title}`,
    usually: "usually 2-10 min",
    do: (_, onProgress) => work(onProgress),
  };
}

/** Returns the nodes in the order of their upgrade. */
async function planCluster(run: Run, { move }: UpgradeOptions, { progress }: UpgradeUi) {
  const clusterPhase = progress.phase("Cluster", "checking all nodes");
  const facts = await untilHealthy({ ...run, onProgress: () => undefined }, 0);
  const away = plannedOffline(facts).map(({ name }) => name);
  clusterPhase.ok(
    `"${facts.name}" is healthy${away.map((name) => `; ${name} is offline on purpose and is skipped`).join("")}`,
  );
  const updatesPhase = progress.phase("Updates", "checking for updates on all nodes");
  const nodes = await Promise.all(
    facts.members
      .filter(({ name }) => !away.includes(name))
      .toSorted((a, b) => Number(a.here) - Number(b.here))
      .map(({ name }) => planNode(run.cluster, facts, name, move)),
  );
  const due = nodes.filter(({ isDue }) => isDue).map(({ name }) => name);
  updatesPhase.ok(due.length === 0 ? "none" : `available for ${due.join(", ")}`);
  return { clusterName: facts.name, away, nodes };
}

/** Writes the node's first checkpoint, unless the cluster has become unsafe since the plan or another run is at work. */
async function beginNode(work: Work, { name, moving }: NodePlan): Promise<UpgradeCheckpoint> {
  await untilSafe(work, name, SETTLE_MS);
  const { members } = await work.cluster.config();
  const mayCostQuorum = work.accepted.includes("no-quorum");
  const checkpoint = { node: name, run: work.id, moving: [...moving], mayCostQuorum };
  await advance(work, (other) => !other || !members.has(other.node), checkpoint);
  return checkpoint;
}
