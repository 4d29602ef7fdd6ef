import { type ConfLine, corosyncLines, parseCorosyncConf } from "../../pve/corosync/conf.ts";

/** An address for each node, by its name. */
export type Addresses = ReadonlyMap<string, string>;

/** One edit of corosync.conf on the way to other addresses. */
interface LinkEdit {
  readonly words: string;
  readonly text: string;
}

/**
 * The next edit that brings link 0 of all nodes to these addresses, from wherever a move stands; undefined when it is
 * there, as the only link. corosync takes no new address for a link that exists, so it goes by way of link 1: each
 * text shares a link with the one before, and config_version stays (docs/facts/corosync.md#changing-links).
 * @throws UserError E_COROSYNC_CONF where the file is not understood.
 */
export function nextLinkEdit(text: string, wanted: Addresses): LinkEdit | undefined {
  const nodes = parseCorosyncConf(text)?.nodes ?? [];
  const has = (link: number) => nodes.some(({ links }) => links.has(link));
  const isWanted = (link: number) => nodes.every(({ name, links }) => links.get(link) === wanted.get(name));
  const add = (link: number) => ({ words: `adding link ${link}`, text: withLink(text, link, wanted) });
  const remove = (link: number) => ({ words: `removing link ${link}`, text: withoutLink(text, link) });
  if (!has(0)) return add(0);
  if (!has(1)) return isWanted(0) ? undefined : add(1);
  return remove(isWanted(1) && !isWanted(0) ? 0 : 1);
}

/** Beside the other one of links 0 and 1, and like it. */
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

/** Clusters from before Proxmox VE 6 have the second word. */
const NUMBER_KEYS = ["linknumber", "ringnumber"];
/** They name a network or a port, and would not fit another link. */
const PLACE_KEYS = ["bindnetaddr", "mcastaddr", "mcastport"];

/** The lines of its section `interface`, with the braces; none where it has no such section. */
function interfaceOf(lines: readonly ConfLine[], link: number): ConfLine[] {
  for (const [from, opens] of lines.entries()) {
    if (opens.kind !== "opens" || opens.section.name !== "interface") continue;
    const to = lines.findIndex((line) => line.kind === "closes" && line.section === opens.section);
    const section = lines.slice(from, to + 1);
    const number = section.find((line) => line.kind === "pair" && NUMBER_KEYS.includes(line.key));
    if (Number(number?.kind === "pair" ? number.value.text : 0) === link) return section;
  }
  return [];
}

function copyOf(section: readonly ConfLine[], link: number): string {
  const number = `linknumber: ${link}`;
  const isNumber = (line: ConfLine) => line.kind === "pair" && NUMBER_KEYS.includes(line.key);
  return section
    .map((line) => {
      if (isNumber(line)) return like(line, number);
      if (line.kind === "closes" && !section.some(isNumber)) return like(line, `  ${number}`) + line.text;
      return line.kind === "pair" && PLACE_KEYS.includes(line.key) ? "" : line.text;
    })
    .join("");
}

/** Other words, with the indent, the comment and the end of this line. */
function like(line: ConfLine, words: string): string {
  const end = line.kind === "pair" ? line.text.slice(line.value.end) : "\n";
  return `${/^[ \t]*/.exec(line.text)?.[0] ?? ""}${words}${end}`;
}
