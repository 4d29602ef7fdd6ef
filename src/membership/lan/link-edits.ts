import { type ConfLine, corosyncLines, linesOf, parseCorosyncConf } from "../../pve/corosync/conf.ts";

/** An address for each node, by node name. */
export type Addresses = ReadonlyMap<string, string>;

/** One edit of corosync.conf during a move. */
interface LinkEdit {
  readonly description: string;
  readonly text: string;
}

/**
 * Returns the next edit that moves link 0 of all nodes to these addresses, from any state of a move. It returns
 * undefined once that is the only link. corosync cannot change the address of an existing link, so the move goes
 * through link 1. Each text shares a link with the previous one, and config_version stays the same
 * (docs/facts/corosync.md#changing-links). Throws E_COROSYNC_CONF if the file cannot be parsed.
 */
export function nextLinkEdit(text: string, wanted: Addresses): LinkEdit | undefined {
  const nodes = parseCorosyncConf(text)?.nodes ?? [];
  const has = (link: number) => nodes.some(({ links }) => links.has(link));
  const isWanted = (link: number) => nodes.every(({ name, links }) => links.get(link) === wanted.get(name));
  const add = (link: number) => ({ description: `adding link ${link}`, text: withLink(text, link, wanted) });
  const remove = (link: number) => ({ description: `removing link ${link}`, text: withoutLink(text, link) });
  if (!has(0)) return add(0);
  if (!has(1)) return isWanted(0) ? undefined : add(1);
  return remove(isWanted(1) && !isWanted(0) ? 0 : 1);
}

/** Adds link 0 or 1 next to the other one, with the same settings and formatting. */
function withLink(text: string, link: number, addresses: Addresses): string {
  const lines = corosyncLines(text);
  const old = interfaceOf(lines, 1 - link);
  const beside = (there: string, added: string) => (link === 0 ? added + there : there + added);
  return lines
    .map((line) => {
      if (line === old[0]) return beside(old.map((one) => one.text).join(""), copyOf(old, link));
      if (old.includes(line)) return "";
      if (line.kind !== "pair" || line.key !== `ring${1 - link}_addr`) return line.text;
      const name = lines.find(
        (one) => one.kind === "pair" && one.section === line.section && one.key === "name",
      );
      const address = addresses.get(name?.kind === "pair" ? name.value.text : "");
      return beside(line.text, like(line, `ring${link}_addr: ${address}`));
    })
    .join("");
}

function withoutLink(text: string, link: number): string {
  const lines = corosyncLines(text);
  const section = interfaceOf(lines, link);
  return lines
    .filter((line) => !section.includes(line) && !(line.kind === "pair" && line.key === `ring${link}_addr`))
    .map((line) => line.text)
    .join("");
}

/** Clusters that were created before Proxmox VE 6 use `ringnumber`. */
const NUMBER_KEYS = ["linknumber", "ringnumber"];
/** These keys name a network or a port, so they must not be copied to another link. */
const NETWORK_KEYS = ["bindnetaddr", "mcastaddr", "mcastport"];

/** Returns the lines of the link's `interface` section, including the braces, or none if there is no such section. */
function interfaceOf(lines: readonly ConfLine[], link: number): ConfLine[] {
  const interfaces = lines.flatMap((line) =>
    line.kind === "opens" && line.section.name === "interface" ? [linesOf(lines, line.section)] : [],
  );
  return interfaces.find((section) => Number(section.find(isNumber)?.value.text ?? 0) === link) ?? [];
}

function isNumber(line: ConfLine): line is Extract<ConfLine, { kind: "pair" }> {
  return line.kind === "pair" && NUMBER_KEYS.includes(line.key);
}

function copyOf(section: readonly ConfLine[], link: number): string {
  const number = `linknumber: ${link}`;
  return section
    .map((line) => {
      if (line.kind === "closes" && !section.some(isNumber)) return like(line, `  ${number}`) + line.text;
      if (line.kind !== "pair") return line.text;
      if (NUMBER_KEYS.includes(line.key)) return like(line, number);
      return NETWORK_KEYS.includes(line.key) ? "" : line.text;
    })
    .join("");
}

/** Formats new content with the indentation, the comment and the line ending of an existing line. */
function like(line: ConfLine, description: string): string {
  const end = line.kind === "pair" ? line.text.slice(line.value.end) : "\n";
  return `${/^[ \t]*/.exec(line.text)?.[0] ?? ""}${description}${end}`;
}
