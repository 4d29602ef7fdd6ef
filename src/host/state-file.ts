import { z } from "zod";
import { type ErrorCode, UserError } from "../errors.ts";
import type { Reader } from "./host.ts";
import { parseJson } from "./json.ts";
import { plain } from "./log.ts";

/**
 * A JSON file in which tailmox records something that a later run depends on. Only a missing file means that nothing is
 * recorded: one that is empty, damaged or written by a newer release is an error.
 */
export interface StateFile<T> {
  readonly path: string;
  readonly schema: z.ZodType<T>;
  /** Completes the sentence "It records ...". */
  readonly records: string;
  /** What to do if it is damaged. It must say what is lost if the advice is to delete the file. */
  readonly fix: string;
  /** Default: E_STATE_FILE. */
  readonly code?: ErrorCode;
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
  const error = stateError(file, text, node);
  if (error) throw error;
  return text === undefined ? undefined : file.schema.parse(parseJson(text));
}

/** Why this text cannot be used, or undefined if it can. `node` is where the file was read. */
export function stateError(
  { path, schema, records, fix, code = "E_STATE_FILE" }: StateFile<unknown>,
  text: string | undefined,
  node?: string,
): UserError | undefined {
  if (text === undefined) return undefined;
  const name = node === undefined || path.startsWith("/etc/pve/") ? path : `${path} on ${node}`;
  const json = parseJson(text);
  const version = versioned.safeParse(json).data?.schemaVersion ?? VERSION;
  if (version > VERSION) {
    return new UserError(code, `${name} was written by a newer tailmox`, {
      likely: `it has format ${version}, and this release reads format ${VERSION}. It records ${records}`,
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

/** A file without `schemaVersion` has this format. */
const VERSION = 1;
const versioned = z.object({ schemaVersion: z.number() });
