import { createHash } from "node:crypto";
import { readFileSync, statSync } from "node:fs";

/** SHA-256 of a file's content, in hex. */
export function fileDigest(file: string): string {
  const { size, mtimeMs } = statSync(file);
  const key = `${file} ${size} ${mtimeMs}`;
  const known = digests.get(key) ?? createHash("sha256").update(readFileSync(file)).digest("hex");
  digests.set(key, known);
  return known;
}

/** By path, size and time of change: the mock has 100 MB, and each host asks. */
const digests = new Map<string, string>();
