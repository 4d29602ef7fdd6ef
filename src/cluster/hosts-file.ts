import { isIPv4 } from "node:net";
import { UserError } from "../errors.ts";
import { trimEnd, unix } from "../host/unix-text.ts";
import { type Rename, renamedHostname } from "../pve/node-references.ts";
import { type ClusterNode, sameName } from "../pve/types.ts";

/** A name and the address it must resolve to. */
export interface HostsEntry {
  readonly address: string;
  /** The short name. */
  readonly name: string;
  /** The name in the tailnet. It comes first on the line unless the file already had a fully qualified name. */
  readonly dnsName: string;
}

/**
 * Edits /etc/hosts so that each name resolves to its address and to no other. The entries go into tailmox's block at
 * the end, and the names are removed from all conflicting lines, because an additional line is not enough
 * (docs/dev/facts/proxmox.md#name-and-address). The first LAN address that a name loses stays available as NAME.lan. All
 * other lines stay byte for byte.
 */
export function editHosts(text: string, entries: readonly HostsEntry[]): string {
  for (const entry of entries) assertSingleFields(entry);
  const { foreign, block } = split(text);
  const qualified = new Map(qualifiedNames(block));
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
    return [entry.address, fqdn, entry.name].filter((field) => field !== "").join(" ");
  });
  const body = lines.join("");
  const gap = body === "" || body.endsWith("\n") ? "" : ending;
  return `${body}${gap}${[BEGIN, ...own, END].map((line) => line + ending).join("")}`;
}

