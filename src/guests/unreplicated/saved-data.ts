import { obstacleOf, UserError } from "../../errors.ts";
import { size } from "../../format.ts";
import type { Plan, Step } from "../../host/step.ts";
import { agreed, type Ui } from "../../host/ui.ts";
import { findHindrance } from "../../model/activity/read.ts";
import { refuseFor } from "../../model/activity/rules.ts";
import type { Cluster } from "../../model/cluster.ts";
import { driver } from "../../model/disks/disks.ts";
import type { Copy, MountedVolume } from "../../model/disks/driver.ts";
import { syncSoon } from "../../model/disks/replicas.ts";
import {
  changeFailovers,
  deleteFailover,
  readFailovers,
  setSavedDisks,
} from "../../model/records/failover-file.ts";
import {
  type FailoverRecord,
  formatSavedData,
  hasSavedData,
  isOpen,
  isRestorePoint,
  isWholeDisk,
  nameOf,
  nodesWithVolumes,
  oldDisksOf,
  pointNameOf,
  waitsForSpace,
} from "../../model/records/failovers.ts";
import { deleteSavedConfig } from "../../model/records/saved-configs.ts";
import { MOUNT_WARNING, mountStep } from "../../model/versions/clone.ts";
import { shownName } from "../../storage/volume-names.ts";
import { applyFailover, type FailoverOptions } from "../failover/failover.ts";
import { freeVolume, readOldDisks } from "../old-disks.ts";
import { planDiscard, withWaitingData } from "./stalled-data.ts";

export interface SavedDataOptions
  extends Pick<FailoverOptions, "acceptRisks" | "command" | "yes" | "dryRun"> {
  /** A VMID, or the name of a record. */
  readonly id: string;
}

/** Mounts a guest's saved data read-only. The record that it returns lists only the datasets that still exist. */
export async function showSavedData(cluster: Cluster, options: SavedDataOptions, ui: Ui) {
  const record = findSaved(await readFailovers(cluster.here), options.id);
  const failover = await (waitsForSpace(record) ? withWaitingData : withExistingData)(cluster, record);
  const volumes: MountedVolume[] = [];
  const isApplied = await applyIfAgreed(cluster, planShow(cluster, failover, volumes), options, ui);
  return isApplied ? { failover, volumes } : undefined;
}

/** Destroys a guest's saved data. Like `showSavedData`, it returns undefined for a dry run. */
export async function deleteSavedData(cluster: Cluster, options: SavedDataOptions, ui: Ui) {
  const failover = findSaved(await readFailovers(cluster.here), options.id);
  const existing = await withExistingData(cluster, failover);
  const plan = waitsForSpace(failover)
    ? await planDiscard(cluster, failover)
    : planDelete(cluster, failover, existing, options.acceptRisks.includes("whole-disk"));
  const hasChanges = !isOpen(failover) && existing.savedDisks.some((one) => !isWholeDisk(one));
  const offer = `To keep the changed files in an archive, delete it with: tailmox restore ${failover.guest} ${pointNameOf(failover)} --delete --keep-files /root`;
  const losses = [...plan.losses, ...(hasChanges ? [offer] : [])];
  return (await applyIfAgreed(cluster, { ...plan, losses }, options, ui)) ? failover : undefined;
}

/** The plan that destroys all of a record's saved data, including whole disks. The caller asks for consent. */
export async function planDeletion(cluster: Cluster, failover: FailoverRecord): Promise<Plan> {
  return planDelete(cluster, failover, await withExistingData(cluster, failover), true);
}

