import type { Reader } from "./host.ts";
import { parseJson } from "./json.ts";

/** A string, or any other character but a brace. */
const PLAIN = String.raw`"([^"\\]|\\.)*"|[^"{}]`;
/** An object on one line, which may contain objects that contain none. */
const OBJECT = `[{](${PLAIN}|[{](${PLAIN})*[}])*[}]`;

/**
 * Reads one guest's entry from a JSON file that has one for every guest, without transferring the others. It returns the
 * text of an object with only that entry, which is "{}" if the file has none. Undefined means that the caller has to read
 * the whole file, because it is missing, unreadable or formatted in another way.
 */
export async function readJsonEntry(host: Reader, path: string, vmid: string): Promise<string | undefined> {
  const argv = ["grep", "-E", "-o", `"${vmid}"(: ?${OBJECT})?`, path] as const;
  const { exitCode, stdout, stderr } = await host.run(argv, { timeoutMs: 20_000 });
  if (exitCode === 1 && stderr === "") return "{}";
  const text = `{${stdout}}`;
  return exitCode === 0 && stdout !== "" && parseJson(text) !== undefined ? text : undefined;
}
