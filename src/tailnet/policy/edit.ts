import { createScanner } from "jsonc-parser";
import { UserError } from "../../errors.ts";
import { counted } from "../../format.ts";
import { type Features, formatNeed, type Need, needsOf } from "./needs.ts";
import { type Approver, type Entry, entryLines, partsFor, rulesFor, type Style, testsFor } from "./print.ts";
import { readPolicy } from "./read-policy.ts";
import { isApproved, reportOn, unapprovedSubnets } from "./report.ts";
import {
  type Dialect,
  itemsOf,
  type Node,
  type PolicyText,
  parsePolicyText,
  propertiesOf,
  propertyOf,
  stringsOf,
} from "./text.ts";

export interface EditOptions {
  readonly features: Features;
  readonly dialect: Dialect;
  /** Headscale is known to be 0.29 or later. An older one does not start with `grants` or `nodeAttrs` in its policy. */
  readonly hasGrants?: boolean | undefined;
  /** An OAuth client is going to assign the tags. */
  readonly isOauth?: boolean;
  /** The default is the style that the policy already uses. */
  readonly style: Style | undefined;
  /** Whether to add policy tests as well. */
  readonly tests: boolean;
}

interface PolicyEdit {
  /** The complete new text. It equals the old one if nothing is missing. */
  readonly text: string;
  /** Each need that a new rule meets, and a description of each other addition. */
  readonly added: readonly (Need | string)[];
}

/**
 * Adds what a cluster needs to a policy, and leaves every other byte as it is. Throws E_POLICY_SYNTAX for text that
 * does not parse, E_POLICY_REFUSED when a section has the wrong form.
 */
export function editPolicy(text: string, options: EditOptions) {
  const rules = addRules(text, options);
  const owners = addSelfOwnership(rules.text, options);
  const tests = options.tests ? addTests(owners.text, options) : { text: owners.text, added: [] };
  const all = [...rules.added, ...owners.added, ...tests.added];
  // `added` is for --json, where the nodes are called "members".
  return { text: tests.text, added: describe(all, "members"), shown: describe(all, "nodes") };
}

function describe(additions: PolicyEdit["added"], nodes: string): string[] {
  const name = (side: string) => (side === "members" ? nodes : side);
  return additions.map((one) =>
    typeof one === "string" ? one : `${name(one.from)} -> ${one.subnet ?? name(one.to)}: ${formatNeed(one)}`,
  );
}

/**
 * An OAuth client can assign only all of its tags at once, or tags that they own. If each tag owns itself, a client
 * with both can assign either, and no tag leads to the access of another (docs/dev/facts/tailscale.md#control-api).
 */
function addSelfOwnership(text: string, { features: { tag, qdevice }, isOauth }: EditOptions): PolicyEdit {
  if (!isOauth || !qdevice?.startsWith("tag:")) return { text, added: [] };
  const lacking = propertiesOf(propertyOf(parsePolicyText(text).root, "tagowners")).filter(
    ({ name, value }) =>
      [tag, qdevice].includes(name) &&
      value.type === "array" &&
      !stringsOf(value).some((owner) => owner.value === name),
  );
  return {
    text: insertAll(
      text,
      lacking.map(({ name, value }) => appendString(value, name)),
    ),
    added: lacking.map(({ name }) => `${name} owns itself, which an OAuth client with several tags needs`),
  };
}

