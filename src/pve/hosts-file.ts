import { UserError } from "../errors.ts";
import { type ClusterNode, sameName } from "./types.ts";

/** A name and the address it must resolve to. */
export interface HostsEntry {
  readonly address: string;
  /** The short name. */
  readonly name: string;
  /** Its name in the tailnet: stands first where the file knew no fully qualified name. */
  readonly dnsName: string;
}

/**
 * The text of /etc/hosts in which each of these names resolves to its address and to no other: a block of our
 * own at the end, and the names taken out of every line that says otherwise. The first LAN address that a
 * name loses stays reachable as NAME.lan. All other lines stay byte for byte.
 * Why the LAN line must go and not only be preceded: docs/facts/proxmox.md#name-and-address, "replace, do not add a
 * second line".
 */
export function editHosts(text: string, entries: readonly HostsEntry[]): string {
  for (const entry of entries) assertWords(entry);
  const { foreign, block } = split(text);
  const qualified = new Map<string, string>();
  for (const [name, fqdn] of qualifiedNames(block)) qualified.set(name, fqdn);
  let lines = foreign;
  for (const entry of entries) {
    const taken = takeOut(lines, entry);
    lines = taken.lines;
    const [first] = taken.qualified;
    if (first !== undefined) qualified.set(entry.name.toLowerCase(), first);
  }
  const ending = text.includes("\r\n") ? "\r\n" : "\n";
  const own = entries.map((entry) => {
    const fqdn = qualified.get(entry.name.toLowerCase()) ?? entry.dnsName;
    return [entry.address, fqdn, entry.name].filter((word) => word !== "").join(" ");
  });
  const body = lines.join("");
  const gap = body === "" || body.endsWith("\n") ? "" : ending;
  return `${body}${gap}${[BEGIN, ...own, END].map((line) => line + ending).join("")}`;
}

