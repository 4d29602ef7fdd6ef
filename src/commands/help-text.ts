import { wrap } from "../format.ts";
import { TOPICS } from "./help-pages.ts";
import { placeOf } from "./help-places.ts";
import { allSections, anchorOf } from "./help-sections.ts";

/** Renders Markdown as plain text of 80 columns, from which commands can be copied. */
export function readable(markdown: string): string {
  return Bun.markdown
    .render(markdown, AS_TEXT)
    .split("\n")
    .flatMap((line) => {
      if (line.includes(VERBATIM)) return [line.replace(VERBATIM, "    ").trimEnd()];
      const [lead = ""] = /^ *(?:\* |\d+\. )?/.exec(line) ?? [];
      return wrap(line.slice(lead.length), lead, " ".repeat(lead.length));
    })
    .join("\n")
    .replace(/\n{3,}/g, "\n\n")
    .trim();
}

/** Marks a line of a code block, which must not be wrapped. Markdown itself cannot contain this character. */
const VERBATIM = "\0";

/** The lines are wrapped afterwards, because their indentation is only known when all lists around them are rendered. */
const AS_TEXT: Bun.markdown.RenderCallbacks = {
  heading: (text, { level }) => `${text}\n${(["=", "-"][level - 1] ?? "").repeat(text.length)}\n\n`,
  paragraph: (text) => `${text}\n\n`,
  code: (text) => `\n\n${text.replace(/^/gm, VERBATIM)}\n`,
  list: (items) => `\n${items}\n`,
  listItem: (text, { ordered, start = 1, index }) =>
    ordered ? listItem(text, `${start + index}. `.padStart(6)) : listItem(text),
  th: (text) => `${text}\t`,
  td: (text) => `${text}\t`,
  tr: (cells) => `${cells.slice(0, -1)}\n`,
  table: listOfTable,
  link: (label, { href }) => formatLink(label, href),
  image: () => "",
  html: () => "",
};

function listItem(text: string, marker = "  * "): string {
  return `${marker}${text.trimEnd().replaceAll("\n", `\n${" ".repeat(marker.length)}`)}\n`;
}

/** Turns each row of a table into a list item, because the cells would be too narrow in 80 columns. */
function listOfTable(table: string): string {
  const [head = [], ...rows] = table
    .slice(0, -1)
    .split("\n")
    .map((row) => row.split("\t"));
  const items = rows.map(([first = "", ...cells]) => {
    const below = cells.map((cell, index) => {
      const name = cells.length > 1 ? head[index + 1] : "";
      return cell === "" ? "" : listItem(name ? `${name}: ${cell}` : cell);
    });
    return listItem(`${first === "" ? "also" : first}\n${below.join("")}`);
  });
  return `${items.join("")}\n`;
}

/** A link to a built-in page or section names the command that shows it. Any other page is reduced to the link's text. */
function formatLink(label: string, target: string): string {
  if (/^https?:/.test(target)) return label === target ? target : `${label} (${target})`;
  const [, name = "", anchor] = /([\w-]+)\.md(?:#(.+))?$/.exec(target) ?? [];
  const topic = name.toLowerCase();
  if (!(topic in TOPICS)) return label;
  const section = allSections().find((one) => one.topic === topic && anchorOf(one.heading) === anchor);
  const command = `tailmox help ${section ? placeOf(section) : topic}`;
  return label.endsWith(`${name}.md`) ? command : `${label} (${command})`;
}
