/**
 * When two sides that could both write meet, one side's /etc/pve replaces the other's. This puts the discarded changes
 * back: plan.ts decides for each file, merge-file.ts merges its entries, and conflicts.ts saves what does not fit.
 *
 * A run may be killed, and every node of a side runs it. Applying a change twice has no effect, and a conflict is saved
 * before its file is written.
 */

import type { Host, Reader } from "../../host/host.ts";
import { readNodeList } from "../corosync/files.ts";
import { readGuestNumbers, readPveFile } from "../files/pve-files.ts";
import { editSections, isOn, parseSections, setting } from "../files/section-file.ts";
import { updatePveFile, writeFailed } from "../files/write.ts";
import { readConflicts, saveConflict } from "./conflicts.ts";
import { guestOf, guestPaths } from "./paths.ts";
import { changedPaths, type FileMerge, type LostPeriod, type Present, planMerges } from "./plan.ts";

export type { PveFiles } from "./paths.ts";

/** Returns the paths that it has written, and those with a conflict. Throws E_PVE_WRITE, and can then be run again. */
export async function putBack(
  { here }: { readonly here: Host },
  period: LostPeriod,
): Promise<{ merged: string[]; conflicts: string[] }> {
  const merged: string[] = [];
  const conflicts: string[] = [];
  const merges = await readMerges(here, period);
  for (const merge of merges) {
    const { isWritten, hasConflict } = await applyMerge(here, period, merge);
    if (isWritten) merged.push(merge.path);
    if (hasConflict) conflicts.push(merge.path);
  }
  return { merged, conflicts };
}

/** Plans the merge against the present /etc/pve, and changes nothing. */
export async function readMerges(reader: Reader, period: LostPeriod): Promise<FileMerge[]> {
  return changedPaths(period).length === 0 ? [] : planMerges(period, await readPresent(reader));
}

async function readPresent(reader: Reader): Promise<Present> {
  const nodes = (await readNodeList(reader)).map(({ name }) => name);
  if (nodes.length === 0)
    throw writeFailed("merging the changes of a split", "corosync.conf could not be read");
  const owners = [...(await readGuestNumbers(reader))];
  const containers = new Set<string>();
  for (const node of new Set(owners.map(([, node]) => node)))
    for (const name of await reader.list(`/etc/pve/nodes/${node}/lxc`)) containers.add(name);
  return {
    nodes,
    guests: guestPaths(
      owners.map(
        ([id, node]) => `nodes/${node}/${containers.has(`${id}.conf`) ? "lxc" : "qemu-server"}/${id}.conf`,
      ),
    ),
    users: (await readPveFile(reader, "/etc/pve/user.cfg")) ?? "",
    storages: (await readPveFile(reader, "/etc/pve/storage.cfg")) ?? "",
    duplicates: (await readConflicts(reader)).flatMap(({ path, duplicate }) => (duplicate ? path : [])),
  };
}

async function applyMerge(here: Host, period: LostPeriod, { path, references, apply }: FileMerge) {
  const { id, nodes, lost } = period;
  const file = `/etc/pve/${path}`;
  for (let attempt = 0; attempt < 10; attempt++) {
    const current = await readPveFile(here, file);
    const { text, why } = apply(current);
    const duplicate = references && { references, jobs: await jobsOnto(here, path) };
    if (why) await saveConflict({ here }, { id, nodes, path, text: lost.get(path), why, duplicate });
    if (duplicate) await disableJobs(here, duplicate.jobs);
    const outcome = { isWritten: text !== current, hasConflict: why !== undefined };
    if (text === current) return outcome;
    const change = { what: `merge the changes of ${nodes.join(", ")} into ${file}`, undo: `edit ${file}` };
    // If the file has changed again, there may be a new conflict to save first.
    const update = (now: string | undefined) => (now === current ? text : now);
    if (await here.change(change, (writer) => updatePveFile(writer, file, update))) return outcome;
  }
  throw writeFailed(`writing ${file}`, "another program keeps changing it");
}

const JOBS_FILE = "/etc/pve/replication.cfg";

/** The enabled jobs that would take a second guest's disks for replicas, because they have the same names. */
async function jobsOnto(reader: Reader, path: string): Promise<string[]> {
  const guest = guestOf(path);
  return parseSections((await readPveFile(reader, JOBS_FILE)) ?? "")
    .filter(
      (job) =>
        job.id.startsWith(`${guest?.id}-`) && setting(job, "target") === guest?.node && !isOn(job, "disable"),
    )
    .map(({ id }) => id);
}

async function disableJobs(here: Host, jobs: readonly string[]): Promise<void> {
  if (jobs.length === 0) return;
  const change = { what: `disable the replication job ${jobs.join(", ")}`, undo: "pvesr enable JOB" };
  await here.change(change, (writer) =>
    updatePveFile(
      writer,
      JOBS_FILE,
      (text) => text && editSections(text, ({ id }) => (jobs.includes(id) ? { disable: "" } : {})),
    ),
  );
}
