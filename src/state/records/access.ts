/**
 * Reads and updates a `StateFile`, which features reach as `cluster.state(FILE)`. The files beside this one declare the
 * stored records and their formats, and each record has an entry in ../registry/. ../settings/ declares the cluster's
 * settings, which are read with `readSettings`, and changed with `settingSteps` of src/parts/steps.ts.
 */

import type { Host, Reader, Writer } from "../../host/host.ts";
import { isClusterWide, parseState, type StateFile } from "../../host/state-file.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { type TextUpdate, updatePveFile } from "../../pve/files/write.ts";
import { nextText } from "./unknown-fields.ts";

/** Computes the new content from the present one. Undefined stands for no file. It may be called several times. */
type Update<T> = (current: T | undefined) => T | undefined;

/** One of tailmox's own files, as seen from a node. */
export interface State<T> {
  /** Returns undefined only if there is no such file. Throws if it is damaged or from a newer release. */
  read(): Promise<T | undefined>;
  /** `updateState` as one change of the host. It makes no change if the content would stay the same. */
  update(change: Parameters<Host["change"]>[0], update: Update<T>): Promise<void>;
}

export function openState<T>(host: Host, file: StateFile<T>): State<T> {
  return {
    read: async () => parseState(file, await readText(host, file), host.name),
    async update(change, update) {
      const text = await readText(host, file);
      if (onText(host, file, update)(text) === text) return;
      await host.change(change, (writer) => updateState(writer, file, update));
    },
  };
}

/**
 * Changes a state file, and throws instead if it is damaged or from a newer release. A file in /etc/pve is updated by
 * compare-and-swap. A node's own file has one writer at a time, which the run lock or its service ensures.
 */
export async function updateState<T>(writer: Writer, file: StateFile<T>, update: Update<T>): Promise<void> {
  const edit = onText(writer, file, update);
  if (isClusterWide(file)) await updatePveFile(writer, file.path, edit);
  else await writeOwn(writer, file, edit(await writer.text(file.path)));
}

/** Replaces a state file even if it is damaged, or deletes it for undefined. `waitMs` is as for `updatePveFile`. */
export async function writeState<T>(
  writer: Writer,
  file: StateFile<T>,
  value: T | undefined,
  waitMs?: number,
): Promise<void> {
  const edit: TextUpdate = (text) => (value === undefined ? undefined : nextText(file, value, text));
  if (isClusterWide(file)) await updatePveFile(writer, file.path, edit, waitMs);
  else await writeOwn(writer, file, value === undefined ? undefined : edit(await writer.text(file.path)));
}

/** `writeState` as a change of its own. */
export function replaceState<T>(
  host: Host,
  file: StateFile<T>,
  value: T | undefined,
  undo = "nothing",
): Promise<void> {
  const what = `${value === undefined ? "remove" : "write"} ${file.path}`;
  return host.change({ what, undo }, (writer) => writeState(writer, file, value));
}

function onText<T>({ name }: Reader, file: StateFile<T>, update: Update<T>): TextUpdate {
  return (text) => {
    const next = update(parseState(file, text, name));
    if (next === undefined) return undefined;
    // Parsed again, because `update` may have modified its argument.
    return Bun.deepEquals(next, parseState(file, text, name)) ? text : nextText(file, next, text);
  };
}

function readText<T>(reader: Reader, file: StateFile<T>): Promise<string | undefined> {
  return isClusterWide(file) ? readPveFile(reader, file.path) : reader.text(file.path);
}

function writeOwn<T>(writer: Writer, { path, mode = 0o600 }: StateFile<T>, text: string | undefined) {
  return text === undefined ? writer.remove(path) : writer.write(path, text, mode);
}
