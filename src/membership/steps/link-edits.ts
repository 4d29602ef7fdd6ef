import { UserError } from "../../errors.ts";
import { type ConfLine, corosyncLines, linesOf, parseCorosyncConf } from "../../pve/corosync/conf.ts";

/** An address for each node, by node name. */
export type Addresses = ReadonlyMap<string, string>;

/** One corosync link. */
export interface Link {
  readonly number: number;
  readonly addresses: Addresses;
  /** The knet keys of its `interface` section. Without them, a new link takes the timers of an existing one. */
  readonly settings?: Readonly<Record<string, string>> | undefined;
}

/** One edit of corosync.conf during a move. */
interface LinkEdit {
  readonly description: string;
  readonly text: string;
}

/** Returns the links of a corosync.conf in ascending order. Throws E_COROSYNC_CONF if the file cannot be edited. */
export function linksIn(text: string): Link[] {
  const lines = corosyncLines(text);
  const nodes = parseCorosyncConf(text)?.nodes ?? [];
  const numbers = new Set(nodes.flatMap(({ links }) => [...links.keys()]));
  return [...numbers].sort().map((number) => ({
    number,
    addresses: new Map(nodes.map(({ name, links }) => [name, links.get(number) ?? ""])),
    settings: Object.fromEntries(
      interfaceOf(lines, number).flatMap((line) => (isSetting(line) ? [[line.key, line.value.text]] : [])),
    ),
  }));
}

/** Whether one of these links has the number and the addresses of `link`. */
export function hasLink(links: readonly Link[], { number, addresses }: Link): boolean {
  const same = links.find((one) => one.number === number);
  return same !== undefined && [...same.addresses].every(([name, at]) => addresses.get(name) === at);
}

/**
 * Returns the edits that leave exactly the wanted links, from any state of a move. Each adds or removes one link, so
 * that it shares a link with the previous text, and config_version stays the same
 * (docs/dev/facts/corosync.md#changing-links). Throws E_COROSYNC_CONF if the file cannot be edited.
 */
export function linkEdits(text: string, wanted: readonly Link[]): LinkEdit[] {
  const edit = nextEdit(text, wanted);
  if (edit?.text === text) throw new Error(`${edit.description} does not change corosync.conf`);
  return edit ? [edit, ...linkEdits(edit.text, wanted)] : [];
}

function nextEdit(text: string, wanted: readonly Link[]): LinkEdit | undefined {
  const present = linksIn(text);
  const isIn = (links: readonly Link[], number: number) => links.some((link) => link.number === number);
  const add = (link: Link) => ({ description: `adding link ${link.number}`, text: withLink(text, link) });
  const remove = ({ number }: Link) => ({
    description: `removing link ${number}`,
    text: withoutLink(text, number),
  });
  const missing = wanted.find(({ number }) => !isIn(present, number));
  if (missing) return add(missing);
  // corosync cannot change the address of a link. It has to be removed and added again, while another one carries on.
  const wrong = wanted.find((link) => !hasLink(present, link));
  if (wrong && present.length > 1) return remove(wrong);
  if (wrong) return add({ number: wrong.number === 1 ? 0 : 1, addresses: wrong.addresses });
  const extra = present.findLast(({ number }) => !isIn(wanted, number));
  return extra && remove(extra);
}

/** Adds a link beside the one before it, or else before the first one, with the same formatting. */
function withLink(text: string, link: Link): string {
  const lines = corosyncLines(text);
  const numbers = linksIn(text).map(({ number }) => number);
  const neighbour = numbers.findLast((number) => number < link.number) ?? numbers[0] ?? 0;
  const beside = (there: string, added: string) => (link.number < neighbour ? added + there : there + added);
  const old = interfaceOf(lines, neighbour);
  const needsOwnSection = old.length === 0 && Object.keys(link.settings ?? {}).length > 0;
  return lines
    .map((line) => {
      if (line === old[0]) return beside(old.map((one) => one.text).join(""), copyOf(old, link));
      if (old.includes(line)) return "";
      if (needsOwnSection && line.kind === "closes" && line.section.name === "totem")
        return copyOf(corosyncLines("  interface {\n  }\n"), link) + line.text;
      if (line.kind !== "pair" || line.key !== `ring${neighbour}_addr`) return line.text;
      const name = lines.find(
        (one) => one.kind === "pair" && one.section === line.section && one.key === "name",
      );
      const address = link.addresses.get(name?.kind === "pair" ? name.value.text : "");
      if (!address) throw unnamed(line.value.text);
      return beside(line.text, like(line, `ring${link.number}_addr: ${address}`));
    })
    .join("");
}

function unnamed(address: string): UserError {
  return new UserError("E_COROSYNC_CONF", `the node at ${address} has no known name in corosync.conf`, {
    likely: "its entry has no name line, as in clusters from before Proxmox VE 4, or it has just been added",
    fix: "give every node a name line in /etc/pve/corosync.conf, then run the same command again",
  });
}

function withoutLink(text: string, link: number): string {
  const lines = corosyncLines(text);
  const section = interfaceOf(lines, link);
  return lines
    .filter((line) => !section.includes(line) && !(line.kind === "pair" && line.key === `ring${link}_addr`))
    .map((line) => line.text)
    .join("");
}

type Pair = Extract<ConfLine, { kind: "pair" }>;

/** Clusters that were created before Proxmox VE 6 use `ringnumber`. */
const NUMBER_KEYS = ["linknumber", "ringnumber"];
/** These keys make sense only for one network, so they must not be copied to another link. */
const NETWORK_KEYS = ["bindnetaddr", "mcastaddr", "mcastport", "knet_link_priority", "knet_transport"];

/** Returns the lines of the link's `interface` section, including the braces, or none if there is no such section. */
function interfaceOf(lines: readonly ConfLine[], link: number): ConfLine[] {
  const interfaces = lines.flatMap((line) =>
    line.kind === "opens" && line.section.name === "interface" ? [linesOf(lines, line.section)] : [],
  );
  return interfaces.find((section) => Number(section.find(isNumber)?.value.text ?? 0) === link) ?? [];
}

function isNumber(line: ConfLine): line is Pair {
  return line.kind === "pair" && NUMBER_KEYS.includes(line.key);
}

function isSetting(line: ConfLine): line is Pair {
  return line.kind === "pair" && /^knet_\w+$/.test(line.key) && /^\w+$/.test(line.value.text);
}

function copyOf(section: readonly ConfLine[], { number, settings }: Link): string {
  const own = [...Object.entries(settings ?? {}), ["linknumber", number]].map(([key, to]) => `${key}: ${to}`);
  return section
    .map((line) => {
      if (line.kind === "closes" && !section.some(isNumber))
        return own.map((pair) => like(line, `  ${pair}`)).join("") + line.text;
      if (line.kind !== "pair") return line.text;
      if (NUMBER_KEYS.includes(line.key)) return own.map((pair) => like(line, pair)).join("");
      return NETWORK_KEYS.includes(line.key) || (settings && line.key.startsWith("knet_")) ? "" : line.text;
    })
    .join("");
}

/** Formats new content with the indentation, the comment and the line ending of an existing line. */
function like(line: ConfLine, description: string): string {
  const end = line.kind === "pair" ? line.text.slice(line.value.end) : "\n";
  return `${/^[ \t]*/.exec(line.text)?.[0] ?? ""}${description}${end}`;
}
