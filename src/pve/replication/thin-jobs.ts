/**
 * Proxmox replicates only ZFS, so tailmox keeps and runs the jobs of guests on LVM-thin. They have the format of Proxmox's
 * jobs. Each run is a transient unit on the guest's node (src/services/sync.ts). systemd allows one unit of a name, so
 * that is also the guest's lock, and a run survives the command that has asked for it.
 */

import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Host, Reader } from "../../host/host.ts";
import { PROGRAM } from "../../host/programs.ts";
import { waitFor } from "../../host/run.ts";
import { runTransient } from "../../host/transient.ts";
import { stopUnit } from "../../host/unit.ts";
import { storageFailure } from "../../storage-tools/command.ts";
import { THIN_JOBS_FILE } from "../files/job-files.ts";
import { parseSections, putSections, type Section, setting } from "../files/section-file.ts";
import { editPveFile } from "../files/write.ts";
import type { GuestSetup } from "../guests/guest.ts";
import { haveSameMarks, marksOf } from "../guests/identity.ts";
import { type ListedTask, REPLACING, readListedTasks } from "../guests/task-lists.ts";
import { guestOfJob, parseJob, type ReplicationJob } from "./jobs.ts";
import { readThinStates, updateThinState } from "./thin-state.ts";

/** Adds a job with these settings, unless the guest has one to this target. */
export async function createThinJob(
  source: Host,
  guest: GuestSetup,
  given: { readonly target: string } & Readonly<Record<string, string>>,
): Promise<void> {
  const { target } = given;
  const deletion = lastDeletion(source, await readListedTasks(source, guest.id, REPLACING));
  const add = (text = "") => {
    const own = parseSections(text).filter(({ id }) => guestOfJob(id) === guest.id);
    if (own.some((one) => parseJob(one, guest.home).target === target)) return text;
    let number = 0;
    while (own.some(({ id }) => id === `${guest.id}-thin${number}`)) number += 1;
    const settings = Object.entries({
      ...given,
      source: guest.home,
      marks: formatMarks(guest),
      deletion,
    });
    return putSections(text, [{ type: "thin", id: `${guest.id}-thin${number}`, settings }]);
  };
  const what = `create a job that replicates guest ${guest.id} to ${target}`;
  return editPveFile(source, THIN_JOBS_FILE, what, add, "tailmox replicate --remove (deletes the replica)");
}

/** Proxmox deletes a guest without knowing of its job, so the job says which guest it is for. */
export function formatMarks(guest: GuestSetup): string {
  return marksOf(guest)
    .map((marks) => marks.join(","))
    .join(";");
}

/** Names the last task that has deleted a guest with this VMID on a node. Comparing times would depend on the clocks. */
export function lastDeletion(node: Reader, tasks: readonly ListedTask[]): string {
  const last = tasks.findLast(({ type, hasSucceeded }) => type.endsWith("destroy") && hasSucceeded);
  return `${node.name}:${last?.start ?? "none"}`;
}

/** Whether the job names a guest that looks different. That is an earlier one with this VMID, or this one before a change. */
export function hasOtherMarks(job: Section, guest: GuestSetup): boolean {
  const named = setting(job, "marks")
    ?.split(";")
    .map((marks, index) => (marks === "" && index < 2 ? [] : marks.split(",")));
  return named !== undefined && !haveSameMarks(named, marksOf(guest));
}

export function syncUnit(guest: string): string {
  return `tailmox-sync-${guest}.service`;
}

/** Throws if the node does not answer. */
export async function isSyncing(node: Reader, guest: string): Promise<boolean> {
  const argv = ["systemctl", "is-active", syncUnit(guest)] as const;
  const result = await node.run(argv, { timeoutMs: 30_000 });
  if (result.exitCode === null || result.exitCode === 255) throw storageFailure(node.name, argv, result);
  return /^(?:de)?activ/.test(result.stdout);
}

/** Returns false if a run of the guest is under way. A run that is only "due" gives way to pauses and to other work. */
export async function startRun(source: Host, job: string, cause: "due" | "now"): Promise<boolean> {
  const unit = syncUnit(guestOfJob(job));
  const result = await source.change({ what: `run job ${job}`, undo: `systemctl stop ${unit}` }, (writer) =>
    runTransient(writer, [PROGRAM, "copy", `--${cause}`, job], {
      unit,
      description: `Replication job ${job} (tailmox)`,
      type: "exec",
      // A killed LVM command can leave a guest's disk suspended (docs/dev/facts/lvm-thin.md).
      properties: ["Environment=HOME=/root", "After=pve-cluster.service corosync.service", "SendSIGKILL=no"],
    }),
  );
  if (result.exitCode === 0) return true;
  if (/already (?:loaded|exists)/.test(result.stderr)) return false;
  throw failed(job, source, result.stderr.trim() || `${unit} could not be started`);
}

export function stopRun(source: Host, guest: string): Promise<void> {
  const unit = syncUnit(guest);
  return source.change({ what: `stop ${unit} if it runs`, undo: "nothing" }, (writer) =>
    stopUnit(writer, unit, 120_000),
  );
}

/** A run that is under way may have begun before the guest's last write, so this waits for it and starts another. */
export async function runThinJob(
  source: Host,
  job: ReplicationJob,
  timeoutMs: number,
  isForMove = false,
): Promise<void> {
  const read = async () => (await readThinStates(source, job.guest))[job.target];
  const startedMs = clock.monotonic();
  let before = 0;
  const hasStarted = await waitFor(timeoutMs, 1_000, async () => {
    if (await isSyncing(source, job.guest)) return false;
    const state = await read();
    before = state?.runs ?? 0;
    // The state carries this, because the unit's command line is the same in every release.
    if ((state?.isForMove ?? false) !== isForMove) await updateThinState(source, job, () => ({ isForMove }));
    return startRun(source, job.id, "now");
  });
  while (!hasStarted || (await isSyncing(source, job.guest))) {
    const ms = clock.monotonic() - startedMs;
    if (ms >= timeoutMs) throw failed(job.id, source, "its run has not ended in time");
    // A guest may be off until a short run has ended.
    await clock.sleep(Math.min(5_000, 200 + ms / 20));
  }
  const state = await read();
  if (!state || state.runs <= before) throw failed(job.id, source, "its run was interrupted");
  const code = isForMove && state.isTargetFull ? "E_COPY_ROOM" : undefined;
  if (state.fail_count > 0) throw failed(job.id, source, state.error, state.fix, code);
}

function failed(
  job: string,
  { name }: Reader,
  likely: string,
  fix?: string,
  code?: "E_COPY_ROOM",
): UserError {
  return new UserError(code ?? "E_COPY_FAILED", `the replication job ${job} failed on ${name}`, {
    likely,
    fix: fix ?? `on ${name}: journalctl -u ${syncUnit(guestOfJob(job))} -n 30`,
  });
}
