/** Deleting a restore point is the only part of `tailmox restore` that loses data. */

import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { counted, size } from "../format.ts";
import type { Host } from "../host/host.ts";
import { quote } from "../host/ssh.ts";
import type { Plan, Step } from "../host/step.ts";
import { type GuestSetup, readSetup } from "../pve/guests/guest.ts";
import { deleteSnapshot } from "../pve/guests/snapshot-tasks.ts";
import { type FailoverRecord, hasWholeDisks, nameOf } from "../state/records/failovers.ts";
import type { DataSwitch } from "../state/records/switches.ts";
import { refusal } from "../storage/driver.ts";
import { hasIndependentSnapshots, removalOf } from "../storage/names.ts";
import { isSaved } from "../storage-tools/volume-names.ts";
import { describePoint, savedVersion } from "../versions/choose.ts";
import { readCosts, readSavedSpace } from "../versions/cost.ts";
import { assertNotAwaited, planDeletion } from "../versions/deletion.ts";
import type { Naming } from "../versions/own-snapshots.ts";
import type { DiskVersion, Version, Versions } from "../versions/version.ts";
import { type FileArchive, planKeepFiles } from "./keep-files.ts";
import { readAgain, type ScheduledPoint } from "./scheduled/guests.ts";
import { BACKUP_RUNS } from "./scheduled/obstacles.ts";
import { deletePoint, withoutNeeded } from "./scheduled/prune.ts";

interface DeleteOptions extends Pick<Naming, "withSnapshots"> {
  readonly acceptRisks: readonly string[];
  readonly keepFiles?: string | undefined;
}

/** Throws E_RESTORE_POINT for a point that has to be deleted in another way. */
export async function planDelete(
  cluster: Cluster,
  point: Version,
  found: Versions,
  { acceptRisks, keepFiles, withSnapshots }: DeleteOptions,
  archives: FileArchive[],
): Promise<Plan> {
  const { guest, saved, snapshot } = point;
  const title = `Plan: delete ${describePoint(point)} of guest ${guest}`;
  if (point.kind === "backup")
    throw refusal(
      "tailmox does not delete backups",
      `to delete it permanently, on ${point.backup.nodes[0]}: pvesm free ${point.backup.volid}`,
    );
  if (point.kind === "replica")
    throw refusal(
      "that would end the guest's replication",
      `to end it and delete the replica: tailmox replicate ${guest} ${point.on[0]} --remove`,
    );
  if (!saved && keepFiles !== undefined)
    throw refusal(
      "--keep-files works only for saved data",
      `to copy files from this point: tailmox restore ${guest} ${point.name} --mount`,
    );
  if (!saved) return { title, ...(await planSnapshot(cluster, point, found)) };
  if (snapshot !== undefined) {
    const head = savedVersion(found, nameOf(saved));
    throw refusal(
      `it is a part of ${head?.name}, and can only be deleted together with that`,
      `tailmox restore ${guest} ${head?.name} --delete${point.kind === "snapshot" ? ` --with-snapshots ${snapshot}` : ""}`,
    );
  }
  const isWhole = hasWholeDisks(saved) && !isUnpacked(saved);
  const command = `tailmox restore ${guest} ${point.name} --delete${isWhole ? " --accept-risk whole-disk" : ""}${keepFiles === undefined ? "" : ` --keep-files ${quote(keepFiles)}`}`;
  const kept =
    keepFiles === undefined ? undefined : planKeepFiles(cluster, point, saved, keepFiles, archives);
  const { steps, contents } = await planDeletion(cluster, saved, { withSnapshots, command });
  const gain = await formatGain(cluster, found, point);
  return {
    title,
    steps: [...(kept ? [kept.step] : []), ...steps],
    losses: [
      ...(kept?.remarks ?? []),
      `!! This permanently destroys ${describeSaved(point, saved)}${gain}.`,
      ...contents,
      ...(kept ? [] : ["To keep its changed files in an archive, add --keep-files /root."]),
    ],
    risks:
      isWhole && !acceptRisks.includes("whole-disk")
        ? [
            new UserError("E_RISK", "This destroys whole disks, which may exist nowhere else", {
              likely: "no guest has this data",
              fix: withSnapshots?.length
                ? `${command} --with-snapshots ${quote(withSnapshots.join(","))}`
                : command,
            }),
          ]
        : [],
  };
}

