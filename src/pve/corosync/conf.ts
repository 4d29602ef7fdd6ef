import { UserError } from "../../errors.ts";
import { rememberLast } from "../../host/remember-last.ts";
import { trim, unix } from "../../host/unix-text.ts";

/** One node of the nodelist, as corosync.conf has it. */
export interface ConfNode {
  readonly name: string;
  readonly id: number;
  readonly votes: number;
  /** The values of ringN_addr, by link number. */
  readonly links: ReadonlyMap<number, string>;
}

interface CorosyncConf {
  readonly clusterName: string;
  readonly configVersion: number;
  readonly nodes: readonly ConfNode[];
  readonly qdevice: boolean;
}

/** Parses a corosync.conf. Returns undefined unless it has a totem section with a cluster name. */
export const parseCorosyncConf = rememberLast((text: string): CorosyncConf | undefined => {
  const root = parseSections(text);
  const totem = sectionAt(root, "totem");
  const clusterName = totem?.keys.get("cluster_name");
  if (!totem || clusterName === undefined) return undefined;
  return {
    clusterName,
    configVersion: Number(totem.keys.get("config_version") ?? 0),
    nodes: (sectionAt(root, "nodelist")?.sections ?? []).filter(({ name }) => name === "node").map(confNode),
    qdevice: sectionAt(root, "quorum", "device") !== undefined,
  };
}, 4);

/**
 * The lowest link number. It need not be 0: a cluster that has changed its network while running may have only link 1.
 */
export function firstLink(nodes: readonly Pick<ConfNode, "links">[]): number {
  const numbers = nodes.flatMap(({ links }) => [...links.keys()]);
  return numbers.length === 0 ? 0 : Math.min(...numbers);
}

/** The UDP port of a link, unless its interface section sets another. */
export function linkPort(link = 0): number {
  return 5405 + link;
}

/** A node's address on its first link, by which tailmox identifies and reaches it. It is "" if there is none. */
export function linkAddress(node: Pick<ConfNode, "links"> | undefined): string {
  return node?.links.get(firstLink([node])) ?? "";
}

/** Describes duplicate node IDs, with which corosync does not start. Returns undefined if there are none. */
export function sharedIds(nodes: readonly Pick<ConfNode, "name" | "id">[]): string | undefined {
  const shared = [...Map.groupBy(nodes, ({ id }) => id)].filter(([id, { length }]) => id > 0 && length > 1);
  const messages = shared.map(
    ([id, group]) => `${group.map(({ name }) => name).join(" and ")} have the same nodeid ${id}`,
  );
  return messages.join("; ") || undefined;
}

export interface Section {
  readonly name: string;
  readonly keys: Map<string, string>;
  readonly sections: Section[];
}

