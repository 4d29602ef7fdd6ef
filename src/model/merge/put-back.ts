/**
 * When two sides that could both write meet, one side's /etc/pve replaces the other's. This puts the discarded changes
 * back: plan.ts decides for each file, merge-file.ts merges its entries, and conflicts.ts saves what does not fit.
 *
 * A run may be killed, and every node of a side runs it. Applying a change twice has no effect, and a conflict is saved
 * before its file is written.
 */

import type { Host, Reader } from "../../host/host.ts";
import { readNodeList } from "../../pve/corosync/files.ts";
import { readGuestNumbers, readPveFile } from "../../pve/files/pve-files.ts";
import { isOn, parseSections, setting } from "../../pve/files/section-file.ts";
import { updatePveFile, writeFailed } from "../../pve/files/write.ts";
import { pauseJobs } from "../activity/pauses.ts";
import { openCluster } from "../cluster.ts";
import { readConflicts, saveConflict } from "./conflicts.ts";
import { guestOf, guestPaths, type LostPeriod, type Present, type PveFiles } from "./paths.ts";
import { changedPaths, type FileMerge, planMerges } from "./plan.ts";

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

/** Saves only the guests whose VMID another guest has, because that one's replication would overwrite their disks. */
export async function saveDuplicates(here: Host, period: LostPeriod): Promise<void> {
  for (const merge of await readMerges(here, period))
    if (merge.references) await applyMerge(here, period, merge);
}

/** The texts that would be written, and the reasons for the conflicts, by path. */
export interface Preview {
  readonly texts: Map<string, string | undefined>;
  readonly conflicts: Map<string, string>;
}

/** Adds what `putBack` would do to the preview of the periods before this one, and changes nothing. */
export async function previewPutBack(reader: Reader, period: LostPeriod, { texts, conflicts }: Preview) {
  for (const { path, apply } of await readMerges(reader, period, texts)) {
    const current = texts.has(path) ? texts.get(path) : await readPveFile(reader, `/etc/pve/${path}`);
    const { text, why } = apply(current);
    if (text !== current) texts.set(path, text);
    if (why) conflicts.set(path, why);
  }
}

/** Texts that count instead of those in /etc/pve, because an earlier merge is going to write them. */
type Pending = ReadonlyMap<string, string | undefined>;

/** Plans the merge against the present /etc/pve, and changes nothing. */
async function readMerges(
  reader: Reader,
  period: LostPeriod,
  pending: Pending = new Map(),
): Promise<FileMerge[]> {
  return changedPaths(period).length === 0
    ? []
    : planMerges(period, await readPresent(reader, period, pending));
}

async function readPresent(reader: Reader, { base, lost }: LostPeriod, pending: Pending): Promise<Present> {
  const nodes = (await readNodeList(reader)).map(({ name }) => name);
  if (nodes.length === 0)
    throw writeFailed("merging the changes of a split", "corosync.conf could not be read");
  const owners = [...(await readGuestNumbers(reader))];
  const containers = new Set<string>();
  for (const node of new Set(owners.map(([, node]) => node)))
    for (const name of await reader.list(`/etc/pve/nodes/${node}/lxc`)) containers.add(name);
  const listed = owners.map(
    ([id, node]) => `nodes/${node}/${containers.has(`${id}.conf`) ? "lxc" : "qemu-server"}/${id}.conf`,
  );
  const guests = guestPaths(
    [...listed, ...pending.keys()].filter((path) => !pending.has(path) || pending.get(path) !== undefined),
  );
  const known = guestPaths([...base.keys(), ...lost.keys()]);
  const elsewhere = [...guests].flatMap(([id, path]) => (known.has(id) && !lost.has(path) ? path : []));
  const files = new Map<string, string>();
  for (const path of ["user.cfg", "storage.cfg", ...elsewhere])
    files.set(path, pending.get(path) ?? (await readPveFile(reader, `/etc/pve/${path}`)) ?? "");
  return {
    nodes,
    guests,
    files,
    duplicates: (await readConflicts(reader)).flatMap(({ path, duplicate }) => (duplicate ? path : [])),
  };
}

async function applyMerge(here: Host, period: LostPeriod, { path, lost, references, apply }: FileMerge) {
  const { id, nodes, base } = period;
  const file = `/etc/pve/${path}`;
  for (let attempt = 0; attempt < 10; attempt++) {
    const current = await readPveFile(here, file);
    const { text, why } = apply(current);
    const duplicate = references && {
      references,
      replaces: base.get(path),
      jobs: await jobsOnto(here, path, references),
    };
    if (why) await saveConflict({ here }, { id, nodes, path, text: lost, why, duplicate });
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

const JOBS_FILE = "/etc/pve/replication.cfg";

/** The enabled jobs that would take a second guest's disks or replicas for their own, because the names are the same. */
async function jobsOnto(reader: Reader, path: string, references: PveFiles): Promise<string[]> {
  const guest = guestOf(path);
  const jobsIn = (text = "") => parseSections(text).filter(({ id }) => id.startsWith(`${guest?.id}-`));
  const nodes = [
    guest?.node,
    ...jobsIn(references.get("replication.cfg")).map((job) => setting(job, "target")),
  ];
  return jobsIn(await readPveFile(reader, JOBS_FILE))
    .filter((job) => nodes.includes(setting(job, "target")) && !isOn(job, "disable"))
    .map(({ id }) => id);
}
