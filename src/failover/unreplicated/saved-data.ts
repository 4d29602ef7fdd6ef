import type { Cluster } from "../../cluster/cluster.ts";
import { afterChanges, combined, throwAll, UserError } from "../../errors.ts";
import type { Plan, Step } from "../../host/step.ts";
import { agreed, type Ui } from "../../host/ui.ts";
import { changeFailovers, readFailovers } from "../../state/records/failover-file.ts";
import {
  type FailoverRecord,
  formatSavedData,
  hasWholeDisks,
  isOpen,
  isRestorePoint,
  isWholeDisk,
  nameOf,
  oldDisksOf,
  pointNameOf,
  waitsForSpace,
} from "../../state/records/failovers.ts";
import type { MountedVolume } from "../../storage/driver.ts";
import { planBulkDeletion } from "../../versions/bulk-deletion.ts";
import { MOUNT_WARNING, mountStep } from "../../versions/clone.ts";
import {
  commandToDelete,
  copiesOf,
  formatDisks,
  planDeletion,
  withExistingData,
} from "../../versions/deletion.ts";
import type { Naming } from "../../versions/own-snapshots.ts";
import { applyFailover } from "../execute.ts";
import type { FailoverOptions } from "../failover.ts";
import { planDiscard, withWaitingData } from "./stalled-data.ts";

export interface SavedDataOptions
  extends Pick<FailoverOptions, "acceptRisks" | "command" | "yes" | "dryRun">,
    Naming {
  /** A VMID, or the name of a record. */
  readonly id: string;
}

/** Mounts a guest's saved data read-only, without a question. The record that it returns lists only the datasets that still exist. */
export async function showSavedData(cluster: Cluster, options: SavedDataOptions, ui: Ui) {
  const record = findSaved(await readFailovers(cluster.here), options.id);
  const failover = await (waitsForSpace(record) ? withWaitingData : withExistingData)(cluster, record);
  const volumes: MountedVolume[] = [];
  const isApplied = await applyIfAgreed(
    cluster,
    planShow(cluster, failover, volumes),
    { ...options, yes: true },
    ui,
  );
  return isApplied ? { failover, volumes } : undefined;
}

/** Destroys a guest's saved data. Like `showSavedData`, it returns undefined for a dry run. */
export async function deleteSavedData(cluster: Cluster, options: SavedDataOptions, ui: Ui) {
  const failover = findSaved(await readFailovers(cluster.here), options.id);
  const existing = await withExistingData(cluster, failover);
  const keepsDisks = !options.acceptRisks.includes("whole-disk");
  const naming = { withSnapshots: options.withSnapshots, command: commandToDelete(failover, !keepsDisks) };
  const plan = waitsForSpace(failover)
    ? await planDiscard(cluster, failover, naming)
    : await planDeletion(cluster, failover, { ...naming, keepsDisks });
  const hasChanges = !isOpen(failover) && existing.savedDisks.some((one) => !isWholeDisk(one));
  const offer = `To keep the changed files in an archive, delete it with: tailmox restore ${failover.guest} ${pointNameOf(failover)} --delete --keep-files /root`;
  const losses = [...plan.losses, ...(hasChanges ? [offer] : [])];
  return (await applyIfAgreed(cluster, { ...plan, losses }, options, ui)) ? failover : undefined;
}

/** In place of a VMID, this means all saved data in the cluster, including what `tailmox restore` lists. */
export const ALL_SAVED = "all";
export const DELETE_ALL = `tailmox failover --unreplicated ${ALL_SAVED} --delete`;

/** What cannot be deleted stays, and is reported as the `failure`. Returns undefined for a dry run. */
export async function deleteAllSavedData(cluster: Cluster, options: Omit<SavedDataOptions, "id">, ui: Ui) {
  const { steps, losses, deleted, obstacles } = await planBulkDeletion(
    cluster,
    await readFailovers(cluster.here),
  );
  if (steps.length === 0) {
    throwAll(obstacles);
    return { deleted };
  }
  const risk = new UserError("E_RISK", "This destroys whole disks", {
    likely: "no guest has this data",
    fix: `to destroy them permanently: ${DELETE_ALL} --accept-risk whole-disk`,
  });
  const plan = {
    title: "Plan: delete all saved data",
    steps,
    losses: [...losses, ...obstacles.map(({ message }) => `Left out, because ${message}.`)],
    risks: deleted.some(hasWholeDisks) && !options.acceptRisks.includes("whole-disk") ? [risk] : [],
  };
  if (!(await applyIfAgreed(cluster, plan, options, ui))) return undefined;
  const [first, ...more] = obstacles;
  return { deleted, failure: first && afterChanges(combined(first, ...more), "E_TAKEOVER") };
}

async function applyIfAgreed(
  { here }: Cluster,
  plan: Plan,
  options: Omit<SavedDataOptions, "id">,
  ui: Ui,
): Promise<boolean> {
  if (!(await agreed({ ...plan, command: options.command }, options, ui))) return false;
  await applyFailover(here, plan.steps, ui.progress);
  return true;
}

/** Finds a record that is closed or waits for space, by its name or by a VMID that has only one. Throws E_NOT_KEPT. */
export function findSaved(failovers: readonly FailoverRecord[], id: string): FailoverRecord {
  // What `tailmox restore` has saved must not make the VMID ambiguous, or be deleted in place of unreplicated changes.
  const named = failovers.filter((one) => (one.guest === id && !isRestorePoint(one)) || nameOf(one) === id);
  const [first, ...more] = named.filter((one) => !isOpen(one) || waitsForSpace(one));
  if (first && more.length === 0) return first;
  if (first) {
    throw new UserError(
      "E_NOT_KEPT",
      `guest ${id} has ${more.length + 1} saved sets of unreplicated changes`,
      {
        likely: "it was failed over more than once, or several nodes had unreplicated data",
        fix: `pass one of these to --unreplicated: ${[first, ...more].map(nameOf).join(", ")}`,
      },
    );
  }
  throw new UserError(
    "E_NOT_KEPT",
    `no unreplicated changes have been saved for "${id}"${named.length > 0 ? " yet" : ""}`,
    {
      likely: named[0]
        ? `they are still on ${named[0].fromNode}`
        : "the guest wrote nothing after its last sync, or it was never failed over",
      fix: "tailmox failover lists all saved changes",
    },
  );
}

/** The plan's step appends its results to `mounted`. */
function planShow(cluster: Cluster, failover: FailoverRecord, mounted: MountedVolume[]): Plan {
  const mount = mountStep(cluster, failover.guest, copiesOf(failover), mounted, failover.copiedMs);
  const step: Step = {
    ...mount,
    title:
      failover.savedDisks.length === 0 && oldDisksOf(failover).length > 0
        ? `show how to read ${formatDisks(failover)}`
        : `mount read-only and list the changed files: ${formatDisks({ ...failover, oldDisks: [] })}`,
    do: async (here, onProgress) => {
      const result = await mount.do(here, onProgress);
      await changeFailovers(cluster.here, [failover], "inspected", (one) =>
        isOpen(one) ? one : { ...one, stage: "inspected" },
      );
      return result;
    },
  };
  return {
    title: `Plan: show ${formatSavedData(failover)}`,
    steps: [step],
    losses: failover.savedDisks.length > 0 ? [MOUNT_WARNING] : [],
  };
}
