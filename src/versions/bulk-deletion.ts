/** Joins the deletions of several sets of saved data (deletion.ts) into one plan, for `leave` and `--unreplicated all`. */

import type { Cluster } from "../cluster/cluster.ts";
import { about, sayOnce } from "../cluster/guests/remarks.ts";
import { afterChanges, obstacleOf, UserError } from "../errors.ts";
import type { Step } from "../host/step.ts";
import {
  type FailoverRecord,
  formatSavedData,
  hasSavedData,
  hasWholeDisks,
  isOpen,
  isWholeDisk,
  nameOf,
  spaceAdvice,
  summarizeSavedData,
} from "../state/records/failovers.ts";
import {
  type Batch,
  commandToDelete,
  copiesOf,
  type Deletion,
  formatDisks,
  planDeletion,
} from "./deletion.ts";

export interface BulkDeletion {
  readonly steps: readonly Step[];
  readonly losses: readonly string[];
  /** The records that the steps delete, each with the data that still exists. */
  readonly deleted: readonly FailoverRecord[];
  /** Why each of the other records stays. */
  readonly obstacles: readonly UserError[];
}

/** It takes whole disks along, for which the caller asks for consent. It never takes a snapshot of the owner's. */
export async function planBulkDeletion(
  cluster: Cluster,
  records: readonly FailoverRecord[],
): Promise<BulkDeletion> {
  const closed = records.filter((one) => !isOpen(one));
  const batch: Batch = { copies: closed.flatMap(copiesOf), listed: new Set() };
  const obstacles = records.filter(isOpen).map(notFinished);
  const plans: Deletion[] = [];
  for (const record of closed) {
    const command = commandToDelete(record, hasWholeDisks(record));
    const error = await obstacleOf(async () =>
      plans.push(await planDeletion(cluster, record, { command, batch })),
    );
    if (error)
      obstacles.push(
        new UserError(error.code, `${nameOf(record)} cannot be deleted: ${error.message}`, {
          likely: error.likely,
          fix: error.fix,
        }),
      );
  }
  return {
    steps: plans.flatMap(stepsOf),
    losses: formatLosses(plans),
    deleted: plans.map(({ data }) => data),
    obstacles,
  };
}

function notFinished(record: FailoverRecord): UserError {
  return new UserError("E_COPY_IN_THE_WAY", `the failover of guest ${record.guest} is not finished`, {
    likely: `its unreplicated changes on ${record.fromNode} have not been saved yet`,
    fix:
      spaceAdvice(record) ??
      "wait until tailmox failover (without arguments) shows that the unreplicated changes are saved",
  });
}

/** Each set gets one short line, because the names of all volumes would fill the screen. */
function stepsOf({ steps, data }: Deletion): Step[] {
  const what = hasSavedData(data) ? formatSavedData(data) : `the entry ${nameOf(data)}, which has no data`;
  return steps.map((step) => ({
    ...step,
    ...(step === steps.at(-1) && { name: nameOf(data), title: `delete ${what}` }),
    // Another set may be gone by now, so a refusal must not claim that nothing was changed.
    do: (host, onProgress) =>
      step.do(host, onProgress).catch((error: unknown) => {
        throw afterChanges(error, "E_TAKEOVER");
      }),
  }));
}

function formatLosses(plans: readonly Deletion[]): string[] {
  const lost = plans.map(({ data }) => data).filter(hasSavedData);
  if (lost.length === 0) return [];
  const disks = lost
    .filter(hasWholeDisks)
    .map((one) => formatDisks({ ...one, savedDisks: one.savedDisks.filter(isWholeDisk) }));
  return sayOnce([
    `!! This permanently destroys saved data: ${summarizeSavedData(lost)}. The guests themselves are not affected.`,
    ...(disks.length > 0
      ? [`!! That includes WHOLE DISKS, which may exist nowhere else: ${disks.join(", ")}.`]
      : []),
    ...plans
      .filter(({ points }) => points.length > 0)
      .map(({ data: { guest: id }, points }) =>
        about(
          { id, title: `guest ${id}` },
          (who) => `!! These points of ${who} are destroyed too: ${points.join(", ")}.`,
        ),
      ),
    "To copy files from it first: tailmox restore VMID POINT --mount",
  ]);
}
