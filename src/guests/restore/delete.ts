/** Deleting a restore point is the only part of `tailmox restore` that loses data. */

import { UserError } from "../../errors.ts";
import { size } from "../../format.ts";
import type { Plan, Step } from "../../host/step.ts";
import type { Cluster } from "../../pve/cluster.ts";
import { readSetup } from "../../pve/guests/guest.ts";
import { deleteSnapshot } from "../../pve/guests/snapshot-tasks.ts";
import { type Failover, isWholeDisk } from "../../pve/state/failovers.ts";
import { planDeletion } from "../failover/saved-data.ts";
import { clonesOf, isSaved, removalOf } from "./lineage.ts";
import { describePoint } from "./list.ts";
import { refusal } from "./plan-switch.ts";
import type { Point, Points } from "./points.ts";

/** Throws E_RESTORE_POINT for a point that has to be deleted in another way. */
export async function planDelete(
  cluster: Cluster,
  point: Point,
  found: Points,
  mayDeleteDisks: boolean,
): Promise<Plan> {
  const { guest, saved, snapshot, backup } = point;
  const title = `Plan: delete ${describePoint(point)} of guest ${guest}`;
  if (backup)
    throw refusal(
      "tailmox does not delete backups",
      `to delete it permanently, on ${backup.nodes[0]}: pvesm free ${backup.volid}`,
    );
  if (point.kind === "replica")
    throw refusal(
      "that would end the guest's replication",
      `to end it and delete the replica: tailmox replicate ${guest} ${point.on[0]} --remove`,
    );
  if (!saved) return { title, ...planSnapshot(cluster, point, found) };
  const [head, ...inside] = found.points
    .filter((one) => one.saved === saved)
    .sort((a, b) => Number(a.snapshot !== undefined) - Number(b.snapshot !== undefined));
  if (snapshot !== undefined) {
    throw refusal(
      `it is a part of ${head?.name}, and can only be deleted together with that`,
      `tailmox restore ${guest} ${head?.name} --delete`,
    );
  }
  const isWhole = saved.kept.some(isWholeDisk) && saved.backup === undefined;
  return {
    title,
    steps: (await planDeletion(cluster, saved)).steps,
    losses: [
      `!! This permanently destroys ${describeSaved(point, saved)}, and frees up to ${size(point.bytes ?? 0)}.`,
      ...(inside.length > 0
        ? [
            `!! These points are a part of it, and are destroyed too: ${inside.map(({ name }) => name).join(", ")}.`,
          ]
        : []),
    ],
    risks:
      isWhole && !mayDeleteDisks
        ? [
            new UserError("E_RISK", "This destroys whole disks, which may exist nowhere else", {
              likely: "no guest has this data",
              fix: `tailmox restore ${guest} ${point.name} --delete --accept-risk whole-disk`,
            }),
          ]
        : [],
  };
}

function describeSaved({ kind }: Point, { guest, lost, backup, reason }: Failover): string {
  if (kind === "deleted") return `the disks of the deleted guest ${guest} on ${lost}`;
  if (kind === "unreplicated") return `what guest ${guest} wrote on ${lost} after its last sync`;
  return backup !== undefined && reason
    ? `the unpacked copy of ${backup}`
    : `a state that guest ${guest} has left`;
}

function planSnapshot(
  cluster: Cluster,
  point: Point,
  { guests, trees, points }: Points,
): Omit<Plan, "title"> {
  const { guest: id, tool, snapshot = "" } = point;
  const home = guests.get(id)?.home ?? "";
  if (!trees.has(home)) throw refusal(`${home} does not answer`, `bring ${home} back online`);
  for (const { node, dataset, snapshot: one } of point.disks.flatMap(({ copies }) => copies)) {
    const clone =
      one && clonesOf(trees.get(node) ?? new Map(), dataset, [one]).find(({ name }) => !isSaved(name));
    if (clone)
      throw refusal(
        `${clone.name} on ${node} is a clone of it`,
        `delete that clone first, on ${node}: ${removalOf(clone.name)}`,
      );
    const dependent = points.find(
      ({ saved, snapshot }) => !snapshot && saved?.kept.some(({ origin }) => origin === one?.guid),
    );
    if (dependent) {
      throw refusal(
        `${dependent.name} has only its differences from this point, so no space would be freed`,
        `delete that first: tailmox restore ${id} ${dependent.name} --delete`,
      );
    }
  }
  const step: Step = {
    name: "delete",
    title: `delete the snapshot ${snapshot} on ${home}`,
    why: "it leaves the replicas with their next sync",
    usually: "usually 5 s",
    do: async () => {
      const node = await cluster.node(home);
      const isLocked = async () =>
        (await readSetup(await cluster.config(), id)).settings.get("lock") === "snapshot-delete";
      const wasLocked = await isLocked();
      const outcome = await deleteSnapshot(node, { id, tool }, snapshot).catch(async (error: unknown) => {
        // Proxmox leaves its lock if a dataset is busy.
        if (!wasLocked && (await isLocked())) await cluster.guests.unlock(node, { id, tool });
        throw error;
      });
      if (outcome === "backup")
        throw refusal(`a backup is running on ${home}`, "run the same command again after it");
      return "deleted";
    },
  };
  return {
    steps: [step],
    losses: [`!! Guest ${id} can never go back to that time. Its present data is not affected.`],
  };
}
