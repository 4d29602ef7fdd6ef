import { z } from "zod";
import { type ErrorCode, UserError } from "../errors.ts";
import type { Reader } from "./host.ts";
import { parseJson } from "./json.ts";
import { plain } from "./log.ts";

/**
 * A file in which tailmox records something that a later run depends on. Only a missing file means that nothing is
 * recorded: one that is empty, damaged or written by a newer release is an error. All definitions are in src/state/records,
 * and each needs an entry in the registry.
 */
export interface StateFile<T> {
  readonly path: string;
  readonly schema: z.ZodType<T>;
  /** The reverse of a `schema` that translates the stored fields. */
  encode?(value: T): object;
  /** If its directory may have more files of this kind: returns the one with this name, if that is one of them. */
  sibling?(name: string): StateFile<T> | undefined;
  /** Completes the sentence "It records ...". */
  readonly records: string;
  /** What to do if it is damaged. It must say what is lost if the advice is to delete the file. */
  readonly fix: string;
  /** Default: E_STATE_FILE. */
  readonly code?: ErrorCode;
  /** The permissions of a file outside /etc/pve. Default: 0600. */
  readonly mode?: number;
  /** The indentation of its JSON. By default the file is a single line. */
  readonly indent?: number;
  /** An empty file counts as a missing one. */
  readonly mayBeEmpty?: true;
  /** The format of a file that is not JSON. `parse` returns what the schema checks, including `schemaVersion`. */
  readonly text?: { parse(text: string): unknown; format(value: T): string };
}

/** The format of every state file in this release. A file without `schemaVersion` has this format too. */
export const STATE_VERSION = 1;

export function isClusterWide({ path }: { readonly path: string }): boolean {
  return path.startsWith("/etc/pve/");
}

/** Returns undefined only if there is no such file. Throws what `stateError` returns. */
export async function readState<T>(
  reader: Pick<Reader, "text"> & { readonly name?: string },
  file: StateFile<T>,
): Promise<T | undefined> {
  return parseState(file, await reader.text(file.path), reader.name);
}

/** The same for text that was read already. */
export function parseState<T>(file: StateFile<T>, text: string | undefined, node?: string): T | undefined {
  const state = usableState(file, text);
  const error = state === undefined && stateError(file, text, node);
  if (error) throw error;
  return state;
}

/** For health checks, which report `stateError` separately: returns undefined for a text that cannot be used. */
export function usableState<T>(file: StateFile<T>, text: string | undefined): T | undefined {
  if (text === undefined) return undefined;
  const content = decode(file, text);
  return versionOf(content) > STATE_VERSION ? undefined : file.schema.safeParse(content).data;
}

export function formatState<T>(file: StateFile<T>, value: T): string {
  if (file.text) return file.text.format(value);
  return `${JSON.stringify({ schemaVersion: STATE_VERSION, ...(file.encode?.(value) ?? value) }, null, file.indent)}\n`;
}

/** Why this text cannot be used, or undefined if it can. `node` is where the file was read. */
export function stateError(
  file: StateFile<unknown>,
  text: string | undefined,
  node?: string,
): UserError | undefined {
  const { path, schema, records, fix, code = "E_STATE_FILE" } = file;
  if (text === undefined || (text === "" && file.mayBeEmpty)) return undefined;
  const name = node === undefined || isClusterWide(file) ? path : `${path} on ${node}`;
  const json = decode(file, text);
  const version = versionOf(json);
  if (version > STATE_VERSION) {
    return new UserError(code, `${name} was written by a newer tailmox`, {
      likely: `it has format ${version}, and this release reads format ${STATE_VERSION}. It records ${records}`,
      fix: "install the newer tailmox on this node, and do not delete the file",
    });
  }
  const [issue] = schema.safeParse(json).error?.issues ?? [];
  if (!issue) return undefined;
  const field = plain(issue.path.join(".")).slice(0, 80);
  const invalid = field === "" ? "it is not a JSON object" : `the field "${field}" is missing or invalid`;
  const cause = text.trim() === "" ? "it is empty" : json === undefined ? "it is not valid JSON" : invalid;
  return new UserError(code, `${name} is damaged`, { likely: `${cause}. It records ${records}`, fix });
}

function decode(file: StateFile<unknown>, text: string): unknown {
  return file.text ? file.text.parse(text) : parseJson(text);
}

function versionOf(content: unknown): number {
  return versioned.safeParse(content).data?.schemaVersion ?? STATE_VERSION;
}

const versioned = z.object({ schemaVersion: z.number() });