/** Returns the nested sections of the file, or undefined if its braces do not match. */
export const parseSections = rememberLast((text: string): Section | undefined => {
  const root: Section = { name: "", keys: new Map(), sections: [] };
  const open = [root];
  for (const raw of text.split("\n")) {
    const line = trim(raw.replace(unix(/#.*/), ""));
    const current = open.at(-1);
    if (!current) return undefined;
    const begin = unix(/^(\w+)\s*\{$/).exec(line);
    const pair = unix(/^([\w.]+)\s*:\s*(.*)$/).exec(line);
    if (begin) {
      const section: Section = { name: begin[1] ?? "", keys: new Map(), sections: [] };
      current.sections.push(section);
      open.push(section);
    } else if (line === "}") {
      open.pop();
    } else if (pair) {
      current.keys.set(pair[1] ?? "", pair[2] ?? "");
    }
  }
  return open.length === 1 ? root : undefined;
}, 4);

/** Descends through the first section of each name. */
export function sectionAt(root: Section | undefined, ...path: readonly string[]): Section | undefined {
  return path.reduce((parent, name) => parent?.sections.find((one) => one.name === name), root);
}

function confNode({ keys }: Section): ConfNode {
  const links = [...keys].flatMap(([key, value]): [number, string][] => {
    const number = /^ring([0-7])_addr$/.exec(key)?.[1];
    return number === undefined ? [] : [[Number(number), value]];
  });
  return {
    name: keys.get("name") ?? links[0]?.[1] ?? "",
    id: Number(keys.get("nodeid") ?? 0),
    votes: Number(keys.get("quorum_votes") ?? 1),
    links: new Map(links),
  };
}

/** One line of a corosync.conf with its meaning. `text` includes the line ending. */
export type ConfLine = { readonly text: string } & (
  | { readonly kind: "nothing" }
  | { readonly kind: "opens" | "closes"; readonly section: ConfSection }
  | { readonly kind: "pair"; readonly section: ConfSection; readonly key: string; readonly value: Span }
);

/** The position of a value in the text of its line. */
interface Span {
  readonly start: number;
  readonly end: number;
  readonly text: string;
}

interface ConfSection {
  readonly name: string;
  readonly parent: ConfSection | undefined;
}

/**
 * Splits a corosync.conf into lines whose texts add up to the file. corosync parses by lines and Proxmox by words, so
 * only syntax that both read in the same way is accepted (docs/dev/facts/proxmox.md#corosync-conf). Throws E_COROSYNC_CONF
 * for any other line, and for duplicate node IDs.
 */
export function corosyncLines(text: string): ConfLine[] {
  const shared = sharedIds(parseCorosyncConf(text)?.nodes ?? []);
  if (shared !== undefined) {
    throw new UserError("E_COROSYNC_CONF", `cannot edit corosync.conf: ${shared}`, {
      likely: "a node entry was added by hand, as a copy of another entry",
      fix: "give each node its own nodeid; tailmox doctor shows how",
    });
  }
  const root: ConfSection = { name: "", parent: undefined };
  let current = root;
  const lines = text.match(/[^\n]*\n|[^\n]+$/g) ?? [];
  const read = lines.map((line, index): ConfLine => {
    if (NOTHING.test(line)) return { text: line, kind: "nothing" };
    const opens = OPENS.exec(line)?.[1];
    if (opens !== undefined) {
      current = { name: opens, parent: current };
      return { text: line, kind: "opens", section: current };
    }
    if (CLOSES.test(line) && current.parent !== undefined) {
      const section = current;
      current = current.parent;
      return { text: line, kind: "closes", section };
    }
    const [, head = "", key, value = ""] = PAIR.exec(line) ?? [];
    if (key === undefined || current === root) throw notUnderstood(`line ${index + 1}: ${trim(line)}`);
    const span = { start: head.length, end: head.length + value.length, text: value };
    return { text: line, kind: "pair", section: current, key, value: span };
  });
  if (current !== root) throw notUnderstood(`section ${current.name} has no closing brace`);
  return read;
}

/** The error for a file that tailmox must not edit. */
function notUnderstood(what: string): UserError {
  return new UserError("E_COROSYNC_CONF", `cannot safely edit corosync.conf: ${what}`, {
    likely: "it was edited by hand, or written by a program other than Proxmox",
    fix: "in /etc/pve/corosync.conf, put each section, key and closing brace on its own line, and remove duplicates",
  });
}

const NOTHING = unix(/^\s*(?:#.*)?\r?\n?$/);
const OPENS = unix(/^\s*([^\s:{}#]+)\s*\{\s*(?:#.*)?\r?\n?$/);
const CLOSES = unix(/^\s*\}\s*(?:#.*)?\r?\n?$/);
const PAIR = unix(/^(\s*([^\s:{}#]+):[ \t]+)([^\s#{}](?:[^#{}\r\n]*[^\s#{}])?)\s*(?:#.*)?\r?\n?$/);

/** Returns the lines of a section, including its braces, or none for no section. */
export function linesOf(lines: readonly ConfLine[], section: ConfSection | undefined): ConfLine[] {
  const isOwn = (line: ConfLine) => line.kind !== "nothing" && line.section === section;
  return section ? lines.slice(lines.findIndex(isOwn), lines.findLastIndex(isOwn) + 1) : [];
}

/** Returns a node's section with its braces, or undefined if it is not listed. Throws as `corosyncLines` does. */
export function nodeSection(text: string, name: string): string | undefined {
  const lines = corosyncLines(text);
  return textOf(linesOf(lines, findNode(lines, name))) || undefined;
}

/** Removes a node and increments config_version. Throws as `corosyncLines` does. */
export function withoutNode(text: string, name: string): string {
  const lines = corosyncLines(text);
  return textOf(withNextVersion(withoutSection(lines, findNode(lines, name))));
}

/** Adds a node with this address on its only link, and increments config_version. Throws as `corosyncLines` does. */
export function withNode(text: string, section: string, address: string): string {
  const moved = section.replace(
    unix(/^(\s*ring[0-7]_addr:[ \t]+)\S+/m),
    (_, head: string) => `${head}${address}`,
  );
  const lines = corosyncLines(text);
  return withFirst(withNextVersion(lines), onlySection(lines, "nodelist"), moved);
}

/** Sets the votes of a node, and increments config_version. Throws as `corosyncLines` does. */
export function withVotes(text: string, name: string, votes: number): string {
  const lines = corosyncLines(text);
  const node = findNode(lines, name);
  if (!node) throw notUnderstood(`it has no node named ${name}`);
  return textOf(withNextVersion(editSection(lines, node, { quorum_votes: votes })));
}

function findNode(lines: readonly ConfLine[], name: string): ConfSection | undefined {
  return lines
    .filter((line) => line.kind === "pair")
    .find(({ section, key, value }) => section.name === "node" && key === "name" && value.text === name)
    ?.section;
}

function withoutSection(lines: readonly ConfLine[], section: ConfSection | undefined): ConfLine[] {
  const removed = linesOf(lines, section);
  return lines.filter((line) => !removed.includes(line));
}

/** Returns the text of the file, with `block` at the beginning of the section. */
function withFirst(lines: readonly ConfLine[], section: ConfSection, block: string): string {
  const [opens] = linesOf(lines, section);
  return lines.map((line) => (line === opens ? line.text + block : line.text)).join("");
}

function withNextVersion(lines: readonly ConfLine[]): readonly ConfLine[] {
  const totem = onlySection(lines, "totem");
  const version = numberOf(pairOf(lines, totem, "config_version")) ?? 0;
  return editSection(lines, totem, { config_version: version + 1 });
}

function textOf(lines: readonly ConfLine[]): string {
  return lines.map((line) => line.text).join("");
}

/** The values to set in the totem section and in the interface section of the link. A null removes the key. */
export interface ConfEdit {
  readonly totem: Readonly<Record<string, number | null>>;
  readonly link: Readonly<Record<string, number | null>>;
}

/**
 * Changes the given keys, and keeps everything else byte for byte, including comments and white space. A new key goes
 * after the last one of its section. Throws E_COROSYNC_CONF, or E_COROSYNC_LINKS unless the file has a single knet
 * link.
 */
export function editCorosyncConf(text: string, edit: ConfEdit): string {
  const { lines, totem, link, linknumber } = parseSingleLink(text);
  const edited = editSection(lines, totem, edit.totem);
  return textOf(
    link ? editSection(edited, link, edit.link) : withInterface(edited, totem, linknumber, edit.link),
  );
}

/** Like `editCorosyncConf`, for a file with any links. */
export function editTotem(text: string, keys: ConfEdit["totem"]): string {
  const lines = corosyncLines(text);
  return textOf(editSection(lines, onlySection(lines, "totem"), keys));
}

/** Returns the address of the QDevice host, or undefined if there is no QDevice. */
export function qdeviceAddress(text: string): string | undefined {
  return sectionAt(parseSections(text), "quorum", "device", "net")?.keys.get("host");
}

/**
 * Sets or removes the QDevice, increments config_version, and keeps everything else byte for byte. The section is the
 * one that `pvecm qdevice setup` writes (docs/dev/facts/proxmox.md#third-vote). Throws E_COROSYNC_CONF if the file is not
 * understood, or already breaks ties in another way.
 */
export function withQdevice(text: string, host: string | undefined): string {
  const lines = corosyncLines(text);
  const quorum = onlySection(lines, "quorum");
  const other = TIE_KEYS.find((key) => pairOf(lines, quorum, key) !== undefined);
  if (other !== undefined && host !== undefined)
    throw notUnderstood(`the quorum section sets ${other}, which cannot be combined with a QDevice`);
  const edited = withNextVersion(withoutSection(lines, sectionsOf(lines, quorum, "device")[0]));
  return withFirst(edited, quorum, host === undefined ? "" : deviceSection(host));
}

/** corosync refuses a QDevice in combination with these keys (votequorum(5)). */
const TIE_KEYS = ["two_node", "auto_tie_breaker", "last_man_standing"];

function deviceSection(host: string): string {
  return `  device {
    model: net
    net {
      algorithm: ffsplit
      host: ${host}
      tls: on
    }
    votes: 1
  }
`;
}

/** Returns the edit that would revert `edit`: the present values of its keys. Throws as `editCorosyncConf` does. */
export function presentValues(text: string, edit: ConfEdit): ConfEdit {
  const { lines, totem, link } = parseSingleLink(text);
  const now = (section: ConfSection | undefined, keys: ConfEdit["totem"]) =>
    Object.fromEntries(
      Object.keys(keys).map((key) => [key, section ? numberOf(pairOf(lines, section, key)) : null]),
    );
  return { totem: now(totem, edit.totem), link: now(link, edit.link) };
}

function numberOf(pair: Pair | undefined): number | null {
  if (pair === undefined) return null;
  const value = Number(pair.value.text);
  if (!Number.isSafeInteger(value) || value < 0)
    throw notUnderstood(`${pair.key} is "${pair.value.text}", not a number`);
  return value;
}

type Pair = Extract<ConfLine, { kind: "pair" }>;

/**
 * Finds a key directly in a section. A duplicate is refused, because corosync uses the last one and people read the
 * first.
 */
function pairOf(lines: readonly ConfLine[], section: ConfSection, key: string): Pair | undefined {
  const pairs = lines.filter(
    (line): line is Pair => line.kind === "pair" && line.section === section && line.key === key,
  );
  if (pairs.length > 1)
    throw notUnderstood(`${key} appears ${pairs.length} times in section ${section.name}`);
  return pairs[0];
}

function editSection(lines: readonly ConfLine[], section: ConfSection, keys: ConfEdit["totem"]): ConfLine[] {
  let edited = [...lines];
  for (const [key, value] of Object.entries(keys)) {
    const pair = pairOf(edited, section, key);
    if (pair !== undefined) {
      const changed = value === null ? [] : [withValue(pair, value)];
      edited = edited.flatMap((line) => (line === pair ? changed : [line]));
    } else if (value !== null) {
      const before = edited.findLastIndex(
        (line) => (line.kind === "pair" || line.kind === "opens") && line.section === section,
      );
      edited.splice(before + 1, 0, newPair(edited, section, key, value));
    }
  }
  return edited;
}

function withValue(pair: Pair, value: number): Pair {
  const { start, end } = pair.value;
  const text = pair.text.slice(0, start) + value + pair.text.slice(end);
  return { ...pair, text, value: { start, end: start + String(value).length, text: String(value) } };
}

function newPair(lines: readonly ConfLine[], section: ConfSection, key: string, value: number): Pair {
  const neighbour = lines.findLast((line) => line.kind === "pair" && line.section === section);
  const opening = lines.find((line) => line.kind === "opens" && line.section === section);
  const indent = neighbour ? indentOf(neighbour) : `${indentOf(opening)}  `;
  const head = `${indent}${key}: `;
  const empty = { start: head.length, end: head.length, text: "" };
  return withValue(
    { kind: "pair", section, key, text: head + lineEnd(neighbour ?? opening), value: empty },
    value,
  );
}

/** Appends an interface section to a totem section that has none. */
function withInterface(
  lines: readonly ConfLine[],
  totem: ConfSection,
  linknumber: number,
  keys: ConfEdit["link"],
): ConfLine[] {
  const pairs = Object.entries(keys).filter(([, value]) => value !== null);
  if (pairs.length === 0) return [...lines];
  const neighbour = lines.findLast((line) => line.kind === "pair" && line.section === totem);
  const [indent, end] = [indentOf(neighbour) || "  ", lineEnd(neighbour)];
  const inner = [["linknumber", linknumber], ...pairs].map(
    ([key, value]) => `${indent}  ${key}: ${value}${end}`,
  );
  const block = [`${indent}interface {${end}`, ...inner, `${indent}}${end}`];
  const at = lines.findIndex((line) => line.kind === "closes" && line.section === totem);
  const added = block.map((text): ConfLine => ({ kind: "nothing", text }));
  return [...lines.slice(0, at), ...added, ...lines.slice(at)];
}

function indentOf(line: ConfLine | undefined): string {
  return /^[ \t]*/.exec(line?.text ?? "")?.[0] ?? "";
}

function lineEnd(line: ConfLine | undefined): string {
  return line?.text.endsWith("\r\n") ? "\r\n" : "\n";
}

function onlySection(lines: readonly ConfLine[], name: string): ConfSection {
  const found = lines.flatMap((line) =>
    line.kind === "opens" && line.section.name === name && line.section.parent?.parent === undefined
      ? [line.section]
      : [],
  );
  const [only] = found;
  if (only !== undefined && found.length === 1) return only;
  throw notUnderstood(only ? `it has ${found.length} ${name} sections` : `it has no ${name} section`);
}

function sectionsOf(lines: readonly ConfLine[], parent: ConfSection, name: string): ConfSection[] {
  return lines.flatMap((line) =>
    line.kind === "opens" && line.section.parent === parent && line.section.name === name
      ? [line.section]
      : [],
  );
}

/** With a second link, tailmox's long ping timeouts would keep corosync from switching to it in time. */
function parseSingleLink(text: string) {
  const lines = corosyncLines(text);
  const totem = onlySection(lines, "totem");
  const interfaces = sectionsOf(lines, totem, "interface");
  const pairs = lines.filter((line): line is Pair => line.kind === "pair");
  const linknumber = firstLink(parseCorosyncConf(text)?.nodes ?? []);
  const second = pairs.find(({ key }) => /^ring[0-7]_addr$/.test(key) && key !== `ring${linknumber}_addr`);
  if (interfaces.length > 1 || second !== undefined) {
    throw otherLinks(second ? `it has ${second.key}` : `it has ${interfaces.length} interface sections`);
  }
  const [link] = interfaces;
  const number = link && pairs.find(({ section, key }) => section === link && key === "linknumber");
  const described = number?.value.text ?? "0";
  if (link && described !== `${linknumber}`) throw otherLinks(`its interface is link ${described}`);
  const transport = pairOf(lines, totem, "transport")?.value.text ?? "knet";
  if (transport !== "knet") throw otherLinks(`its transport is ${transport}, not knet`);
  return { lines, totem, link, linknumber };
}

function otherLinks(what: string): UserError {
  return new UserError(
    "E_COROSYNC_LINKS",
    `corosync.conf has a link setup that tailmox does not support: ${what}`,
    {
      likely: "a second link or a different transport was configured by hand",
      fix: "nothing was changed; set the corosync timeouts by hand (see man corosync.conf)",
    },
  );
}