function addRules(text: string, { features, dialect, style: asked, hasGrants }: EditOptions): PolicyEdit {
  const source = parsePolicyText(text);
  const policy = readPolicy(source, dialect);
  const isCurrent = dialect === "hosted" || hasGrants === true;
  const style = asked ?? usedStyle(source) ?? (isCurrent ? "grants" : "acls");
  const parts = partsFor(features, dialect);
  // The cluster's rules must outlast a catch-all rule. A default posture applies to any new rule too, so it asks for none.
  const unmet = reportOn({ ...policy, hasDefaultPosture: false }, features)
    .needs.filter(({ answer, catchAll }) => answer !== "yes" || catchAll !== undefined)
    .map(({ need }) => need);
  const owners = Object.entries(parts.owners).filter(([tag]) => !policy.tagOwners.has(tag));
  const ownerEntries = owners.map(([, entry]) => entry);
  const unapproved = unapprovedSubnets(policy, features);
  const approvers = parts.approvers.filter(({ section, name }) =>
    section === "services" ? !isApproved(policy, features) : unapproved.includes(name),
  );
  const lacksCache =
    isCurrent && features.cachesNetworkMap === true && !hasAttribute(source, features.tag, CACHE);
  const additions = [
    inSection(source, "tagOwners", "object", ownerEntries),
    ...rulesFor(unmet, features, style).map(({ section, rules: [first = [], ...rest] }) =>
      inSection(source, section, "array", [
        ...(!policy.hasRules && section === style ? [ALLOW_ALL[style]] : []),
        [`// Added by tailmox for the cluster ${features.tag}.`, ...first],
        ...rest,
      ]),
    ),
    approve(source, approvers, features.tag),
    inSection(source, "nodeAttrs", "array", lacksCache ? [cacheEntry(features.tag)] : []),
  ];
  return {
    text: applyAdditions(source, additions),
    added: [
      ...owners.map(([tag]) => `owner of ${tag}`),
      ...(policy.hasRules ? [] : ["a rule that allows everything, as this policy without rules did"]),
      ...unmet,
      ...approvers.map(
        ({ section, name }) =>
          `${section === "routes" ? "routes in " : ""}${name} approved for ${features.tag}`,
      ),
      ...(lacksCache ? [`the attribute ${CACHE} for ${features.tag}`] : []),
    ],
  };
}

/** Clients before 1.98 ignore it (docs/dev/facts/tailscale.md). */
const CACHE = "cache-network-maps";

function cacheEntry(tag: string): Entry {
  return [
    "// The nodes find each other even if they boot while the control server is down.",
    `{ "target": ["${tag}"], "attr": ["${CACHE}"] }`,
  ];
}

function hasAttribute({ root }: PolicyText, tag: string, attribute: string): boolean {
  return itemsOf(propertyOf(root, "nodeattrs")).some((entry) => {
    const has = (key: string, ...wanted: readonly string[]) =>
      stringsOf(propertyOf(entry, key)).some(({ value }) => wanted.includes(value));
    return has("target", tag, "*") && has("attr", attribute);
  });
}

/** A policy without rules allows everything, so its first rule would otherwise lock out every other device. */
const KEEPS_ACCESS = "// Allows all connections, as a policy without rules does.";
const ALLOW_ALL: Readonly<Record<Style, Entry>> = {
  grants: [KEEPS_ACCESS, '{ "src": ["*"], "dst": ["*"], "ip": ["*"] }'],
  acls: [KEEPS_ACCESS, '{ "action": "accept", "src": ["*"], "dst": ["*:*"] }'],
};

/** Headscale needs a device for every name in a test, so it would reject these tests in an empty tailnet. */
function addTests(text: string, { features, dialect }: EditOptions): PolicyEdit {
  if (dialect === "headscale") return { text, added: [] };
  const source = parsePolicyText(text);
  const known = new Set(itemsOf(propertyOf(source.root, "tests")).flatMap(testKeys));
  const tests = testsFor(needsOf(features), features).filter((entry) => !isKnown(entry, known));
  return {
    text: applyAdditions(source, [inSection(source, "tests", "array", tests)]),
    added: tests.length === 0 ? [] : [counted(tests.length, "policy test")],
  };
}

function usedStyle({ root }: PolicyText): Style | undefined {
  return (["grants", "acls"] as const).find((style) => propertyOf(root, style)?.type === "array");
}

/** Text that is added to existing sections, or as new sections of the file. */
interface Addition {
  readonly insertions: readonly Insertion[];
  readonly newSections: readonly Entry[];
}

function applyAdditions(source: PolicyText, additions: readonly Addition[]): string {
  const newSections = additions.flatMap((addition) => addition.newSections);
  return insertAll(source.text, [
    ...additions.flatMap(({ insertions }) => insertions),
    ...appendEntries(source, source.root, newSections),
  ]);
}

