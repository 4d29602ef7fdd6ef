import { createScanner } from "jsonc-parser";
import { UserError } from "../../errors.ts";
import { accessOf } from "./access.ts";
import { type Features, formatNeed, needsOf } from "./needs.ts";
import { type Entry, outsiderOf, partsFor, rulesFor, type Style, testsFor } from "./print.ts";
import { type Policy, readPolicy } from "./read-policy.ts";
import { adminDevice, reportOn } from "./report.ts";
import {
  type Dialect,
  itemsOf,
  type Node,
  type PolicyText,
  parsePolicyText,
  propertyOf,
  stringsOf,
} from "./text.ts";

export interface EditOptions {
  readonly features: Features;
  readonly dialect: Dialect;
  /** Default: the one that the policy uses. */
  readonly style: Style | undefined;
  /** Adds policy tests, too. */
  readonly tests: boolean;
}

interface PolicyEdit {
  /** The whole new text; the same as the old when nothing is missing. */
  readonly text: string;
  /** What was added. */
  readonly added: readonly string[];
}

/**
 * Adds what a cluster needs to a policy, and leaves every other byte as it is. Throws E_POLICY_SYNTAX for text that
 * does not parse, E_POLICY_REFUSED when a section has the wrong form.
 */
export function editPolicy(text: string, options: EditOptions): PolicyEdit {
  const rules = addRules(text, options);
  const tests = options.tests ? addTests(rules.text, options) : { text: rules.text, added: [] };
  return { text: tests.text, added: [...rules.added, ...tests.added] };
}

function addRules(text: string, { features, dialect, style: asked }: EditOptions): PolicyEdit {
  const source = parsePolicyText(text);
  const policy = readPolicy(source, dialect);
  const style = asked ?? usedStyle(source);
  const parts = partsFor(features, style, dialect);
  const lacking = reportOn(policy, features)
    .needs.filter(({ answer }) => answer !== "yes")
    .map(({ need }) => need);
  const owners = Object.entries(parts.owners).filter(([tag]) => !policy.tagOwners.has(tag));
  const places = [
    inSection(
      source,
      "tagOwners",
      "object",
      owners.map(([, entry]) => entry),
    ),
    inSection(source, style, "array", rulesFor(lacking, features, style)),
    ...(parts.approver ? [approve(source, policy, features, parts.approver)] : []),
  ];
  return {
    text: putIn(source, places),
    added: [
      ...owners.map(([tag]) => `owner of ${tag}`),
      ...lacking.map((need) => `${need.from} -> ${need.to}: ${formatNeed(need)}`),
      ...(parts.approver && !isApproved(policy, features)
        ? [`${features.service} approved for ${features.tag}`]
        : []),
    ],
  };
}

/** Only tests that pass: a policy that lets everybody in must not fail its own tests. */
function addTests(text: string, { features, dialect }: EditOptions): PolicyEdit {
  if (dialect === "headscale") return { text, added: [] };
  const source = parsePolicyText(text);
  const policy = readPolicy(source, dialect);
  const known = knownTests(propertyOf(source.root, "tests"));
  const outsider = outsiderOf(features);
  const isOut =
    outsider !== undefined && OUTSIDE.every((traffic) => isDenied(policy, outsider, features, traffic));
  const tests = testsFor(needsOf(features), features, isOut ? outsider : undefined).filter(
    (entry) => !isKnown(entry, known),
  );
  return {
    text: putIn(source, [inSection(source, "tests", "array", tests)]),
    added: tests.length === 0 ? [] : [`${tests.length} policy ${tests.length === 1 ? "test" : "tests"}`],
  };
}

const OUTSIDE = [
  { protocol: "tcp", port: 22 },
  { protocol: "udp", port: 5405 },
  { protocol: "udp", port: 5412 },
] as const;

