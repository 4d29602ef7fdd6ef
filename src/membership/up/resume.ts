import { ownNameBack, readLostName } from "../../cluster/access/own-name.ts";
import { UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import type { Host } from "../../host/host.ts";
import { waitFor } from "../../host/run.ts";
import { applySteps, type Plan } from "../../host/step.ts";
import { agreed, type Progress } from "../../host/ui.ts";
import { readLocalNode } from "../../pve/node.ts";
import { writeState } from "../../state/records/access.ts";
import {
  type Armed,
  GUARD_DIR,
  type GuardReport,
  isJoining,
  notAsBefore,
  REPORT_STATE,
  readArmed,
  readReport,
  whenItFires,
} from "../../state/records/join-guard.ts";
import { planInterruptedRenumbering } from "../import/restart.ts";
import { planHalfRename, planInterruptedRename } from "../rename/unfinished.ts";
import { disarmGuard } from "../rollback/arm.ts";
import { isOff } from "../rollback/restore.ts";
import {
  AFTER_QUORUM_MS,
  finishJoin,
  isQuorateNode,
  isUntouched,
  isWorkingNode,
} from "../rollback/service.ts";
import { finishDissolving, unfinishedDissolving } from "../steps/dissolve-cluster.ts";
import type { UpOptions, UpUi } from "./types.ts";

type Options = Pick<UpOptions, "dryRun">;

/**
 * Reports what the automatic rollback of an earlier join did. Throws E_GUARD_ARMED while that join is unfinished,
 * because it may still succeed, and nothing else may change the host until then.
 */
export async function checkEarlierJoin(host: Host, { dryRun }: Options, progress: Progress): Promise<void> {
  const report = await readReport(host);
  const armed = await readArmed(host);
  if (report) {
    progress.note(...formatReport(report));
    // A failure is shown until it is fixed.
    if (!dryRun && report.outcome !== "failed") {
      const change = { what: "delete the report of the automatic rollback", undo: "nothing" };
      await host.change(change, (writer) => writeState(writer, REPORT_STATE, undefined));
    }
  }
  // A join that has succeeded is never rolled back. `releaseGuard` does the remaining work.
  if (!armed || !(await isJoining(host))) return;
  if ((await hasJoined(host, armed, dryRun, progress)) || (await removeIdleGuard(host, armed, dryRun)))
    return;
  throw new UserError(
    "E_GUARD_ARMED",
    `an earlier join of this host to "${armed.cluster}" has not finished`,
    {
      likely:
        `tailmox was interrupted during the join; the automatic rollback restores this host ${whenItFires(armed)}, ` +
        "unless the join succeeds first",
      fix: `wait, or roll back now: systemctl start tailmox-guard. Then run ${advised("up")} again`,
    },
  );
}

/** Completes the join and disarms the rollback, once the cluster has been verified. The backup is kept. */
export async function releaseGuard(host: Host, { dryRun }: Options, progress: Progress): Promise<void> {
  const armed = await readArmed(host);
  // The directory is removed last, so it also reveals a run that was interrupted while it disarmed the rollback.
  const isLeft = armed !== undefined || (await host.list(GUARD_DIR)).length > 0;
  if (!isLeft || dryRun) return;
  await host.change({ what: "disarm the automatic rollback", undo: "nothing" }, async (writer) => {
    if (armed) await finishJoin(writer, armed);
    await disarmGuard(writer);
  });
  if (armed) progress.note(`The configuration from before the join is backed up in ${armed.copies}`);
}

/** A working node is not rolled back. Its pvecm, which outlives tailmox, may still be writing keys and certificates. */
async function hasJoined(host: Host, armed: Armed, dryRun: boolean, progress: Progress): Promise<boolean> {
  if (!(await isQuorateNode(host))) return false;
  if (dryRun) return true;
  const phase = (await isOff(host, armed.unit))
    ? undefined
    : progress.phase("Join", "an earlier join is still running (usually 5 s more)");
  const change = { what: `finish the join to "${armed.cluster}"`, undo: "nothing" };
  const isWorking = await host.change(change, async (writer) => {
    await waitFor(AFTER_QUORUM_MS, 500, () => isOff(writer, armed.unit));
    if (!(await isWorkingNode(writer))) return false;
    await finishJoin(writer, armed);
    return true;
  });
  if (isWorking) phase?.ok(`an earlier run joined this host to "${armed.cluster}"`);
  else phase?.warn("/etc/pve accepts no changes");
  return isWorking;
}

/** If the earlier run ended before pvecm changed anything, there is nothing to restore, and this run starts over. */
async function removeIdleGuard(host: Host, armed: Armed, dryRun: boolean): Promise<boolean> {
  if (dryRun || !(await isOff(host, armed.unit))) return false;
  return host.change(
    { what: "disarm an automatic rollback that is not needed", undo: "nothing" },
    async (writer) => {
      if (!(await isUntouched(writer, armed))) return false;
      await disarmGuard(writer);
      return true;
    },
  );
}

function formatReport(report: GuardReport): string[] {
  const { outcome, node, cluster, at, copies, trouble } = report;
  const when = `${at.slice(0, 19).replace("T", " ")} UTC`;
  const differences = notAsBefore(report);
  const rest = differences === undefined ? "" : `; ${differences} (backup: ${copies})`;
  switch (outcome) {
    case "kept":
      return [];
    case "untouched":
      return [`The last join to "${cluster}" stopped before it changed /etc/pve (${when})${rest}.`];
    case "failed":
      return [
        `!! The last join to "${cluster}" failed, and ${node} has not been rolled back yet (${when}): ${trouble ?? "unknown"}. ` +
          `Backup: ${copies}`,
      ];
    case "restored":
      return [`!! The last join to "${cluster}" failed, and ${node} was rolled back (${when})${rest}.`];
  }
}

/**
 * Finishes the interrupted operations that prevent this host from being inspected. Returns whether it changed anything.
 */
export async function finishInterruptedRun(
  host: Host,
  options: Pick<UpOptions, "dryRun" | "yes" | "rename">,
  ui: UpUi,
): Promise<boolean> {
  let isDone = false;
  // Each is tried only once, because one that its step does not finish would otherwise repeat forever.
  for (const findPlan of [
    planUnfinishedDissolve,
    planInterruptedRename,
    planMissingName,
    () => planHalfRename(host, options),
    planUnfinishedRenumbering,
  ]) {
    const plan = await findPlan(host);
    if (!plan) continue;
    if (!(await agreed(plan, options, ui))) return isDone;
    await applySteps(host, plan.steps, ui.progress);
    isDone = true;
  }
  return isDone;
}

const RESUME_TITLE = "Plan: finish an interrupted run";

async function planUnfinishedDissolve(host: Host): Promise<Plan | undefined> {
  const copies = await unfinishedDissolving(host);
  return copies === undefined
    ? undefined
    : { title: RESUME_TITLE, steps: [finishDissolving(copies)], losses: [] };
}

async function planMissingName(host: Host): Promise<Plan | undefined> {
  const lost = await readLostName(host);
  if (!lost) return undefined;
  const title = `Plan: /etc/hosts has no address for ${lost.self.name}, so pve-cluster cannot start`;
  return { title, steps: [ownNameBack(lost)], losses: [] };
}

async function planUnfinishedRenumbering(host: Host): Promise<Plan | undefined> {
  const { name } = await readLocalNode(host);
  const step = await planInterruptedRenumbering(host, name);
  return step && { title: RESUME_TITLE, steps: [step], losses: [] };
}
