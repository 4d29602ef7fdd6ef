import type { Reader } from "./host.ts";
import { unix } from "./unix-text.ts";

/** Returns the free bytes of the file system that holds `path`, or undefined if df does not report them. */
export async function readFreeBytes(reader: Reader, path: string): Promise<number | undefined> {
  const argv = ["df", "--output=avail", "-B1", path] as const;
  return parseFreeBytes((await reader.run(argv, { timeoutMs: 5_000 })).stdout);
}

/** Parses the output of `df --output=avail -B1`. */
export function parseFreeBytes(text: string): number | undefined {
  const bytes = unix(/^[ \t]*(\d+)[ \t]*$/m).exec(text)?.[1];
  return bytes === undefined ? undefined : Number(bytes);
}
