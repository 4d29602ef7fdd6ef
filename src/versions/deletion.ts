/** The one plan that deletes saved data. It lists what would go from the storage itself, and then deletes nothing else. */

import { findHindrance } from "../activity/read.ts";
import { refuseFor } from "../activity/rules.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { obstacleOf, UserError } from "../errors.ts";
import { listed, size } from "../format.ts";
import type { Plan, Step } from "../host/step.ts";
import { datasetIn } from "../pve/guests/storage.ts";
import { deleteFailover, readFailovers, setSavedDisks } from "../state/records/failover-file.ts";
import {
  type FailoverRecord,
  formatSavedData,
  hasSavedData,
  isDisplaced,
  isRestorePoint,
  isWholeDisk,
  nameOf,
  nodesWithVolumes,
  oldDisksOf,
} from "../state/records/failovers.ts";
import { deleteSavedConfig } from "../state/records/saved-configs.ts";
import { type DataSwitch, readOpenSwitches, undoCommand } from "../state/records/switches.ts";
import { driver } from "../storage/disks.ts";
import { type Copy, type DiskSnapshot, refusal } from "../storage/driver.ts";
import { hasIndependentSnapshots } from "../storage/names.ts";
import { propertiesOf } from "../storage/properties.ts";
import { syncSoon } from "../storage/replicas.ts";
import { isSaved, shownName } from "../storage-tools/volume-names.ts";
import { freeVolume, readOldDisks, readOldSnapshots } from "./old-disks.ts";
import { assertNamed, type Naming, namesOf } from "./own-snapshots.ts";

export interface Deletion extends Plan {
  /** The record, with only the data that the plan destroys. */
  readonly data: FailoverRecord;
  /** The names of the restore points that go with it. */
  readonly points: readonly string[];
  /** Those of the `losses` that name snapshots and points. */
  readonly contents: readonly string[];
}

/** Several sets of saved data that go together. A snapshot survives in none of them, and on ZFS it may pass from one to the next. */
export interface Batch {
  readonly copies: readonly Copy[];
  /** The guids of the snapshots that any of their plans lists. `planDeletion` adds to it. */
  readonly listed: Set<string>;
}

/**
 * A whole disk may be the only copy of its data, so `keepsDisks` leaves those alone. The caller asks for consent. Throws
 * E_RISK if nothing else is left to delete, or if a snapshot of the owner's would go that the request does not name.
 */
