/**
 * `tailmox upgrade` plans all nodes (plan.ts), and then gives each its turn (one-host.ts): packages (install.ts), a
 * reboot if one is needed (reboot.ts), and the way back. The open turn is recorded in /etc/pve (record.ts), so that any
 * node can resume it.
 */

import { randomUUID } from "node:crypto";
import { afterChanges } from "../errors.ts";
import { plannedOffline } from "../health/checks/votes.ts";
import type { Host } from "../host/host.ts";
import { applySteps, type Step } from "../host/step.ts";
import { agreed } from "../host/ui.ts";
import { withClusterLock } from "../pve/lock.ts";
import { ownerOf, reach, readClusterConfig } from "../pve/nodes.ts";
import type { UpgradeCheckpoint } from "../pve/state/upgrade.ts";
import type { RiskName, Run, UpgradeUi, Work } from "./context.ts";
import { readClusterFacts, SETTLE_MS, untilSafe, untilWell } from "./health.ts";
import { type HostEnd, updateHost } from "./one-node.ts";
import { dueWords, type NodePlan, planNode, remainingUpdates, resumeWords } from "./plan.ts";
import { anotherRun, readTurn, replaceTurn } from "./record.ts";
import type { Update } from "./updates.ts";

export interface UpgradeOptions {
  /** As it was typed, without "tailmox". */
  readonly command: string;
  /** Guests that are not to be shut down for a reboot. */
  readonly move: readonly string[];
  readonly acceptRisks: readonly RiskName[];
  readonly waitMs: number;
  readonly yes: boolean;
  readonly dryRun: boolean;
}

/** The `result` of `tailmox upgrade --json`. */
export interface UpgradeResult {
  /** "rebooting": this host, which comes last. The same command afterwards starts its guests, and ends the upgrade. */
  readonly outcome: "upgraded" | "rebooting" | "nothing to do" | "dry run";
  /** In their order. */
  readonly hosts: readonly {
    readonly name: string;
    readonly outcome: HostEnd | "planned";
    readonly packages: readonly Update[];
  }[];
  /** Members that are off on purpose, and were left out. */
  readonly away: readonly string[];
  /** Nodes with updates that the upgrade may not install or boot. */
  readonly notUpToDate: readonly { readonly name: string; readonly reasons: readonly string[] }[];
}

/** Updates all members, one after the other, this one last. Run again, on any member, it goes on where it stopped. */
export async function upgradeCluster(
  here: Host,
  options: UpgradeOptions,
  ui: UpgradeUi,
  readFacts = () => readClusterFacts(here),
): Promise<UpgradeResult> {
  try {
    return await upgradeAll({ id: randomUUID(), here, readFacts, waitMs: options.waitMs }, options, ui);
  } catch (error) {
    // The checks run both before and between changes.
    throw ui.gate.passed === 0 ? error : afterChanges(error, "E_UPGRADE");
  }
}

