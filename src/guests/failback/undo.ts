/**
 * `tailmox failback --undo` is a failback in which the guest changes its history on the way:
 *
 * 1. The original node's saved changes return to that node, while the guest still runs (gather.ts).
 * 2. The guest is shut down and migrated, so that this node has both histories.
 * 3. Before it starts, the saved changes become its disks, and its disks become saved changes (make-live.ts).
 * 4. Its replicas are brought up to date.
 *
 * A record lasts from step 1 to step 4. Except during step 3, an ordinary migration or failback may replace the rest.
 */

import { reasonOf, UserError } from "../../errors.ts";
import { joinResults, type Step } from "../../host/step.ts";
import { beginSwitch, endSwitch } from "../../model/activity/pauses.ts";
import type { Cluster } from "../../model/cluster.ts";
import { makeLive, reserveSpace, updateReplica } from "../../model/disks/zfs/exchange.ts";
import { gatherSaved } from "../../model/disks/zfs/gather.ts";
import { nameOf } from "../../model/records/failovers.ts";
import { type DataSwitch, readOpenSwitches, undoCommand } from "../../model/records/switches.ts";
import { recordDecisions } from "../../model/splits/decisions.ts";
import { keepCopy } from "../../model/splits/periods.ts";
import { type Returning, type Staying, stayingFor } from "./find.ts";
import { type FailbackPlan, formatRoute, type MigrationOptions, type Move, planFailback } from "./plan.ts";
import { findUndo, type Undo } from "./undo-facts.ts";

export async function planUndo(
  cluster: Cluster,
  returning: readonly Returning[],
  options: MigrationOptions,
): Promise<FailbackPlan> {
  const begun = (await readOpenSwitches(await cluster.config())).filter(({ restore }) => !restore);
  const undos: (Returning & Undo)[] = [];
  const staying: Staying[] = [];
  for (const one of returning) {
    try {
      undos.push({
        ...one,
        ...(await findUndo(
          cluster,
          one,
          begun.find(({ guest }) => guest === one.guest.id),
        )),
      });
    } catch (error) {
      staying.push(stayingFor(one.guest, error));
    }
  }
  const switchData = new Map(
    undos.map(({ change }) => [
      change.guest,
      change.stage === "switched" ? undefined : () => chooseHistory(cluster, change),
    ]),
  );
  const plan = await planFailback(cluster, undos, { ...options, switchData });
  const possible = undos.filter(({ guest }) => !plan.staying.some((one) => one.guest === guest.id));
  const moves = possible.map((undo): Move => {
    const move = plan.moves.find(({ guest }) => guest.id === undo.guest.id);
    return {
      ...undo,
      way: move?.way ?? "restart",
      saved: nameOf(undo.change),
      step: undoStep(cluster, undo, move?.step, options),
    };
  });
  return {
    ...plan,
    moves,
    losses: [...possible.flatMap(({ remarks }) => remarks), ...plan.losses],
    staying: [...staying, ...plan.staying],
  };
}

async function chooseHistory(cluster: Cluster, change: DataSwitch): Promise<void> {
  await recordDecisions(cluster, [change]);
  await makeLive(cluster, change);
}

/** `migration` is undefined if an interrupted run has left only the replicas to do. */
function undoStep(
  cluster: Cluster,
  undo: Returning & Undo,
  migration: Step | undefined,
  { limitMbit }: MigrationOptions,
): Step {
  const { change } = undo;
  return {
    name: `guest ${change.guest}`,
    title: migration?.title ?? `${formatRoute(undo)}: bring its replicas up to date`,
    usually: "usually 2 min",
    async do(here, onProgress) {
      if (change.stage === "planned") {
        await beginSwitch(cluster, change);
        const limits = (await cluster.replication.jobs(change.guest)).flatMap((job) => job.limitMbit ?? []);
        await gatherSaved(
          cluster,
          change,
          limitMbit ?? (limits.length > 0 ? Math.min(...limits) : undefined),
          onProgress,
        );
      }
      const moved = migration ? [await migration.do(here, onProgress)] : [];
      const node = await cluster.node(change.node);
      await keepCopy(node);
      const warnings = await reserveSpace(node, change);
      await updateReplicas(cluster, change, onProgress);
      await endSwitch(cluster, change.guest);
      return joinResults(...moved, "replicated", ...warnings);
    },
  };
}

async function updateReplicas(cluster: Cluster, change: DataSwitch, onProgress: (message: string) => void) {
  for (const job of (await cluster.replication.jobs(change.guest)).filter(({ isEnabled }) => isEnabled)) {
    onProgress(`replicating to ${job.target}`);
    await updateReplica(cluster, change, job).catch((error: unknown) => {
      throw new UserError(
        "E_COPY_FAILED",
        `guest ${change.guest} is back on ${change.node} with its original data, but its replica on ${job.target} does not have that data yet`,
        { likely: reasonOf(error), fix: `correct the cause, then run: ${undoCommand(change)}` },
      );
    });
  }
}