/** Each becomes one word of one line: a blank would be an alias, a line break a line of somebody else's. */
function assertWords({ address, name, dnsName }: HostsEntry): void {
  const bad = [address, name, dnsName].find((word) => /[\s#\p{C}]/u.test(word));
  if (bad === undefined) return;
  throw new UserError(
    "E_INTERNAL",
    `${JSON.stringify(bad)} is not valid in /etc/hosts, so the file was not changed`,
    {
      likely: "another host or the control server reported it as a name",
      fix: "please report this with the log",
    },
  );
}

/** The addresses that the file gives a name, in order; loopback ones left out as pmxcfs leaves them out. */
export function resolveIn(text: string, name: string): string[] {
  return text.split(/\r?\n/).flatMap((line) => {
    const { address, names } = parseLine(line);
    const loopback = address === undefined || address.startsWith("127.") || address === "::1";
    return !loopback && names.some((other) => same(other, name)) ? [address] : [];
  });
}

/** The names in the block of our own; undefined when there is none. */
export function readBlock(text: string): HostsEntry[] | undefined {
  const { block } = split(text);
  if (block.length === 0) return undefined;
  return block.flatMap((line) => {
    const { address, names } = parseLine(line);
    const name = names.at(-1);
    return address === undefined || name === undefined ? [] : [{ address, name, dnsName: names[0] ?? name }];
  });
}

/** The text without the block of our own; every other line stays. */
export function withoutBlock(text: string): string {
  return split(text).foreign.join("");
}

const BEGIN = "# BEGIN tailmox: addresses in the tailnet. tailmox rewrites these lines.";
const END = "# END tailmox";

/** Lines with their endings: those of others, and those between our marks. */
function split(text: string): { foreign: string[]; block: string[] } {
  const lines = text.match(/[^\n]*\n|[^\n]+/g) ?? [];
  const begin = lines.findIndex((line) => line.startsWith("# BEGIN tailmox"));
  const length = begin < 0 ? -1 : lines.slice(begin).findIndex((line) => line.startsWith(END));
  // A block without its end mark is not ours to cut: nobody knows where it ends.
  if (length < 0) return { foreign: lines.filter((line) => !line.startsWith("# BEGIN tailmox")), block: [] };
  const foreign = [...lines.slice(0, begin), ...lines.slice(begin + length + 1)];
  return { foreign, block: lines.slice(begin + 1, begin + length) };
}

function qualifiedNames(block: readonly string[]): [string, string][] {
  return block.flatMap((line) => {
    const [fqdn, name] = parseLine(line).names;
    return fqdn !== undefined && name !== undefined ? [[name.toLowerCase(), fqdn]] : [];
  });
}

/** Takes a name, and every fully qualified form of it, out of the lines that give it another address. */
function takeOut(lines: readonly string[], entry: HostsEntry): { lines: string[]; qualified: string[] } {
  const lan = `${entry.name}.lan`;
  const qualified: string[] = [];
  let lanIsTaken = lines.some((line) => parseLine(line).names.some((name) => same(name, lan)));
  const left = lines.flatMap((line) => {
    const { address, names } = parseLine(line);
    if (address === undefined || address === entry.address) return [line];
    const isGone = (name: string) => belongsTo(name, entry.name) && !same(name, lan);
    const gone = names.filter(isGone);
    if (gone.length === 0) return [line];
    qualified.push(...gone.filter((name) => name.includes(".")));
    const keepsLan = !lanIsTaken && /^\d/.test(address) && !address.startsWith("127.");
    lanIsTaken ||= keepsLan;
    const others = names.filter((name) => !isGone(name));
    const kept = keepsLan ? [lan, ...others] : others;
    return kept.length === 0 ? [] : [withNames(line, kept)];
  });
  return { lines: left, qualified };
}

/** pve1 and pve1.example.lan, but not pve10 and not www.pve1. */
function belongsTo(name: string, short: string): boolean {
  return same(name, short) || name.toLowerCase().startsWith(`${short.toLowerCase()}.`);
}

function same(a: string, b: string): boolean {
  return a.toLowerCase() === b.toLowerCase();
}

function parseLine(line: string): { address: string | undefined; names: string[] } {
  const [address, ...names] = (line.split("#")[0] ?? "").split(/\s+/).filter(Boolean);
  return { address, names };
}

/** The line with other names; its address, first gap, comment and ending stay as they are. */
function withNames(line: string, names: readonly string[]): string {
  const head = /^\s*\S+\s+/.exec(line)?.[0] ?? "";
  const [old = ""] = line.slice(head.length).split(/[#\r\n]/, 1);
  return `${head}${names.join(" ")}${line.slice(head.length + old.trimEnd().length)}`;
}

/**
 * The template from which cloud-init writes /etc/hosts at each boot, edited as /etc/hosts itself is. Where it
 * stands for the host's name by a placeholder, the name stands first, so that it is taken out of that line.
 * All other lines stay byte for byte.
 */
export function editTemplate(text: string, entries: readonly HostsEntry[]): string {
  const [own] = entries;
  return own ? editHosts(text.replace(PLACEHOLDER, own.name), entries) : text;
}

/** By Jinja or in the basic form of cloud-init; both names are this host's. */
const PLACEHOLDER = /\{\{[ \t]*(?:hostname|fqdn)[ \t]*\}\}|\$\{(?:hostname|fqdn)\}|\$(?:hostname|fqdn)\b/g;

/**
 * The text of /etc/hosts without tailmox: our block away, and the lines that lost names to it as they stood in
 * `before`, the file as it was saved. What others edited since stays. undefined when there is no block of ours.
 */
export function undoHosts(text: string, before: string): string | undefined {
  const entries = readBlock(text);
  if (!entries) return undefined;
  // Nobody else touched it since: then the saved file is the answer, byte for byte.
  if (editHosts(before, entries) === text) return before;
  let lines = linesOf(withoutBlock(text));
  for (const line of linesOf(before)) {
    const edited = withoutBlock(editHosts(line, entries));
    if (edited === line) continue;
    const at = lines.indexOf(edited);
    if (at >= 0) lines = lines.with(at, line);
    else if (edited === "") lines = [...lines, line];
  }
  return lines.join("");
}

function linesOf(text: string): string[] {
  return text.match(/[^\n]*\n|[^\n]+/g) ?? [];
}

/** The names of a host and of all members: the host itself first, then by node id, as `tailmox up` there writes them. */
export function namesOfAll(
  self: HostsEntry,
  members: readonly Pick<ClusterNode, "name" | "link0">[],
): HostsEntry[] {
  const others = members.filter(({ name, link0 }) => !sameName(name, self.name) && IPV4.test(link0));
  return [self, ...others.map(({ name, link0 }) => ({ address: link0, name, dnsName: "" }))];
}

/**
 * The same for another member, by its own /etc/hosts. Where tailmox has no lines there, the member's own name stays
 * as it is: what it publishes of itself is changed only by `tailmox up` there.
 */
export function namesForNode(
  hostsText: string,
  member: ClusterNode,
  members: readonly ClusterNode[],
): HostsEntry[] {
  const [self, ...others] = namesOfAll({ address: member.link0, name: member.name, dnsName: "" }, members);
  const own = readBlock(hostsText)?.some(({ name }) => sameName(name, member.name));
  return self && own ? [self, ...others] : others;
}

/** A node list may hold names, too: those have no place in /etc/hosts. */
const IPV4 = /^\d+\.\d+\.\d+\.\d+$/;
