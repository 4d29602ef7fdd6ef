/**
 * Writes the files of a merge plan (plan.ts). A run may be killed, and every node of a side runs it. Applying a change
 * twice has no effect, and a conflict is saved before its file is written.
 */

import { pauseJobs } from "../activity/pauses.ts";
import { openCluster } from "../cluster/cluster.ts";
import type { Host, Reader } from "../host/host.ts";
import { jobFilesIn, joinJobs, THIN_JOBS_FILE, ZFS_JOBS_FILE } from "../pve/files/job-files.ts";
import { type PveFiles, readPveFile } from "../pve/files/pve-files.ts";
import { isOn, parseSections, setting } from "../pve/files/section-file.ts";
import { updatePveFile, writeFailed } from "../pve/files/write.ts";
import { saveConflict } from "./conflicts.ts";
import type { FileMerge } from "./file-rules.ts";
import { type DiscardedChanges, guestOf } from "./paths.ts";
import type { MergePlan } from "./plan.ts";

/** Returns the paths that it has written, and those with a conflict. Throws E_PVE_WRITE, and can then be run again. */
export async function putBack(
  here: Host,
  { changes, files }: MergePlan,
): Promise<{ merged: string[]; conflicts: string[] }> {
  const merged: string[] = [];
  const conflicts: string[] = [];
  for (const merge of files) {
    const { isWritten, hasConflict } = await applyMerge(here, changes, merge);
    if (isWritten) merged.push(merge.path);
    if (hasConflict) conflicts.push(merge.path);
  }
  return { merged, conflicts };
}

async function applyMerge(
  here: Host,
  changes: DiscardedChanges,
  { path, lost, references, apply }: FileMerge,
) {
  const { id, nodes, base } = changes;
  const file = `/etc/pve/${path}`;
  for (let attempt = 0; attempt < 10; attempt++) {
    const current = await readPveFile(here, file);
    const { text, why } = apply(current);
    const duplicate = references && {
      references,
      replaces: base.get(path),
      jobs: await jobsOnto(here, path, references),
    };
    if (why) await saveConflict(here, { id, nodes, path, text: lost, why, duplicate });
    if (duplicate) await pauseJobs(openCluster(here), [duplicate]);
    const outcome = { isWritten: text !== current, hasConflict: why !== undefined };
    if (text === current) return outcome;
    const change = {
      what: `merge the changes of ${nodes.join(", ")} into ${file}`,
      undo: `edit ${file}`,
      action: {
        verb: text === undefined ? "delete" : "put back",
        object: file,
        isRoutine: path.startsWith("tailmox-"),
      },
      hadEffect: (isWritten: boolean) => isWritten,
    } as const;
    // If the file has changed again, there may be a new conflict to save first.
    const update = (now: string | undefined) => (now === current ? text : now);
    if (await here.change(change, (writer) => updatePveFile(writer, file, update))) return outcome;
  }
  throw writeFailed(`writing ${file}`, "another program keeps changing it");
}

/** The enabled jobs that would take a second guest's disks or replicas for their own, because the names are the same. */
async function jobsOnto(reader: Reader, path: string, references: PveFiles): Promise<string[]> {
  const guest = guestOf(path);
  const jobsIn = (text = "") => parseSections(text).filter(({ id }) => id.startsWith(`${guest?.id}-`));
  const nodes = [guest?.node, ...jobsIn(jobFilesIn(references)).map((job) => setting(job, "target"))];
  return jobsIn(joinJobs(await readPveFile(reader, ZFS_JOBS_FILE), await readPveFile(reader, THIN_JOBS_FILE)))
    .filter((job) => nodes.includes(setting(job, "target")) && !isOn(job, "disable"))
    .map(({ id }) => id);
}