async function applyIfAgreed(
  { here }: Cluster,
  plan: Plan,
  options: SavedDataOptions,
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

/** Leaves out the data that has been renamed, attached to a guest or destroyed, and the data on removed nodes. */
async function withExistingData(cluster: Cluster, failover: FailoverRecord): Promise<FailoverRecord> {
  const config = await cluster.config();
  const busy = await findHindrance(config, "inspect", { id: failover.guest });
  refuseFor(busy, "E_MOVE", `the disks of guest ${failover.guest} are being exchanged for its saved data`);
  const { members } = config;
  const found = failover.savedDisks.map(async (one) => {
    if (!members.has(one.node)) return [];
    return (await driver.read(await cluster.node(one.node), [one.dataset])).has(one.dataset) ? [one] : [];
  });
  const savedDisks = (await Promise.all(found)).flat();
  if (oldDisksOf(failover).length === 0) return { ...failover, savedDisks };
  const failed = members.has(failover.fromNode) ? await cluster.node(failover.fromNode) : undefined;
  return { ...failover, savedDisks, oldDisks: failed ? await readOldDisks(config, failed, failover) : [] };
}

/**
 * A whole disk may be the only copy of its data, so it is deleted only if `withDisks` is set. Throws E_RISK if nothing
 * else is left to delete.
 */
function planDelete(
  cluster: Cluster,
  failover: FailoverRecord,
  existing: FailoverRecord,
  withDisks: boolean,
): Plan {
  const disks = { ...existing, savedDisks: existing.savedDisks.filter(isWholeDisk) };
  const changes = {
    ...existing,
    savedDisks: existing.savedDisks.filter((one) => !isWholeDisk(one)),
    oldDisks: [],
  };
  const deleted = withDisks ? existing : changes;
  const diskList = formatDisks(disks);
  const isKeepingDisks = diskList !== "" && !withDisks;
  const riskHint = `To destroy that disk permanently: tailmox failover --unreplicated ${nameOf(failover)} --delete --accept-risk whole-disk`;
  if (isKeepingDisks && deleted.savedDisks.length === 0) {
    throw new UserError("E_RISK", `this would destroy a whole disk, not only recent changes: ${diskList}`, {
      likely: `guest ${failover.guest} does not have that disk, so this may be its only copy`,
      fix: `tailmox failover --unreplicated ${nameOf(failover)} shows how to reattach it. ${riskHint}`,
    });
  }
  const step: Step = {
    name: "delete",
    title:
      formatDisks(deleted) !== ""
        ? `delete ${formatDisks(deleted)}`
        : `remove the entry; ${hasSavedData(failover) ? "its datasets no longer exist" : "it has no saved data"}`,
    usually: "usually 3 s",
    do: async (here) => {
      const nodes = await Promise.all(
        nodesWithVolumes(await cluster.config(), failover).map((name) => cluster.node(name)),
      );
      await driver.delete(cluster, copiesOf(deleted));
      // The question may have been open for long, and a guest may have got one of these names in the meantime.
      for (const volid of oldDisksOf(await withExistingData(cluster, { ...deleted, savedDisks: [] })))
        await freeVolume(await cluster.node(failover.fromNode), volid);
      // Two sets of saved data may have the same origin snapshot.
      const others = (await readFailovers(here)).filter((one) => nameOf(one) !== nameOf(failover));
      const isNeeded = (guid: string | undefined) =>
        others.some(({ savedDisks }) => savedDisks.some(({ origin }) => origin === guid));
      const freed = {
        ...failover,
        savedDisks: failover.savedDisks.filter(({ origin }) => !isNeeded(origin)),
      };
      for (const host of nodes) await driver.keepBases(host, [freed], "release");
      if (!isKeepingDisks) await deleteSavedConfig(here, failover);
      await (isKeepingDisks
        ? setSavedDisks(here, failover, disks.savedDisks)
        : deleteFailover(here, nameOf(failover)));
      // On ZFS most of the space is in the origin snapshots, which only a replication run deletes.
      const jobs = freed.savedDisks.some(({ origin }) => origin)
        ? await cluster.replication.jobs(failover.guest)
        : [];
      for (const job of jobs) if (job.kind === "zfs") await obstacleOf(() => syncSoon(cluster, job));
      return "deleted";
    },
  };
  const losses = [
    ...(changes.savedDisks.length > 0
      ? [
          `!! This permanently destroys ${isRestorePoint(failover) ? "" : "unreplicated data: "}${formatSavedData(changes)}. The guest itself is not affected.`,
        ]
      : []),
    ...(diskList === ""
      ? []
      : withDisks
        ? [`!! This permanently destroys a WHOLE DISK, which may be its only copy: ${diskList}.`]
        : [`A whole disk is not deleted, because this may be its only copy: ${diskList}. ${riskHint}`]),
  ];
  return { title: `Plan: delete ${nameOf(failover)}`, steps: [step], losses };
}

function formatDisks(failover: FailoverRecord): string {
  return [
    ...failover.savedDisks.map(
      ({ node, dataset, bytes }) => `${shownName(dataset)} on ${node} (${size(bytes)} at first)`,
    ),
    ...oldDisksOf(failover).map((volid) => `${volid} on ${failover.fromNode}`),
  ].join(", ");
}

function copiesOf({ savedDisks }: FailoverRecord): Copy[] {
  return savedDisks.map(({ node, dataset }) => ({ node, volume: dataset }));
}
