import { visit } from "jsonc-parser";
import { messageOf } from "../../errors.ts";
import { fieldsOf, line } from "../../host/json.ts";

/** Receives a sentence about a part of the user's file that has no effect. */
export type OnIgnored = (sentence: string) => void;

/** A comment at the top does not hide that a file is meant to be JSON, so that the error is about the comment. */
export function looksLikeJson(text: string): boolean {
  return /^\s*(?:\{|\/[/*])/.test(text);
}

/** Parses a file that the user has written, and throws what `invalid` makes of the reason if it is not JSON. */
export function parseGivenJson(text: string, invalid: (why: string) => Error): unknown {
  try {
    return JSON.parse(text);
  } catch (error) {
    throw invalid(`it is not valid JSON (${messageOf(error)})`);
  }
}

/** Names the first key that occurs twice in one object, of which JSON.parse keeps only the last. */
export function repeatedKey(json: string): string | undefined {
  const open: Set<string>[] = [];
  let found: string | undefined;
  try {
    visit(json, {
      onObjectBegin: () => void open.push(new Set()),
      onObjectEnd: () => void open.pop(),
      onObjectProperty(key, _offset, _length, lineIndex) {
        if (open.at(-1)?.has(key)) found ??= `line ${lineIndex + 1} repeats the key ${quoted(key)}`;
        open.at(-1)?.add(key);
      },
    });
  } catch (error) {
    // The parser is recursive, so deep nesting overflows the stack.
    if (!(error instanceof RangeError)) throw error;
  }
  return found;
}

/** The keys of an object that are not among the known ones. Anything but an object has none. */
export function unknownKeys(value: unknown, known: readonly string[]): string[] {
  return [...fieldsOf(value).keys()].filter((key) => !known.includes(key));
}

/** Makes a name from the user's file fit to be shown. */
export function quoted(name: string): string {
  return `"${line.parse(name).slice(0, 60)}"`;
}

/** Lists names from the user's file, and counts the rest if there are many. */
export function quotedList(names: readonly string[]): string {
  const more = names.length > 8 ? ` and ${names.length - 8} more` : "";
  return `${names.slice(0, 8).map(quoted).join(", ")}${more}`;
}
