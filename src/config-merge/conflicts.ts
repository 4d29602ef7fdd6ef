/** Keeps the versions that a merge could not apply, until the owner has dealt with them. */

import { createHash } from "node:crypto";
import { basename } from "node:path/posix";
import type { Host, Reader } from "../host/host.ts";
import { parseState } from "../host/state-file.ts";
import { type PveFiles, readPveFile } from "../pve/files/pve-files.ts";
import { removePveFiles, updatePveFile } from "../pve/files/write.ts";
import { updateState } from "../state/records/access.ts";
import { CONFLICTS_STATE, type Conflict, SAVED_VERSIONS } from "../state/records/conflicts.ts";
import { guestOf } from "./paths.ts";

interface NewConflict {
  /** The name of the period. */
  readonly id: string;
  /** The nodes of the side that had `text`. */
  readonly nodes: readonly string[];
  readonly path: string;
  /** The version that is not applied, or undefined if that side has deleted the file. */
  readonly text: string | undefined;
  /** A clause without secrets, such as "both sides changed it". */
  readonly why: string;
  readonly duplicate?: Duplicate | undefined;
}

/** What belongs to a guest whose VMID is taken. */
interface Duplicate {
  /** The other guest's jobs that are being disabled. */
  readonly jobs: readonly string[];
  /** The files of its side that refer to it. */
  readonly references: PveFiles;
  /** Its configuration at the start of the period, if an earlier period has created it. */
  readonly replaces: string | undefined;
}

/**
 * Saves a version of a file, and also the present one, so call it before changing the file. A conflict is named after its
 * content, so that the nodes of a side save it only once.
 */
export async function saveConflict(
  here: Host,
  { id: period, nodes, path, text, why, duplicate }: NewConflict,
): Promise<void> {
  const name = basename(path).replace(/^\W|[^\w.-]/g, "_");
  const digest = createHash("sha256")
    .update(JSON.stringify([path, text]))
    .digest("hex");
  const id = `${name.slice(0, 40)}-${digest.slice(0, 6)}`;
  const isSaved = (one: Conflict) => one.id === id;
  const saved = await readConflicts(here);
  const first = duplicate && saved.find((one) => one.duplicate && one.path === path);
  if (first && (await updateDuplicate(here, first, text, duplicate))) return;
  if (saved.some(isSaved)) return;
  const conflict: Conflict = {
    id,
    period,
    nodes: [...nodes],
    path,
    why,
    ...(text === undefined && { isDeleted: true }),
    // A guest can be renumbered only once, however many versions of it there are.
    ...(duplicate && !first && { duplicate: { jobs: [...duplicate.jobs] } }),
  };
  const files = savedFiles(conflict);
  const texts = [
    [files.discarded, text ?? ""],
    [files.kept, await readPveFile(here, `/etc/pve/${path}`)],
    [files.references, duplicate && JSON.stringify(Object.fromEntries(duplicate.references))],
  ] as const;
  const change = {
    what: `save a conflicting version of /etc/pve/${path}`,
    undo: `tailmox recover --dismiss ${id}`,
  };
  await here.change(change, async (writer) => {
    for (const [file, content] of texts) await updatePveFile(writer, file, (was) => was || content);
    await updateState(writer, CONFLICTS_STATE, (state = { conflicts: [] }) =>
      state.conflicts.some(isSaved) ? state : { conflicts: [...state.conflicts, conflict] },
    );
  });
}

/** Takes the later state of a guest that is already saved. Returns false if this version does not descend from that one. */
async function updateDuplicate(
  here: Host,
  conflict: Conflict,
  text: string | undefined,
  { references, replaces }: Duplicate,
): Promise<boolean> {
  const files = savedFiles(conflict);
  const saved = await readPveFile(here, files.discarded);
  if (saved !== replaces) return saved === text;
  await here.change({ what: `update ${files.discarded}`, undo: "nothing" }, async (writer) => {
    await updatePveFile(writer, files.references, () => JSON.stringify(Object.fromEntries(references)));
    await updatePveFile(writer, files.discarded, () => text);
  });
  return true;
}

/** Ends a conflict, and moves its saved versions to a directory of this node. */
export async function closeConflict(here: Host, { id }: Conflict, backupDir: string): Promise<void> {
  const files = Object.values(savedFiles({ id }));
  await here.change({ what: `move the conflict ${id} to ${backupDir}`, undo: "nothing" }, async (writer) => {
    for (const file of files) {
      const text = await readPveFile(writer, file);
      if (text !== undefined) await writer.write(`${backupDir}/${basename(file)}`, text, 0o600);
    }
    await updateState(writer, CONFLICTS_STATE, (state) => {
      const conflicts = state?.conflicts.filter((one) => one.id !== id) ?? [];
      return conflicts.length > 0 ? { conflicts } : undefined;
    });
    await removePveFiles(writer, files);
  });
}

export function savedFiles({ id }: Pick<Conflict, "id">) {
  const start = `${SAVED_VERSIONS}/${id}`;
  return { discarded: `${start}.discarded`, kept: `${start}.kept`, references: `${start}.references` };
}

/** Throws if the list is damaged or /etc/pve is absent. */
export async function readConflicts(reader: Reader): Promise<Conflict[]> {
  return parseState(CONFLICTS_STATE, await readPveFile(reader, CONFLICTS_STATE.path))?.conflicts ?? [];
}

/**
 * Whether a second guest has this VMID, and waits for a free one. Its process and its disks are not stale copies of the
 * guest in /etc/pve, and must be left alone.
 */
export async function hasConflict(reader: Reader, vmid: string): Promise<boolean> {
  return (await readConflicts(reader)).some(({ path, duplicate }) => duplicate && guestOf(path)?.id === vmid);
}
