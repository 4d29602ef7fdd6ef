/**
 * A lock is only a line in a guest's configuration, so it outlives a task that fails or is killed
 * (docs/dev/facts/proxmox.md#locks). Nothing ends a wait for such a lock. No service removes one that Proxmox
 * would leave, because that is for the owner to decide, but copying the guest's disks needs no unlocked guest.
 */

import type { Reader } from "../host/host.ts";
import { readPveFile } from "../pve/files/pve-files.ts";
import { parseGuestConfig } from "../pve/guests/config.ts";
import { configPath, type GuestSetup } from "../pve/guests/guest.ts";
import { isUnderWay, readListedTasks } from "../pve/guests/task-lists.ts";
import { kindOfLock, sparesDisks } from "../pve/traits/locks.ts";
import { migrationState } from "../state/records/migration.ts";
import type { Activity } from "./activity.ts";

export interface LeftLock {
  readonly lock: string;
  /** The disks are as the guest has written them, so syncs and restore points continue. */
  readonly isHarmless: boolean;
  /** It completes a sentence about the guest, as in `explain`. */
  readonly why: string;
  readonly fix: string;
}

/** An open console is a task too, but takes no lock. */
const OWN_TASKS = ["(qm|vz|ha)[a-z]+", "move_volume", "resize"];

/** Returns the guest's lock if no task on its node, `home`, explains it. It asks nothing about an unlocked guest. */
export async function findLeftLock(home: Reader, guest: GuestSetup): Promise<LeftLock | undefined> {
  const lock = guest.settings.get("lock");
  if (lock === undefined || kindOfLock(lock) === "hibernated") return undefined;
  // `tailmox migrate` works without a task, and has a finding of its own if it is interrupted.
  if (lock === "migrate" && (await home.text(migrationState(guest.id).path)) !== undefined) return undefined;
  const tasks = await readListedTasks(home, guest.id, OWN_TASKS);
  // The task of a backup job has no VMID, and that of a clone has the source's. A container's backup takes a snapshot.
  if (lock === "backup" || guest.sections.has("vzdump"))
    tasks.push(...(await readListedTasks(home, "", ["vzdump"])));
  if (lock === "clone" || lock === "create")
    tasks.push(...(await readListedTasks(home, "[0-9]+", ["qmclone", "vzclone"])));
  if (tasks.some(isUnderWay)) return undefined;
  // The task may have ended since the configuration was read.
  const text = await readPveFile(home, configPath(guest, guest.home));
  if (parseGuestConfig(text ?? "").settings.get("lock") !== lock) return undefined;
  const why = `it is locked (${lock}), although no task of Proxmox is working on it`;
  return { lock, isHarmless: sparesDisks(lock), why, fix: adviceFor(guest, lock) };
}

/** Whether this activity is a lock that keeps nothing from copying the guest's disks. */
export function isHarmless(activity: Activity, left: LeftLock | undefined): boolean {
  return "lock" in activity && left?.isHarmless === true;
}

function adviceFor({ id, tool, home, sections }: GuestSetup, lock: string): string {
  const unlock = `on ${home}: ${tool} unlock ${id}`;
  // These two commands are no tasks.
  if (lock === "mounted") return `when you no longer need its files, on ${home}: pct unmount ${id}`;
  if (lock === "fstrim") return `unless pct fstrim is still running, ${unlock}`;
  if (lock === "migrate") return `unless it is just arriving from another node, ${unlock}`;
  if (lock === "rollback")
    return `${unlock}. Then repeat the rollback, because its disks may be from different times`;
  if (!sparesDisks(lock))
    return `${unlock}. Then check its disks, which may be incomplete. tailmox restore ${id} --list shows its earlier states`;
  // Proxmox cannot go back to a snapshot that is half taken or half deleted.
  const broken = [...sections].filter(([, settings]) => settings.has("snapstate"));
  return [unlock, ...broken.map(([name]) => `${tool} delsnapshot ${id} ${name} --force`)].join("; ");
}