/** After a failover from a backup, the record names that archive too, but has the guest's original disks. */
function isUnpacked({ backup, cause }: FailoverRecord): boolean {
  return backup !== undefined && cause === "restore";
}

function describeSaved({ kind }: Version, saved: FailoverRecord): string {
  const { guest, fromNode, backup, cause } = saved;
  if (kind === "deleted") return `the disks of the deleted guest ${guest} on ${fromNode}`;
  if (cause === "differed")
    return `the replica of guest ${guest} on ${fromNode} that differed from its source`;
  if (kind === "unreplicated") return `what guest ${guest} wrote on ${fromNode} after its last sync`;
  return isUnpacked(saved) ? `the unpacked copy of ${backup}` : `a state that guest ${guest} has left`;
}

async function planSnapshot(
  cluster: Cluster,
  point: DiskVersion,
  { guests, nodes, points }: Versions,
): Promise<Omit<Plan, "title">> {
  const { guest: id, snapshot = "", section } = point;
  const guest = await readOwner(cluster, id, { guests, nodes });
  await assertNotAwaited(cluster, (change) => goesBackTo(change, id, [snapshot]));
  for (const { node, volume, snapshot: one } of point.disks.flatMap(({ copies }) => copies)) {
    if (hasIndependentSnapshots(volume)) continue;
    const clone = [...(nodes.get(node)?.values() ?? [])].find(
      ({ name, base }) => one && base === one.guid && !isSaved(name),
    );
    if (clone)
      throw refusal(
        `${clone.name} on ${node} is a clone of it`,
        `delete that clone first, on ${node}: ${removalOf(clone.name)}`,
      );
    const dependent = points.find(
      ({ saved, snapshot }) => !snapshot && saved?.savedDisks.some(({ origin }) => origin === one?.guid),
    );
    if (dependent) {
      throw refusal(
        `${dependent.name} has only its differences from this point, so no space would be freed`,
        `delete that first: tailmox restore ${id} ${dependent.name} --delete`,
      );
    }
  }
  const scheduled = guest.points.filter(({ name }) => name === snapshot);
  const deletions =
    section === undefined
      ? pointDeletions(cluster, guest, await withoutNeeded(cluster, guest, scheduled))
      : [snapshotDeletion(guest, section)];
  if (deletions.length === 0) throw stillNeeded(id);
  return {
    steps: [deleteStep(cluster, guest, deletions, `the snapshot ${snapshot}`)],
    losses: [`!! Guest ${id} can never go back to that time. Its present data is not affected.`],
  };
}

/** In place of a point's name, this means all scheduled points of a guest. */
export const ALL_SCHEDULED = "scheduled";

/** Throws E_NO_POINT or E_RESTORE_POINT if there is none that can be deleted. */
export async function planDeleteScheduled(cluster: Cluster, id: string, found: Versions): Promise<Plan> {
  const guest = found.guests.has(id) ? await readOwner(cluster, id, found) : undefined;
  if (!guest?.points.length) {
    throw new UserError("E_NO_POINT", `guest ${id} has no scheduled points of its own`, {
      likely: "they were deleted already, or are a part of saved data and go together with that",
      fix: `tailmox restore ${id} --list`,
    });
  }
  const deleted = await withoutNeeded(cluster, guest, guest.points);
  if (deleted.length === 0) throw stillNeeded(id);
  const names = deleted.map(({ name }) => name);
  await assertNotAwaited(cluster, (change) => goesBackTo(change, id, names));
  const staying = guest.points.flatMap((one) => (deleted.includes(one) ? [] : one.name));
  return {
    title: `Plan: delete the scheduled points of ${guest.title}`,
    steps: [
      deleteStep(cluster, guest, pointDeletions(cluster, guest, deleted), counted(deleted.length, "point")),
    ],
    losses: [
      `!! Guest ${id} can never go back to those times. Its present data and your own snapshots are not affected.`,
      ...(staying.length > 0 ? [`These stay, because ${DEPENDENTS} them: ${staying.join(", ")}.`] : []),
    ],
  };
}

