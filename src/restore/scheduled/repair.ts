/**
 * Proxmox leaves a guest locked when the deletion of a snapshot fails (docs/dev/facts/proxmox.md#snapshots). This finishes a
 * deletion that has failed because something of tailmox depends on the snapshot. Each action is derived from the
 * configuration and from the disks, so a second call finishes an interrupted one.
 */

import { activitiesOf, explain } from "../../activity/activity.ts";
import { readActivityFacts } from "../../activity/read.ts";
import { mayHinder } from "../../activity/rules.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { obstacleOf, throwAll, type UserError } from "../../errors.ts";
import { runningTasks } from "../../pve/guests/qm.ts";
import { deleteSnapshot } from "../../pve/guests/snapshot-tasks.ts";
import type { GuestSnapshot } from "../../pve/guests/snapshots.ts";
import { driver } from "../../storage/disks.ts";
import { type PointGuest, readAgain, volumesAt } from "./guests.ts";
import { BACKUP_RUNS } from "./obstacles.ts";

interface Damage {
  /** The half-deleted snapshots that have to go. */
  readonly leftovers: readonly GuestSnapshot[];
  /** Whether the guest's lock belongs to them. */
  readonly hasLock: boolean;
}

/** Proxmox may still be working on what this finds. It starts no program unless the owner is deleting a snapshot. */
export async function findDamage(cluster: Cluster, guest: PointGuest): Promise<Damage | undefined> {
  const deleting = guest.snapshots.filter(({ state }) => state === "delete");
  const isObstructed = async ({ name }: GuestSnapshot) =>
    driver.zfsUpkeep.obstructs(cluster.here, volumesAt(await cluster.config(), guest, name), name);
  const leftovers: GuestSnapshot[] = [];
  for (const one of deleting) if (await isObstructed(one)) leftovers.push(one);
  const hasLock = guest.settings.get("lock") === "snapshot-delete";
  return leftovers.length > 0 ? { leftovers, hasLock } : undefined;
}

/** Returns why it has to wait, if it does. If it throws, it has still unlocked the guest where that was possible. */
export async function repair(cluster: Cluster, known: PointGuest): Promise<string | undefined> {
  const guest = await readAgain(cluster, known);
  const damage = guest && (await findDamage(cluster, guest));
  if (!guest || !damage) return undefined;
  const obstacle = await whyNotNow(cluster, guest, damage);
  if (obstacle !== undefined) return obstacle;
  const errors: (UserError | undefined)[] = [];
  const attempt = async (work: () => Promise<void>) => errors.push(await obstacleOf(work));
  for (const { name } of damage.leftovers)
    await attempt(async () =>
      driver.zfsUpkeep.clearSnapshot(cluster.here, volumesAt(await cluster.config(), guest, name), name),
    );
  if (damage.hasLock) await attempt(() => cluster.guests.unlock(cluster.here, guest));
  // Proxmox would forget a snapshot that a disk still has, and nothing would ever free its space.
  throwAll(errors);
  for (const { name } of damage.leftovers) {
    if ((await deleteSnapshot(cluster.here, guest, name, { force: true })) === "backup") return BACKUP_RUNS;
    console.log(`Removed what was left of the snapshot ${name} of ${guest.title}.`);
  }
  return undefined;
}

async function whyNotNow(
  cluster: Cluster,
  guest: PointGuest,
  { hasLock }: Damage,
): Promise<string | undefined> {
  // Proxmox deletes no snapshot under any lock, and a restore that has yet to begin may be waiting for this repair.
  const busy = activitiesOf(
    await readActivityFacts(await cluster.config(), "inspect", [guest.id]),
    guest,
  ).find((one) => ("lock" in one ? !hasLock : mayHinder("inspect", one.kind)));
  if (busy) return explain(busy, guest).why;
  // An open console is a task too. The backup of a container takes and deletes a snapshot without a task of its own.
  const isBusy = (await runningTasks(cluster.here, guest.home)).some(({ type, vmid }) =>
    type === "vzdump" ? guest.sections.has("vzdump") : vmid === Number(guest.id) && type.endsWith("snapshot"),
  );
  // A task that has ended since the configuration was read has changed it.
  const isStale = !isBusy && (await readAgain(cluster, guest))?.text === guest.text;
  return isStale ? undefined : "Proxmox is still working on one of its snapshots";
}
