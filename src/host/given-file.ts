import { createReadStream } from "node:fs";
import { stat } from "node:fs/promises";
import { leadsIntoPve, readInPve } from "./pve-mount.ts";

/** The latency matrix of 300 hosts has 3 MB, so a much larger file must be the wrong one. */
const MOST_BYTES = 16_000_000;

let hasReadInput = false;

/**
 * Reads a text file that the user has named. "-" is standard input. Throws an Error if it is unreadable, too large or
 * in an unsupported encoding.
 */
export async function readGiven(path: string): Promise<string> {
  if (path !== "-") {
    // pmxcfs holds no file that is too large.
    if (await leadsIntoPve(path)) return decodeText(await readInPve(path));
    const { size } = await stat(path);
    if (size > MOST_BYTES) throw tooLarge(size);
  } else {
    // A second reader would get an empty text, and take that for the user's input.
    if (hasReadInput) throw new Error("another option has already read standard input");
    hasReadInput = true;
  }
  const chunks: Uint8Array[] = [];
  let size = 0;
  // /dev/stdin does not work here, because sshd gives commands a socket, which cannot be opened by path.
  for await (const chunk of path === "-" ? Bun.stdin.stream() : createReadStream(path)) {
    chunks.push(chunk);
    size += chunk.length;
    if (size > MOST_BYTES) throw tooLarge(size);
  }
  return decodeText(Buffer.concat(chunks));
}

/** Decodes UTF-8, or UTF-16 with a byte order mark. Other encodings cannot be told apart, so they are refused. */
async function decodeText(bytes: Uint8Array): Promise<string> {
  // Most commands read no such file, and need not load the library.
  const { legacyHookDecode } = await import("@exodus/bytes/encoding-lite.js");
  const text = legacyHookDecode(bytes, "utf-8");
  // The decoder turns invalid bytes into U+FFFD. UTF-16 without a mark can be valid UTF-8, but is full of zeros.
  const invalid = text.split(LINE_END).findIndex((line) => line.includes("\uFFFD") || line.includes("\0"));
  if (invalid >= 0) throw new Error(`line ${invalid + 1} has an invalid character; save the file as UTF-8`);
  return text;
}

const LINE_END = /\r\n?|\n/;

/** The lines that are not blank, without the invisible characters that come along when text is copied from a page. */
export function givenLines(text: string): { readonly number: number; readonly text: string }[] {
  return text
    .replace(/\p{Cf}/gu, "")
    .split(LINE_END)
    .flatMap((line, index) => (line.trim() === "" ? [] : { number: index + 1, text: line }));
}

/** The keys in a file, without comments, quotes, or a label as in "TS_AUTHKEY=tskey-..." and "Client ID: ...". */
export function keyLines(text: string): string[] {
  return givenLines(text)
    .map((line) => line.text.trim())
    .filter((line) => !line.startsWith("#"))
    .map((line) => unquoted(line.replace(VARIABLE, "").replace(LABEL, "")));
}

const VARIABLE = /^(?:export\s+)?[A-Z][A-Z0-9_]*=(?=.)/;
const LABEL = /^[a-z_ -]{0,30}(?:key|token|secret|id)\s*[=:]\s*(?=.)/i;

/** Removes one pair of surrounding quotes. */
export function unquoted(text: string): string {
  return /^(["'])(.*)\1$/s.exec(text)?.[2] ?? text;
}

function tooLarge(size: number): Error {
  return new Error(`it is larger than ${Math.floor(size / 1e6)} MB, so it is probably the wrong file`);
}
