/**
 * `tailmox failback --undo` is a failback in which the guest changes its history on the way:
 *
 * 1. The original node's saved changes return to that node, while the guest still runs.
 * 2. The guest is shut down and migrated, so that this node has both histories.
 * 3. Before it starts, the saved changes become its disks, and its disks become saved changes (../make-live.ts).
 * 4. Its replicas are brought up to date.
 *
 * A record lasts from step 1 to step 4. Except during step 3, an ordinary migration or failback may replace the rest.
 */

import type { Cluster } from "../../cluster/cluster.ts";
import { sayOnce } from "../../cluster/guests/remarks.ts";
import { joinResults, type Step } from "../../host/step.ts";
import { nameOf } from "../../state/records/failovers.ts";
import { readOpenSwitches } from "../../state/records/switches.ts";
import { readVersions } from "../../versions/list.ts";
import { finishSwitch, gather, makeLive, prepareStart } from "../make-live.ts";
import { clearStuckReplicas } from "../unreplicated/deleted/part.ts";
import { type Returning, type Staying, stayingFor } from "./find.ts";
import { type FailbackPlan, formatRoute, type MigrationOptions, type Move, planFailback } from "./plan.ts";
import { verifyUndo } from "./undo-disks.ts";
import { findUndo, type Undo } from "./undo-facts.ts";

export async function planUndo(
  cluster: Cluster,
  returning: readonly Returning[],
  options: MigrationOptions,
): Promise<FailbackPlan> {
  const begun = (await readOpenSwitches(await cluster.config())).filter(({ kind }) => kind === "undo");
  const found = await readVersions(
    cluster,
    returning.map(({ guest }) => guest.id),
  );
  const undos: (Returning & Undo)[] = [];
  const staying: Staying[] = [];
  for (const one of returning) {
    try {
      undos.push({
        ...one,
        ...(await findUndo(
          cluster,
          found,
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
      change.stage === "switched" ? undefined : () => makeLive(cluster, change),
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
    losses: sayOnce([...possible.flatMap(({ remarks }) => remarks), ...plan.losses]),
    staying: [...staying, ...plan.staying],
  };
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
      // `finishSwitch` runs every job, and a stuck replica would make its job fail.
      if (change.stage === "planned")
        for (const job of await cluster.replication.jobs(change.guest))
          await clearStuckReplicas(cluster, job);
      await gather(cluster, change, onProgress, limitMbit);
      const moved = migration ? [await migration.do(here, onProgress)] : [];
      await verifyUndo(cluster, change);
      const warnings = await prepareStart(cluster, change);
      await finishSwitch(cluster, change, onProgress);
      return joinResults(...moved, "replicated", ...warnings);
    },
  };
}
