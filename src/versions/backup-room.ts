/** Restore points give way to a backup that Proxmox restores. It does not say how full its disks are, so their size counts. */

import type { Cluster } from "../cluster/cluster.ts";
import { obstacleOf } from "../errors.ts";
import type { RestoreTarget, Space } from "../pve/guests/backup-target.ts";
import { datasetIn } from "../pve/guests/storage.ts";
import { driver } from "../storage/disks.ts";
import type { BackupOptions } from "./backups.ts";
import { formatGivingWay, freedByPoints, type Intake, makeIntake } from "./intake.ts";

async function nameIn(cluster: Cluster, storage: string): Promise<string | undefined> {
  return datasetIn((await cluster.config()).storages, `${storage}:backup`);
}

/** The options with which `readBackups` counts the room as a failover does. */
export function withoutRestorePoints(cluster: Cluster): Pick<BackupOptions, "choose" | "gainOf"> {
  return {
    choose: (...args) => chooseWithoutPoints(cluster, ...args),
    gainOf: (...args) => gainOf(cluster, ...args),
  };
}

/** What a storage gains if its pool gives up the restore points. One that cannot be measured gains nothing. */
async function gainOf(cluster: Cluster, node: string, storage: string): Promise<number> {
  const dataset = await nameIn(cluster, storage);
  return dataset === undefined ? 0 : freedByPoints(cluster, node, dataset).catch(() => 0);
}

/** Chooses again without the restore points, if no storage has room with them. `freeBytes` stays what is free now. */
export async function chooseWithoutPoints(
  cluster: Cluster,
  node: string,
  spaces: readonly Space[] | string,
  choose: (spaces: readonly Space[] | string) => RestoreTarget,
): Promise<RestoreTarget> {
  const first = choose(spaces);
  if (typeof spaces === "string" || ("needBytes" in first && first.needBytes <= first.freeBytes))
    return first;
  const larger: Space[] = [];
  for (const one of spaces)
    larger.push({ ...one, avail: one.avail + (one.active ? await gainOf(cluster, node, one.storage) : 0) });
  const target = choose(larger);
  if ("why" in target) return target;
  return { ...target, freeBytes: spaces.find(({ storage }) => storage === target.storageId)?.avail ?? 0 };
}

/** The plan has accepted the restore, so this refuses nothing. Without room for the usual margin, it does with less. */
async function intakeOf(cluster: Cluster, node: string, storage: string, bytes: number) {
  const dataset = await nameIn(cluster, storage);
  if (dataset === undefined || bytes === 0) return undefined;
  for (const purpose of ["command", "rescue"] as const) {
    const intake: Intake = { node, purpose, needs: [{ dataset, bytes }] };
    const lacks = await driver.planRoom(cluster, intake).catch(() => []);
    if (lacks.length === 0) return undefined;
    if (lacks.every(({ decision }) => decision.verdict === "free")) return { intake, lacks };
  }
  return undefined;
}

/** What the plan has to say about the points that give way to this much. */
export async function backupRoomNotes(cluster: Cluster, node: string, storage: string, bytes: number) {
  return formatGivingWay(node, (await intakeOf(cluster, node, storage, bytes))?.lacks ?? []);
}

/** Throws E_COPY_ROOM if the restore depends on points that cannot be deleted. */
export async function makeRoomForBackup(
  cluster: Cluster,
  node: string,
  target: RestoreTarget,
): Promise<void> {
  if ("why" in target) return;
  const { storageId, needBytes, freeBytes } = target;
  const found = await intakeOf(cluster, node, storageId, needBytes);
  const error = found && (await obstacleOf(() => makeIntake(cluster, found.intake, { what: "a backup" })));
  if (error && (needBytes > freeBytes || error.code === "E_INTERRUPTED")) throw error;
}
