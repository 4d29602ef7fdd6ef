import { createReadStream } from "node:fs";
import { stat } from "node:fs/promises";
import { leadsIntoPve, readInPve } from "./pve-mount.ts";

/** The latency matrix of 300 hosts has 3 MB, so a much larger file must be the wrong one. */
const MOST_BYTES = 16_000_000;

let hasReadInput = false;

/**
 * Reads a file that the user has named, in any common encoding. "-" is standard input. Throws an Error if it is
 * unreadable or too large.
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

/** Decodes UTF-8 or UTF-16 with or without a byte order mark, and anything else as Windows-1252. */
export function decodeText(bytes: Uint8Array): string {
  const [first, second] = bytes;
  // Without a byte order mark, UTF-16 is recognized by the zero byte in its first character.
  if ((first === 0xff && second === 0xfe) || (first && second === 0)) return decode("utf-16le", bytes);
  if ((first === 0xfe && second === 0xff) || (first === 0 && second)) return decode("utf-16be", bytes);
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  } catch {
    return decode("windows-1252", bytes);
  }
}

function decode(encoding: "utf-16le" | "utf-16be" | "windows-1252", bytes: Uint8Array): string {
  return new TextDecoder(encoding).decode(bytes);
}

/** The lines that are not blank, without the invisible characters that come along when text is copied from a page. */
export function givenLines(text: string): { readonly number: number; readonly text: string }[] {
  return text
    .replace(/\p{Cf}/gu, "")
    .split(/\r\n?|\n/)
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