function isDenied(
  policy: Policy,
  who: string,
  { tag }: Features,
  traffic: (typeof OUTSIDE)[number],
): boolean {
  const member = { name: "a node", tags: [tag] };
  // Nothing else is known about them: "maybe" means that some of them get in.
  return accessOf(policy, adminDevice(who), member, traffic).answer === "no";
}

/** The style of the rules that are there; grants in a policy without any. */
function usedStyle({ root }: PolicyText): Style {
  const [acls, grants] = [propertyOf(root, "acls"), propertyOf(root, "grants")];
  return acls?.type === "array" && grants?.type !== "array" ? "acls" : "grants";
}

/** Where something is added: to an existing section, or as a new section of the file. */
interface Place {
  readonly insertions: readonly Insertion[];
  readonly newSections: readonly Entry[];
}

function putIn(source: PolicyText, places: readonly Place[]): string {
  const newSections = places.flatMap((place) => place.newSections);
  return insertAll(source.text, [
    ...places.flatMap(({ insertions }) => insertions),
    ...appendEntries(source, source.root, newSections),
  ]);
}

/** Entries at the end of a section of the file, which is created if it is missing. */
function inSection(
  source: PolicyText,
  name: string,
  kind: "array" | "object",
  entries: readonly Entry[],
): Place {
  if (entries.length === 0) return { insertions: [], newSections: [] };
  const section = propertyOf(source.root, name.toLowerCase());
  if (!section) return { insertions: [], newSections: [newSection(name, kind, entries)] };
  return { insertions: intoSection(source, section, name, kind, entries), newSections: [] };
}

/** Throws E_POLICY_REFUSED when the section has the wrong form. */
function intoSection(
  source: PolicyText,
  section: Node,
  name: string,
  kind: "array" | "object",
  entries: readonly Entry[],
): readonly Insertion[] {
  if (section.type === kind) return appendEntries(source, section, entries);
  throw new UserError(
    "E_POLICY_REFUSED",
    `line ${source.lineOf(section.offset)}: "${name}" is not ${kind === "array" ? "a list" : "an object"}`,
    {
      likely: "it is null, or uses an older syntax",
      fix: `replace its value with ${kind === "array" ? "[]" : "{}"}`,
    },
  );
}

function newSection(name: string, kind: "array" | "object", entries: readonly Entry[]): Entry {
  const [open, close] = kind === "array" ? ["[", "]"] : ["{", "}"];
  const inner = entries.flatMap((entry) =>
    entry.map((line, index) => `  ${line}${index === entry.length - 1 ? "," : ""}`),
  );
  return [`"${name}": ${open}`, ...inner, close];
}

/** Lets members offer the Service without an administrator. */
function approve(source: PolicyText, policy: Policy, features: Features, entry: Entry): Place {
  if (isApproved(policy, features)) return { insertions: [], newSections: [] };
  const services = newSection("services", "object", [entry]);
  const approvers = propertyOf(source.root, "autoapprovers");
  if (!approvers) return inSection(source, "autoApprovers", "object", [services]);
  const there = propertyOf(approvers, "services");
  const own = propertyOf(there, features.service ?? "");
  const insertions = !there
    ? intoSection(source, approvers, "autoApprovers", "object", [services])
    : own?.type === "array"
      ? [appendWord(own, features.tag)]
      : intoSection(source, there, "services", "object", [entry]);
  return { insertions, newSections: [] };
}

function isApproved({ serviceApprovers }: Policy, { service, tag }: Features): boolean {
  return service !== undefined && (serviceApprovers.get(service) ?? []).includes(tag);
}

/** Tests that are there, as words to compare: source, protocol, verb and target. */
function knownTests(section: Node | undefined): ReadonlySet<string> {
  return new Set(itemsOf(section).flatMap(testWords));
}

function isKnown(entry: Entry, known: ReadonlySet<string>): boolean {
  return testWords(parsePolicyText(entry.join("\n")).root).every((word) => known.has(word));
}