export async function planDeletion(
  cluster: Cluster,
  failover: FailoverRecord,
  request: Naming & { readonly keepsDisks?: boolean; readonly batch?: Batch } = {
    command: commandToDelete(failover, true),
  },
): Promise<Deletion> {
  const found = await withExistingData(cluster, failover);
  const isSource = ({ source }: DataSwitch) => source === nameOf(failover);
  await assertNotAwaited(cluster, isSource);
  const returning = await driver.planSnapshotReturn(cluster, failover, request.withSnapshots);
  const savedDisks = found.savedDisks.filter(({ dataset }) => !returning?.memory.includes(dataset));
  const existing = { ...found, savedDisks };
  const disks = { ...existing, savedDisks: savedDisks.filter(isWholeDisk) };
  const changes = { ...existing, savedDisks: savedDisks.filter((one) => !isWholeDisk(one)), oldDisks: [] };
  const deleted = request.keepsDisks ? changes : existing;
  const diskList = formatDisks(disks);
  const isKeepingDisks = diskList !== "" && request.keepsDisks;
  const riskHint = `To destroy that disk permanently: ${commandToDelete(failover, true)}`;
  if (isKeepingDisks && deleted.savedDisks.length === 0) {
    throw new UserError("E_RISK", `this would destroy a whole disk, not only recent changes: ${diskList}`, {
      likely: `guest ${failover.guest} does not have that disk, so this may be its only copy`,
      fix: `tailmox failover --unreplicated ${nameOf(failover)} shows how to reattach it. ${riskHint}`,
    });
  }
  const doomed = (await readDoomed(cluster, deleted, request.batch?.copies)).filter(
    ({ kind, name }) => kind !== "other" || !returning?.names.has(name),
  );
  // Whoever deletes a guest, or restores a backup over it, has deleted its snapshots. These are only their replicas.
  const isReplica = failover.cause === "deleted" || failover.cause === "replaced";
  const points = namesOf(doomed.filter(({ kind }) => isReplica || kind === "point"));
  const contents = [
    ...(isReplica ? [] : assertNamed(doomed, request, await howToKeep(cluster, deleted))),
    ...(points.length > 0
      ? [`!! These points are a part of it, and are destroyed too: ${points.join(", ")}.`]
      : []),
  ];
  const known = request.batch?.listed ?? new Set<string>();
  for (const { guid } of doomed) known.add(guid);
  const step: Step = {
    name: "delete",
    title:
      formatDisks(deleted) !== ""
        ? `delete ${formatDisks(deleted)}`
        : `remove the entry; ${hasSavedData(failover) ? "its datasets no longer exist" : "it has no saved data"}`,
    usually: "usually 3 s",
    do: async () => {
      // The question may have been open for long. A guest may have got the name of an old disk in the meantime.
      const current = await withExistingData(cluster, deleted);
      await assertNotAwaited(cluster, isSource);
      const added = (await readDoomed(cluster, current)).filter(({ guid }) => !known.has(guid));
      if (added.length > 0)
        throw refusal(
          `the plan does not list ${listed(namesOf(added))}, which would be destroyed too`,
          "run the same command again",
        );
      await deleteData(cluster, failover, { ...current, savedDisks: deleted.savedDisks });
      if (!isKeepingDisks) await deleteSavedConfig(cluster.here, failover);
      await (isKeepingDisks
        ? setSavedDisks(cluster.here, failover, disks.savedDisks)
        : deleteFailover(cluster.here, nameOf(failover)));
      // On ZFS most of the space is in the origin snapshots, which only a replication run deletes.
      const jobs = (await unneededOrigins(cluster, failover)).some(({ origin }) => origin)
        ? await cluster.replication.jobs(failover.guest)
        : [];
      for (const job of jobs)
        if (propertiesOf(job.kind).hasProxmoxJobs) await obstacleOf(() => syncSoon(cluster, job));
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
      : isKeepingDisks
        ? [`A whole disk is not deleted, because this may be its only copy: ${diskList}. ${riskHint}`]
        : [`!! This permanently destroys a WHOLE DISK, which may be its only copy: ${diskList}.`]),
    ...contents,
  ];
  const steps = returning ? [returnStep(cluster, failover, returning.names, request), step] : [step];
  return { title: `Plan: delete ${nameOf(failover)}`, steps, losses, contents, data: deleted, points };
}

/**
 * Throws E_RESTORE_POINT if an unfinished restore or undo has yet to make this data live. The command that finishes it could
 * never succeed afterwards, and it may already have shut the guest down. Other data may go, for example to make room for it.
 */
export async function assertNotAwaited(
  cluster: Cluster,
  needs: (change: DataSwitch) => boolean,
): Promise<void> {
  const change = (await readOpenSwitches(await cluster.config())).find(
    (one) => one.stage === "planned" && needs(one),
  );
  if (!change) return;
  const { guest, node, kind } = change;
  const otherwise = kind === "undo" ? `. Or keep its present data: tailmox failback ${node} ${guest}` : "";
  throw refusal(
    `an unfinished ${kind === "undo" ? "undo" : "restore"} is taking guest ${guest} back to that data`,
    `finish it, unless it is still running: ${undoCommand(change)}${otherwise}`,
  );
}

export function commandToDelete(record: FailoverRecord, withDisks: boolean): string {
  const deletion = `tailmox failover --unreplicated ${nameOf(record)} --delete`;
  return withDisks ? `${deletion} --accept-risk whole-disk` : deletion;
}

function returnStep(
  cluster: Cluster,
  record: FailoverRecord,
  names: ReadonlyMap<string, string>,
  { withSnapshots }: Naming,
): Step {
  const list = listed([...names].map(([old, name]) => (old === name ? name : `${old} (as ${name})`)));
  return {
    name: "snapshots",
    title: `give guest ${record.guest} your ${names.size === 1 ? "snapshot" : "snapshots"} ${list} back`,
    why: "a snapshot stays behind with the saved data when its guest leaves a node",
    usually: "usually 2 s",
    do: async () => {
      // The guest may have changed since the plan. The next step refuses if a snapshot has had to stay.
      await (await driver.planSnapshotReturn(cluster, record, withSnapshots))?.apply();
      return "done";
    },
  };
}

