/** Keeps the versions that a merge could not apply, until the owner has dealt with them. */

import { createHash } from "node:crypto";
import { basename } from "node:path/posix";
import type { Host, Reader } from "../../host/host.ts";
import { parseState } from "../../host/state-file.ts";
import { readPveFile } from "../files/pve-files.ts";
import { updatePveFile } from "../files/write.ts";
import { updateState } from "../state/access.ts";
import { CONFLICTS_STATE, type Conflict, SAVED_VERSIONS } from "../state/conflicts.ts";
import { guestOf, type PveFiles } from "./paths.ts";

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
  /** For a guest whose VMID is taken: the jobs that are being disabled, and its side's files that refer to it. */
  readonly duplicate?: { readonly jobs: readonly string[]; readonly references: PveFiles } | undefined;
}

/**
 * Saves a version of a file, and also the present one, so call it before changing the file. A conflict is named after its
 * content, so that the nodes of a side save it only once.
 */
export async function saveConflict(
  { here }: { readonly here: Host },
  { id: period, nodes, path, text, why, duplicate }: NewConflict,
): Promise<void> {
  const id = `${basename(path)
    .replace(/^\W|[^\w.-]/g, "_")
    .slice(0, 40)}-${digestOf(path, text).slice(0, 6)}`;
  const isSaved = (one: Conflict) => one.id === id;
  const saved = await readConflicts(here);
  if (saved.some(isSaved)) return;
  // Another node of that side may have saved another version of the same guest, which can be renumbered only once.
  const isFirst = !saved.some((one) => one.duplicate && one.path === path);
  const conflict: Conflict = {
    id,
    period,
    nodes: [...nodes],
    path,
    why,
    ...(text === undefined && { isDeleted: true }),
    ...(duplicate && isFirst && { duplicate: { jobs: [...duplicate.jobs] } }),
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
 * guest in /etc/pve, and must be left alone. With `node`, only a second guest on that node counts.
 */
export async function hasConflict(reader: Reader, vmid: string, node?: string): Promise<boolean> {
  return (await readConflicts(reader)).some(({ path, duplicate }) => {
    const guest = guestOf(path);
    return duplicate !== undefined && guest?.id === vmid && (node ?? guest.node) === guest.node;
  });
}

function digestOf(...parts: readonly (string | undefined)[]): string {
  return createHash("sha256").update(JSON.stringify(parts)).digest("hex").slice(0, 12);
}