/** Each value becomes one field of a line. A space in it would add an alias, and a line break a whole entry. */
function assertSingleFields({ address, name, dnsName }: HostsEntry): void {
  const bad = [address, name, dnsName].find((field) => /[\s#\p{C}]/u.test(field));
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

/** Returns the addresses of a name in the order of the file. Like pmxcfs, it ignores loopback addresses. */
export function resolveIn(text: string, name: string): string[] {
  return text.split(/\r?\n/).flatMap((line) => {
    const { address, names } = parseLine(line);
    const loopback = address === undefined || address.startsWith("127.") || address === "::1";
    return !loopback && names.some((other) => sameName(other, name)) ? [address] : [];
  });
}

/** Returns the entries of tailmox's block, or undefined if there is no such block. */
export function readBlock(text: string): HostsEntry[] | undefined {
  const { block } = split(text);
  if (block.length === 0) return undefined;
  return block.flatMap((line) => {
    const { address, names } = parseLine(line);
    const name = names.at(-1);
    return address === undefined || name === undefined ? [] : [{ address, name, dnsName: names[0] ?? name }];
  });
}

/** Removes tailmox's block, and keeps every other line. */
export function withoutBlock(text: string): string {
  return split(text).foreign.join("");
}

const BEGIN = "# BEGIN tailmox: addresses in the tailnet. tailmox rewrites these lines.";
const END = "# END tailmox";

/** Splits the text into the lines outside and inside tailmox's block, with their line endings. */
function split(text: string): { foreign: string[]; block: string[] } {
  const lines = linesOf(text);
  const begin = lines.findIndex((line) => line.startsWith("# BEGIN tailmox"));
  const length = begin < 0 ? -1 : lines.slice(begin).findIndex((line) => line.startsWith(END));
  // Without the end marker it is unknown where the block ends, so its lines are kept.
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

/** Removes a name and its fully qualified forms from the lines that give it another address. */
function takeOut(lines: readonly string[], entry: HostsEntry): { lines: string[]; qualified: string[] } {
  const lan = `${entry.name}.lan`;
  const qualified: string[] = [];
  let lanIsTaken = lines.some((line) => parseLine(line).names.some((name) => sameName(name, lan)));
  const left = lines.flatMap((line) => {
    const { address, names } = parseLine(line);
    if (address === undefined || address === entry.address) return [line];
    const isGone = (name: string) => belongsTo(name, entry.name) && !sameName(name, lan);
    const gone = names.filter(isGone);
    if (gone.length === 0) return [line];
    qualified.push(...gone.filter((name) => name.includes(".")));
    const keepsLan = !lanIsTaken && /^\d/.test(address) && !address.startsWith("127.");
    lanIsTaken ||= keepsLan;
    const others = names.filter((name) => !isGone(name));
    const remaining = keepsLan ? [lan, ...others] : others;
    return remaining.length === 0 ? [] : [withNames(line, remaining)];
  });
  return { lines: left, qualified };
}

/** For pve1, this matches pve1 and pve1.example.lan, but neither pve10 nor www.pve1. */
function belongsTo(name: string, short: string): boolean {
  return sameName(name, short) || name.toLowerCase().startsWith(`${short.toLowerCase()}.`);
}

function parseLine(line: string): { address: string | undefined; names: string[] } {
  const [address, ...names] = (line.split("#")[0] ?? "").split(unix(/\s+/)).filter(Boolean);
  return { address, names };
}

/** Replaces the names of a line, and keeps its address, first gap, comment and line ending. */
function withNames(line: string, names: readonly string[]): string {
  const head = unix(/^\s*\S+\s+/).exec(line)?.[0] ?? "";
  const [old = ""] = line.slice(head.length).split(/[#\r\n]/, 1);
  return `${head}${names.join(" ")}${line.slice(head.length + trimEnd(old).length)}`;
}

/**
 * Edits the template from which cloud-init writes /etc/hosts at each boot. Placeholders for the host's name are first
 * replaced by the name, so that it can be removed from their line. All other lines stay byte for byte.
 */
export function editTemplate(text: string, entries: readonly HostsEntry[]): string {
  const [own] = entries;
  return own ? editHosts(text.replace(PLACEHOLDER, own.name), entries) : text;
}

/** Matches the placeholders for this host's names, in Jinja and in cloud-init's basic syntax. */
const PLACEHOLDER = /\{\{[ \t]*(?:hostname|fqdn)[ \t]*\}\}|\$\{(?:hostname|fqdn)\}|\$(?:hostname|fqdn)\b/g;

/**
 * Reverts `editHosts`: removes tailmox's block, and restores the lines that lost names from the backup `before`. Later
 * edits by others are kept. Returns undefined if there is no block.
 */
export function undoHosts(text: string, before: string): string | undefined {
  const entries = readBlock(text);
  if (!entries) return undefined;
  // If nobody has edited the file since, the backup is restored byte for byte.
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

/** Gives a new address to the lines outside tailmox's block that map a node's names to one of its `former` addresses. */
export function withNewAddress(text: string, node: string, former: readonly string[], now: string): string {
  const isOwn = (name: string) => belongsTo(name, node);
  const outside = new Set(split(text).foreign);
  return linesOf(text)
    .map((line) => {
      const { address = "", names } = parseLine(line);
      return outside.has(line) && former.includes(address) && names.some(isOwn)
        ? line.replace(address, now)
        : line;
    })
    .join("");
}

function linesOf(text: string): string[] {
  return text.match(/[^\n]*\n|[^\n]+/g) ?? [];
}

/** Returns the entries that `tailmox up` writes on a host: its own first, and then those of the other nodes. */
export function namesOfAll(
  self: HostsEntry,
  members: readonly Pick<ClusterNode, "name" | "link0">[],
): HostsEntry[] {
  // A node list may also contain hostnames, which cannot be used as addresses in /etc/hosts.
  const others = members.filter(({ name, link0 }) => !sameName(name, self.name) && isIPv4(link0));
  return [self, ...others.map(({ name, link0 }) => ({ address: link0, name, dnsName: "" }))];
}

/**
 * Returns the entries for another node's /etc/hosts. Its own entry is included only if tailmox already manages it,
 * because only `tailmox up` on that node may change the address that it advertises.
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

/**
 * Renames a host on the lines that have its short name or NAME.lan. With `keepsOld`, both names resolve. If the new name
 * has an address already, a line with the old name and another address is taken for that of another host.
 */
export function renameInHosts(text: string, rename: Rename, { keepsOld = false } = {}): string {
  const isLineOf = (name: string, line: string) =>
    parseLine(line).names.some((one) => sameName(one, name) || sameName(one, `${name}.lan`));
  const own = resolveIn(withoutBlock(text), rename.to);
  return linesOf(text)
    .map((line) => {
      const { address = "", names } = parseLine(line);
      const isOwn = own.length === 0 || own.includes(address) || isLineOf(rename.to, line);
      if (!isOwn || !isLineOf(rename.from, line)) return line;
      const renamed = names.map((name) => renamedHostname(name, rename));
      return withNames(line, [...new Set([...(keepsOld ? names : []), ...renamed])]);
    })
    .join("");
}