function testWords(node: Node): string[] {
  const [src, proto] = ["src", "proto"].map((name) => String(propertyOf(node, name)?.value ?? ""));
  return ["accept", "deny"].flatMap((verb) =>
    stringsOf(propertyOf(node, verb)).map(({ value }) => `${src} ${proto} ${verb} ${value}`),
  );
}

/** Text to insert before the character at `offset`. Nothing is ever removed or moved. */
interface Insertion {
  readonly offset: number;
  readonly text: string;
}

/** The text with the insertions; those at one place stay in their order, but a comma is put there once. */
function insertAll(text: string, insertions: readonly Insertion[]): string {
  const sorted = [...insertions].sort((a, b) => a.offset - b.offset);
  let result = "";
  let done = 0;
  let comma = -1;
  for (const { offset, text: more } of sorted) {
    if (more === "," && comma === offset) continue;
    if (more === ",") comma = offset;
    result += text.slice(done, offset) + more;
    done = offset;
  }
  return result + text.slice(done);
}

/**
 * Appends entries to an object or array of the file, each on lines of its own, in the indentation that is used
 * there. jsonc-parser's own `modify` is not used: it puts the new entry before a comment that belongs to the last.
 */
function appendEntries(
  { text }: PolicyText,
  container: Node,
  entries: readonly Entry[],
): readonly Insertion[] {
  if (entries.length === 0) return [];
  const eol = text.includes("\r\n") ? "\r\n" : "\n";
  const close = container.offset + container.length - 1;
  const last = container.children?.at(-1);
  const base = indentAt(text, close);
  const indent = (last && ownIndent(text, last.offset)) ?? `${base}${text.includes("\n\t") ? "\t" : "  "}`;
  const lines = entries.flatMap((entry) =>
    entry.map((line, index) => `${indent}${inTabs(line, indent)}${index === entry.length - 1 ? "," : ""}`),
  );
  const comma = last && !hasComma(text, last.offset + last.length, close) ? [commaAfter(last)] : [];
  const start = lineStart(text, close);
  const isAlone = text.slice(start, close).trim() === "" && start > container.offset;
  if (isAlone) return [...comma, { offset: start, text: lines.map((line) => `${line}${eol}`).join("") }];
  return [...comma, { offset: close, text: `${eol}${lines.join(eol)}${eol}${base}` }];
}

/** Appends a word to an array of words, on the same line. */
function appendWord(array: Node, word: string): Insertion {
  const last = array.children?.at(-1);
  const json = JSON.stringify(word);
  if (last) return { offset: last.offset + last.length, text: `, ${json}` };
  return { offset: array.offset + 1, text: json };
}

/** An entry's own indentation, in tabs where the file has them. */
function inTabs(line: string, indent: string): string {
  return indent.includes("\t")
    ? line.replace(/^(?: {2})+/, (blanks) => "\t".repeat(blanks.length / 2))
    : line;
}

function commaAfter(node: Node): Insertion {
  return { offset: node.offset + node.length, text: "," };
}

/** Whether the last entry is followed by a comma; there may be comments on the way. */
function hasComma(text: string, from: number, to: number): boolean {
  return createScanner(text.slice(from, to), true).scan() === COMMA;
}

/** SyntaxKind.CommaToken, which the package declares in a form that cannot be imported (const enum). */
const COMMA = 5;

function lineStart(text: string, offset: number): number {
  return text.lastIndexOf("\n", offset - 1) + 1;
}

/** The blanks at the start of this character's line. */
function indentAt(text: string, offset: number): string {
  return /^[ \t]*/.exec(text.slice(lineStart(text, offset), offset))?.[0] ?? "";
}

/** The indentation of a node that begins its line. */
function ownIndent(text: string, offset: number): string | undefined {
  const before = text.slice(lineStart(text, offset), offset);
  return before.trim() === "" ? before : undefined;
}