/** The points and the owner's snapshots that would go with the data, unless the guest or other saved data has them too. */
async function readDoomed(
  cluster: Cluster,
  data: FailoverRecord,
  alongWith: readonly Copy[] = [],
): Promise<DiskSnapshot[]> {
  const config = await cluster.config();
  const { storages, members, homes } = config;
  const old = oldDisksOf(data).flatMap((volid) => datasetIn(storages, volid) ?? []);
  const copies = [...copiesOf(data), ...old.map((volume) => ({ node: data.fromNode, volume }))];
  const lists = [
    readOldSnapshots(config, data),
    ...copies.map((one) => driver.deletedWith(cluster, one, alongWith)),
  ];
  const all = (await Promise.all(lists)).flat();
  if (all.length === 0) return [];
  const { nodes } = await driver.list(cluster, [...members.keys()], [data.guest]);
  // A replica loses with its next sync whatever the guest does not have.
  const elsewhere = [...nodes]
    .flatMap(([node, volumes]) =>
      [...volumes.values()].filter(({ name }) => isSaved(name) || node === homes.get(data.guest)),
    )
    .filter(({ name }) => ![...copies, ...alongWith].some(({ volume }) => volume === name))
    .flatMap(({ snapshots }) => snapshots.map(({ guid }) => guid));
  return all.filter(({ guid }) => !elsewhere.includes(guid));
}

async function howToKeep(cluster: Cluster, data: FailoverRecord): Promise<string> {
  const home = (await cluster.config()).homes.get(data.guest);
  const away = data.savedDisks.find(({ node, dataset }) => node !== home && hasIndependentSnapshots(dataset));
  if (home === undefined || !away)
    return `leave the saved data as it is. tailmox restore ${data.guest} --list shows what can be restored from it`;
  const command = isDisplaced(data)
    ? `failback ${away.node} ${data.guest}`
    : `migrate ${data.guest} ${away.node}`;
  return `return the guest to ${away.node} before you delete the saved data: tailmox ${command}`;
}

async function deleteData(cluster: Cluster, failover: FailoverRecord, data: FailoverRecord): Promise<void> {
  const names = nodesWithVolumes(await cluster.config(), failover);
  const nodes = await Promise.all(names.map((name) => cluster.node(name)));
  await driver.delete(cluster, copiesOf(data));
  for (const volid of oldDisksOf(data)) await freeVolume(await cluster.node(failover.fromNode), volid);
  const freed = { ...failover, savedDisks: await unneededOrigins(cluster, failover) };
  for (const host of nodes) await driver.zfsGuard.keepBases(host, [freed], "release");
}

/** Two sets of saved data may have the same origin snapshot. */
async function unneededOrigins({ here }: Cluster, failover: FailoverRecord) {
  const others = (await readFailovers(here)).filter((one) => nameOf(one) !== nameOf(failover));
  const needed = others.flatMap(({ savedDisks }) => savedDisks.map(({ origin }) => origin));
  return failover.savedDisks.filter(({ origin }) => !needed.includes(origin));
}

/** Leaves out the data that has been renamed, attached to a guest or destroyed, and the data on removed nodes. */
export async function withExistingData(cluster: Cluster, failover: FailoverRecord): Promise<FailoverRecord> {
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

export function formatDisks(failover: FailoverRecord): string {
  return [
    ...failover.savedDisks.map(
      ({ node, dataset, bytes }) => `${shownName(dataset)} on ${node} (${size(bytes)} at first)`,
    ),
    ...oldDisksOf(failover).map((volid) => `${volid} on ${failover.fromNode}`),
  ].join(", ");
}

export function copiesOf({ savedDisks }: FailoverRecord): Copy[] {
  return savedDisks.map(({ node, dataset }) => ({ node, volume: dataset }));
}