function goesBackTo(change: DataSwitch, id: string, snapshots: readonly string[]): boolean {
  return change.kind !== "undo" && change.of === id && snapshots.includes(change.point);
}

const DEPENDENTS = "saved data, a clone, a hold, a failover or a replica that is not up to date depends on";

function stillNeeded(id: string): UserError {
  return refusal(
    `${DEPENDENTS} it`,
    `try again after the guest's next sync. tailmox restore ${id} --list shows its saved data`,
  );
}

async function readOwner(
  cluster: Cluster,
  id: string,
  { guests, nodes }: Pick<Versions, "guests" | "nodes">,
) {
  const known = guests.get(id);
  const guest = known && nodes.has(known.home) ? await readAgain(cluster, known) : undefined;
  if (!guest) throw refusal(`${known?.home} does not answer`, `bring ${known?.home} back online`);
  return guest;
}

/** It runs on the guest's node, and returns why it has to wait, if it does. */
type Deletion = (node: Host) => Promise<string | undefined>;

function pointDeletions(cluster: Cluster, guest: GuestSetup, points: readonly ScheduledPoint[]): Deletion[] {
  return points.map((point) => () => deletePoint(cluster, guest, point));
}

function snapshotDeletion(guest: GuestSetup, name: string): Deletion {
  return async (node) => ((await deleteSnapshot(node, guest, name)) === "backup" ? BACKUP_RUNS : undefined);
}

function deleteStep(cluster: Cluster, guest: GuestSetup, deletions: readonly Deletion[], what: string): Step {
  return {
    name: "delete",
    title: `delete ${what} on ${guest.home}`,
    why: "the replicas follow with their next sync",
    usually: "usually 5 s",
    do: async () => {
      const node = await cluster.node(guest.home);
      const isLocked = async () =>
        (await readSetup(await cluster.config(), guest.id)).settings.get("lock") === "snapshot-delete";
      const wasLocked = await isLocked();
      for (const deletion of deletions) {
        await cluster.replication.isIdle(node, guest.id, 30);
        const obstacle = await deletion(node).catch(async (error: unknown) => {
          // Proxmox leaves its lock if a dataset is busy.
          if (!wasLocked && (await isLocked())) await cluster.guests.unlock(node, guest);
          throw error;
        });
        if (obstacle !== undefined)
          throw refusal(`${obstacle} on ${guest.home}`, "run the same command again after it");
      }
      return "deleted";
    },
  };
}

/** Restore points from before the guest's changes may share all of the saved data, which then frees nothing at first. */
async function formatGain(cluster: Cluster, found: Versions, point: DiskVersion): Promise<string> {
  const freed = (await readCosts(cluster, found, [point])).freed.get(point);
  if (freed === undefined) return "";
  const nodes = [...found.nodes.keys()];
  const pools = await Promise.all(
    nodes.map((node) => readSavedSpace(cluster, found, node, []).catch(() => [])),
  );
  const own = pools.flat().flatMap(({ saved }) => saved.filter((one) => one.point === point.name));
  const later = own.reduce((sum, { keptBytes }) => sum + keptBytes, 0);
  const now = `, and frees ${size(freed)}`;
  return later > 1.1 * freed
    ? `${now} now, and ${size(later)} when older restore points have given way`
    : now;
}
