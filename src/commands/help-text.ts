import { wrap } from "../format.ts";
import { TOPICS } from "./help-pages.ts";
import { placeOf } from "./help-places.ts";
import { allSections, anchorOf } from "./help-sections.ts";

/** Renders Markdown as plain text of 80 columns, from which commands can be copied. */
export function readable(markdown: string): string {
  const text = markdown
    .replace(/^!\[.*\n/gm, "")
    .replace(/^ *<!--.*-->\n/gm, "")
    .replace(/^\|.*\|\n\|[-|: ]+\|\n(?:\|.*\|(?:\n|$))*/gm, listOfTable)
    .replace(/\[([^\]]+)\]\(([^)\s]+)\)/g, formatLink);
  let isCode = false;
  let isList = false;
  // Bun must not wrap the text, because it would break a long command in the middle of a word.
  const lines = Bun.markdown.ansi(text, { colors: false, columns: 0 }).split("\n");
  const shown = lines.flatMap((line) => {
    // These lines enclose a code block, and the first names its language. Each line inside starts with a bar.
    if (/^ *\+-(?: \S+)?$/.test(line)) {
      isCode = !isCode;
      return [""];
    }
    if (isCode) return [line.replace(/\| ?/, "    ").trimEnd()];
    const [lead = ""] = /^ *(?:\* |\d+\. )?/.exec(line) ?? [];
    // A bare URL is rendered as a link to itself, and would appear twice.
    const rest = line.slice(lead.length).replace(/(https?:\S+) \(\1\)/g, "$1");
    const isFirst = lead.trim() !== "" && !isList;
    isList = lead !== "" || line === "";
    return [...(isFirst ? [""] : []), ...wrap(rest, lead, " ".repeat(lead.length))];
  });
  return shown
    .join("\n")
    .replace(/\n{3,}/g, "\n\n")
    .trim();
}

/** Turns each row of a table into a list item, because the cells would be too narrow in 80 columns. */
function listOfTable(table: string): string {
  const [head = [], , ...rows] = table.trimEnd().split("\n").map(cellsOf);
  const entries = rows.map(([first = "", ...cells]) => {
    const below = cells.flatMap((cell, index) => {
      const name = cells.length > 1 ? head[index + 1] : "";
      return cell === "" ? [] : [`    - ${name ? `${name}: ` : ""}${cell}`];
    });
    return [`- ${first === "" ? "also" : first}`, ...below].join("\n");
  });
  return `${entries.join("\n")}\n`;
}

/** A pipe inside a cell is escaped with a backslash. */
function cellsOf(row: string): string[] {
  return row
    .replace(/^\||\|$/g, "")
    .split(/(?<!\\)\|/)
    .map((cell) => cell.trim().replaceAll("\\|", "|"));
}

/** A link to a built-in page or section names the command that shows it. Any other page is reduced to the link's text. */
function formatLink(link: string, label: string, target: string): string {
  if (/^https?:/.test(target)) return link;
  const [, name = "", anchor] = /([\w-]+)\.md(?:#(.+))?$/.exec(target) ?? [];
  const topic = name.toLowerCase();
  if (!(topic in TOPICS)) return label;
  const section = allSections().find((one) => one.topic === topic && anchorOf(one.heading) === anchor);
  const command = `\`tailmox help ${section ? placeOf(section) : topic}\``;
  return label.endsWith(`${name}.md`) ? command : `${label} (${command})`;
}
