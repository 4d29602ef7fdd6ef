import { type Node, type ParseError, type ParseErrorCode, parseTree } from "jsonc-parser";
import { UserError } from "../../errors.ts";

export type { Node } from "jsonc-parser";

/** A policy file's text with its syntax tree. */
export interface PolicyText {
  readonly text: string;
  /** The object that the whole file is. */
  readonly root: Node;
  /** 1-based line of a character. */
  lineOf(offset: number): number;
}

/**
 * Parses HuJSON: JSON with comments and trailing commas (docs/facts/tailscale.md#policy-file). Throws E_POLICY_SYNTAX
 * with line and column of the first mistake.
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
      `the policy is not valid: line ${at.line}, column ${at.column}: ${SYNTAX_WORDS[first?.error ?? 4] ?? "not JSON"}`,
      "a comma, quote or bracket is missing or superfluous at or just before that position",
    );
  }
  if (root.type !== "object") throw refused("the policy is not a JSON object", "this is not a policy file");
  assertNoDuplicates(root, (offset) => position(lines, text, offset));
  return { text, root, lineOf: (offset) => position(lines, text, offset).line };
}

/** Properties of an object node as name, value and the node of the name. */
export function propertiesOf(node: Node | undefined): { name: string; key: Node; value: Node }[] {
  if (node?.type !== "object") return [];
  return (node.children ?? []).flatMap(({ children: [key, value] = [] }) =>
    key && value ? [{ name: String(key.value), key, value }] : [],
  );
}

/** The value of a property; names are compared without regard to case, as the control servers do. */
export function propertyOf(node: Node | undefined, ...names: readonly string[]): Node | undefined {
  return propertiesOf(node).find(({ name }) => names.includes(name.toLowerCase()))?.value;
}

export function itemsOf(node: Node | undefined): readonly Node[] {
  return node?.type === "array" ? (node.children ?? []) : [];
}

/** The strings of an array node; a lone string counts as an array of one. */
export function stringsOf(node: Node | undefined): { value: string; node: Node }[] {
  const nodes = node?.type === "string" ? [node] : itemsOf(node);
  return nodes.flatMap((each) => (each.type === "string" ? [{ value: String(each.value), node: each }] : []));
}

function treeOf(text: string, errors: ParseError[]): Node | undefined {
  try {
    return parseTree(text, errors, { allowTrailingComma: true, disallowComments: false });
  } catch (cause) {
    // The parser descends by recursion.
    if (!(cause instanceof RangeError)) throw cause;
    throw refused("the policy is nested too deeply", "it has thousands of nested brackets");
  }
}

/** headscale refuses duplicate names, and for the hosted service it is not known which one counts. */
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

const SYNTAX_WORDS: Readonly<Partial<Record<ParseErrorCode, string>>> = {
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

/** Something wrong in a policy file. */
export interface Problem {
  readonly line: number;
  readonly words: string;
  /** refused: the control server takes no policy with this. note: tailmox does not know it. */
  readonly severity: "refused" | "note";
}

/** Whose policy it is: they differ in what they know (docs/facts/tailscale.md#headscale). */
export type Dialect = "hosted" | "headscale";