async function upgradeAll(run: Run, options: UpgradeOptions, ui: UpgradeUi): Promise<UpgradeResult> {
  const { here } = run;
  const hosts: UpgradeResult["hosts"][number][] = [];
  const isRebooting = () => hosts.at(-1)?.outcome === "rebooting";
  const take = async (work: Work, turn: UpgradeCheckpoint, packages: readonly Update[]) => {
    const outcome = await updateHost(work, turn);
    hosts.push({ name: turn.node, outcome, packages });
    if (outcome === "rebooting") return "rebooting in 10 s";
    await untilWell(work, SETTLE_MS);
    return outcome === "rebooted"
      ? "updated, rebooted, and back online with its guests"
      : "updated; no reboot needed";
  };

  const files = await readClusterConfig(here);
  for (const id of options.move) ownerOf(files, id);
  const open = await readTurn(here);
  // One that was removed since has no turn any more.
  if (open && files.members.has(open.node)) {
    const accepted = [...options.acceptRisks, ...(open.mayCostQuorum ? (["no-quorum"] as const) : [])];
    const step = hostStep(open.node, resumeWords(open), async (onProgress) => {
      // Advice to run again with --move has to work for a turn that is already open.
      const moving = open.reboot ? [] : options.move.filter((id) => files.homes.get(id) === open.node);
      const turn = { ...open, run: run.id, moving: [...new Set([...open.moving, ...moving])] };
      await replaceTurn(here, open, turn);
      return take({ ...run, accepted, onProgress }, turn, []);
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

  const { cluster, away, nodes } = await planCluster(run, options, ui);
  const notUpToDate = nodes
    .map((node) => ({ name: node.name, reasons: remainingUpdates(node) }))
    .filter(({ reasons }) => reasons.length > 0);
  const end = (outcome: UpgradeResult["outcome"]) => ({ outcome, hosts, away, notUpToDate });
  const due = nodes.filter(({ isDue }) => isDue);
  if (due.length === 0) return end(hosts.length > 0 ? "upgraded" : "nothing to do");

  const steps = due.map((node) => ({
    ...hostStep(node.name, dueWords(node), async (onProgress) => {
      // A step runs only if the user has agreed to the risks in the plan, by flag or at the prompt.
      const accepted = [...options.acceptRisks, ...node.risks.map(({ name }) => name)];
      const work = { ...run, accepted, onProgress };
      return take(work, await beginTurn(work, node), node.packages);
    }),
    why: node.reboots ? `then reboot${node.guests}` : `reboot only if a package requires it${node.guests}`,
  }));
  const risks = due.flatMap((node) => node.risks);
  const isAccepted = ({ name }: (typeof risks)[number]) => options.acceptRisks.includes(name);
  const plan = {
    command: options.command,
    title: `Plan: upgrade "${cluster}", one node at a time`,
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

function hostStep(
  name: string,
  title: string,
  work: (onProgress: Work["onProgress"]) => Promise<string>,
): Step {
  return {
    name,
    title: `${name}: ${title}`,
    usually: "usually 2-10 min",
    check: async () => false,
    do: (_, onProgress) => work(onProgress),
  };
}

/** The nodes are in the order of their turns. */
async function planCluster(run: Run, { move }: UpgradeOptions, { progress }: UpgradeUi) {
  const looking = progress.phase("Cluster", "checking all nodes");
  const facts = await untilWell({ ...run, onProgress: () => undefined }, 0);
  const away = plannedOffline(facts).map(({ name }) => name);
  looking.ok(
    `"${facts.name}" is healthy${away.map((name) => `; ${name} is offline on purpose and is skipped`).join("")}`,
  );
  const asking = progress.phase("Updates", "checking for updates on all nodes");
  const nodes = await Promise.all(
    facts.members
      .filter(({ name }) => !away.includes(name))
      .toSorted((a, b) => Number(a.here) - Number(b.here))
      .map(({ name }) => planNode(run.here, facts, name, move)),
  );
  const due = nodes.filter(({ isDue }) => isDue).map(({ name }) => name);
  asking.ok(due.length === 0 ? "none" : `available for ${due.join(", ")}`);
  return { cluster: facts.name, away, nodes };
}

/**
 * Notes that it is this member's turn, unless the cluster has changed for the worse since the plan, or another run has a
 * member down: two at once could cost the quorum. The join lock makes it wait for a join or for new timeouts.
 */
async function beginTurn(work: Work, { name, moving }: NodePlan): Promise<UpgradeCheckpoint> {
  const { here, onProgress } = work;
  const facts = await untilSafe(work, name, SETTLE_MS);
  const files = await readClusterConfig(here);
  const first = facts.members.find(({ silent }) => silent === undefined)?.name ?? here.name;
  const holder = {
    name: here.name,
    address: files.members.get(here.name) ?? "",
    work: "is upgrading the nodes",
  };
  return withClusterLock(
    await reach(files, first),
    holder,
    { waitMs: SETTLE_MS, doing: onProgress },
    async () => {
      const other = await readTurn(here);
      if (other && files.members.has(other.node)) throw anotherRun(other);
      const mayCostQuorum = work.accepted.includes("no-quorum");
      const turn = { node: name, run: work.id, moving: [...moving], mayCostQuorum };
      await replaceTurn(here, other, turn);
      return turn;
    },
  );
}
