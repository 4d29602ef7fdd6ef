import { type Node, type ParseError, type ParseErrorCode, parseTree } from "jsonc-parser";
import { UserError } from "../../errors.ts";

export type { Node } from "jsonc-parser";

/** A policy file's text with its syntax tree. */
export interface PolicyText {
  readonly text: string;
  /** The top-level object. */
  readonly root: Node;
  /** Returns the line number of a character, starting at 1. */
  lineOf(offset: number): number;
}

/**
 * Parses HuJSON, which is JSON with comments and trailing commas (docs/dev/facts/tailscale.md#policy-file). Throws
 * E_POLICY_SYNTAX with the line and column of the first mistake.
 */
export function parsePolicyText(text: string): PolicyText {
  const lines = lineStarts(text);
  if (text.trim() === "")
    throw refused("the policy is empty", "saving an empty file would reset the policy to its default");
  const errors: ParseError[] = [];
  const root = treeOf(text, errors);
  const [first] = errors;
  if (first || !root) {
    const at = position(lines, text, first?.offset ?? 0);
    throw refused(
      `the policy is not valid: line ${at.line}, column ${at.column}: ${SYNTAX_MESSAGES[first?.error ?? 4] ?? "not JSON"}`,
      "a comma, quote or bracket is missing or superfluous at or just before that position",
    );
  }
  if (root.type !== "object") throw refused("the policy is not a JSON object", "this is not a policy file");
  assertNoDuplicates(root, (offset) => position(lines, text, offset));
  return { text, root, lineOf: (offset) => position(lines, text, offset).line };
}

export function propertiesOf(node: Node | undefined): { name: string; key: Node; value: Node }[] {
  if (node?.type !== "object") return [];
  return (node.children ?? []).flatMap(({ children: [key, value] = [] }) =>
    key && value ? [{ name: String(key.value), key, value }] : [],
  );
}

/** Returns the value of a property. Names are compared without regard to case, as the control servers do. */
export function propertyOf(node: Node | undefined, ...names: readonly string[]): Node | undefined {
  return propertiesOf(node).find(({ name }) => names.includes(name.toLowerCase()))?.value;
}

export function itemsOf(node: Node | undefined): readonly Node[] {
  return node?.type === "array" ? (node.children ?? []) : [];
}

/** Returns the strings of an array. A single string counts as an array of one. */
export function stringsOf(node: Node | undefined): { value: string; node: Node }[] {
  const nodes = node?.type === "string" ? [node] : itemsOf(node);
  return nodes.flatMap((each) => (each.type === "string" ? [{ value: String(each.value), node: each }] : []));
}

function treeOf(text: string, errors: ParseError[]): Node | undefined {
  try {
    return parseTree(text, errors, { allowTrailingComma: true, disallowComments: false });
  } catch (cause) {
    // The parser is recursive, so deep nesting overflows the stack.
    if (!(cause instanceof RangeError)) throw cause;
    throw refused("the policy is nested too deeply", "it has thousands of nested brackets");
  }
}

/** Headscale rejects duplicate names, and it is not known which of them Tailscale's hosted service uses. */
function assertNoDuplicates(node: Node, at: (offset: number) => { line: number; column: number }): void {
  const waiting = [node];
  for (let current = waiting.pop(); current; current = waiting.pop()) {
    const seen = new Set<string>();
    for (const { name, key } of propertiesOf(current)) {
      if (seen.has(name)) {
        const { line, column } = at(key.offset);
        throw refused(
          `line ${line}, column ${column}: "${name}" appears twice in the same object`,
          "a typo, or a copied line",
        );
      }
      seen.add(name);
    }
    waiting.push(...(current.children ?? []));
  }
}

function lineStarts(text: string): number[] {
  const starts = [0];
  for (let at = text.indexOf("\n"); at !== -1; at = text.indexOf("\n", at + 1)) starts.push(at + 1);
  return starts;
}

function position(starts: readonly number[], text: string, offset: number): { line: number; column: number } {
  let low = 0;
  let high = starts.length - 1;
  while (low < high) {
    const middle = Math.ceil((low + high) / 2);
    if ((starts[middle] ?? 0) <= offset) low = middle;
    else high = middle - 1;
  }
  return { line: low + 1, column: Math.min(offset, text.length) - (starts[low] ?? 0) + 1 };
}

function refused(what: string, likely: string): UserError {
  return new UserError("E_POLICY_SYNTAX", what, { likely, fix: "correct the file, then try again" });
}

const SYNTAX_MESSAGES: Readonly<Partial<Record<ParseErrorCode, string>>> = {
  1: "this is not valid JSON",
  2: "this is not a number",
  3: "a name in quotes is expected",
  4: "a value is expected",
  5: "a colon is expected",
  6: "a comma is expected",
  7: "a closing brace is expected",
  8: "a closing bracket is expected",
  9: "the file should end here",
  11: "this comment is not closed",
  12: "this string is not closed",
  13: "this number is incomplete",
  14: "an escape of four hexadecimal digits is expected",
  15: "this escape sequence is not valid",
  16: "this character is not allowed in a string",
};

/** A problem in a policy file. `words` is its message, and has that name in --json. */
export interface Problem {
  readonly line: number;
  readonly words: string;
  /** "refused": the control server rejects such a policy. "note": tailmox does not recognise the construct. */
  readonly severity: "refused" | "note";
}

/** Adds a problem at a node of the file. The default severity is "refused". */
export type Note = (node: Node, message: string, severity?: Problem["severity"]) => void;

/** The two control servers support different parts of the policy syntax (docs/dev/facts/tailscale.md#headscale). */
export type Dialect = "hosted" | "headscale";