/** Appends entries to a section of the file, which is created if it is missing. */
function inSection(
  source: PolicyText,
  name: string,
  kind: "array" | "object",
  entries: readonly Entry[],
): Addition {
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
  throw wrongForm(source, section, name, kind);
}

function wrongForm(source: PolicyText, section: Node, name: string, kind: "array" | "object"): UserError {
  return new UserError(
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
  return [`"${name}": ${open}`, ...entryLines(entries, "  "), close];
}

/** Lets the nodes advertise the Service and the guests' addresses without an administrator's approval. */
function approve(source: PolicyText, approvers: readonly Approver[], tag: string): Addition {
  const all = propertyOf(source.root, "autoapprovers");
  const insertions: Insertion[] = [];
  const sections: Entry[] = [];
  for (const [section, wanted] of Map.groupBy(approvers, (one) => one.section)) {
    const existing = propertyOf(all, section);
    const entries: Entry[] = [];
    for (const { name, entry } of wanted) {
      const own = propertyOf(existing, name);
      if (!own) entries.push(entry);
      else if (own.type === "array") insertions.push(appendString(own, tag));
      else throw wrongForm(source, own, name, "array");
    }
    if (existing) insertions.push(...intoSection(source, existing, section, "object", entries));
    else sections.push(newSection(section, "object", entries));
  }
  const around = inSection(source, "autoApprovers", "object", sections);
  return { ...around, insertions: [...insertions, ...around.insertions] };
}

function isKnown(entry: Entry, known: ReadonlySet<string>): boolean {
  return testKeys(parsePolicyText(entry.join("\n")).root).every((item) => known.has(item));
}

/** Returns a key for each claim of a test, made of its source, protocol, verb and target. */
function testKeys(node: Node): string[] {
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

/** Applies the insertions. Those at the same offset keep their order, but only one comma is inserted there. */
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
  const lines = entryLines(entries, "").map((line) => `${indent}${inTabs(line, indent)}`);
  const end = last && last.offset + last.length;
  const comma = end !== undefined && !hasComma(text, end, close) ? [{ offset: end, text: "," }] : [];
  const start = lineStart(text, close);
  const isAlone = text.slice(start, close).trim() === "" && start > container.offset;
  if (isAlone) return [...comma, { offset: start, text: lines.map((line) => `${line}${eol}`).join("") }];
  return [...comma, { offset: close, text: `${eol}${lines.join(eol)}${eol}${base}` }];
}

/** Appends a string to an array, on the same line. */
function appendString(array: Node, item: string): Insertion {
  const last = array.children?.at(-1);
  const json = JSON.stringify(item);
  if (last) return { offset: last.offset + last.length, text: `, ${json}` };
  return { offset: array.offset + 1, text: json };
}

/** Converts an entry's indentation to tabs if the file uses them. */
function inTabs(line: string, indent: string): string {
  return indent.includes("\t")
    ? line.replace(/^(?: {2})+/, (blanks) => "\t".repeat(blanks.length / 2))
    : line;
}

/** Returns whether a comma follows the last entry, ignoring comments. */
function hasComma(text: string, from: number, to: number): boolean {
  return createScanner(text.slice(from, to), true).scan() === COMMA;
}

/** SyntaxKind.CommaToken, which the package declares in a form that cannot be imported (const enum). */
const COMMA = 5;

function lineStart(text: string, offset: number): number {
  return text.lastIndexOf("\n", offset - 1) + 1;
}

/** Returns the indentation of the line that contains this offset. */
function indentAt(text: string, offset: number): string {
  return /^[ \t]*/.exec(text.slice(lineStart(text, offset), offset))?.[0] ?? "";
}

/** Returns a node's indentation, or undefined if it is not the first on its line. */
function ownIndent(text: string, offset: number): string | undefined {
  const before = text.slice(lineStart(text, offset), offset);
  return before.trim() === "" ? before : undefined;
}
