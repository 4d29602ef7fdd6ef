import copies from "../../docs/copies.md" with { type: "text" };
import errors from "../../docs/errors.md" with { type: "text" };
import guide from "../../docs/guide.md" with { type: "text" };
import lines from "../../docs/lines.md" with { type: "text" };
import monitor from "../../docs/monitor.md" with { type: "text" };
import policy from "../../docs/policy.md" with { type: "text" };
import takeover from "../../docs/takeover.md" with { type: "text" };
import testbed from "../../docs/testbed.md" with { type: "text" };
import testbedTemplate from "../../docs/testbed-template.md" with { type: "text" };
import trouble from "../../docs/trouble.md" with { type: "text" };
import upgrade from "../../docs/upgrade.md" with { type: "text" };
import vote from "../../docs/vote.md" with { type: "text" };
import { defineCommand, lookFlags } from "../cli/command.ts";
import { envelope } from "../cli/report-error.ts";
import { UserError } from "../errors.ts";
import { alignColumns, wrap } from "../format.ts";

/** The pages that the executable carries, in the order in which they are listed. */
export const TOPICS: Readonly<Record<string, string>> = {
  guide,
  trouble,
  copies,
  takeover,
  upgrade,
  lines,
  monitor,
  vote,
  policy,
  testbed,
  "testbed-template": testbedTemplate,
  errors,
};

/** Names that pages had before: the page that has their subject now, from its heading on. */
export const MOVED: Readonly<Record<string, readonly [topic: string, heading?: string]>> = {
  login: ["guide", "Logging in to Tailscale"],
  forming: ["guide", "Who creates the cluster"],
  guests: ["guide", "Guests and settings"],
  admit: ["guide", "Letting a host in"],
  web: ["guide", "The web page"],
  attach: ["guide", "When the terminal closes"],
  status: ["guide", "Living with it"],
  undo: ["guide", "Taking it off again"],
  doctor: ["trouble"],
  recover: ["trouble", "No quorum"],
  guard: ["trouble", "A join that hung"],
  "undo-by-hand": ["trouble", "A join that hung"],
  check: ["lines", "What must get through"],
  latency: ["lines", "Measuring"],
  forecast: ["lines", "The forecast"],
  tune: ["lines", "Timers"],
  bandwidth: ["lines", "Full lines"],
};

export function pageOf(topic: string): string | undefined {
  const [now, heading] = MOVED[topic] ?? [topic];
  const page = TOPICS[now];
  return heading === undefined ? page : page?.slice(page.indexOf(`\n## ${heading}\n`) + 1);
}

export const helpCommand = defineCommand({
  name: "help",
  summary: "Show a page of the manual; without a TOPIC, the list of pages.",
  args: "[TOPIC]",
  flags: lookFlags,
  help: `
All pages are in this file: no network is needed. A command's name that is no
topic shows the flags of that command.

Examples:
  tailmox help
  tailmox help guide
  tailmox help errors`.trim(),
  async run({ json }, [topic]) {
    const page = topic === undefined ? topicList() : pageOf(topic);
    if (page === undefined) throw noTopic(topic ?? "");
    const text = topic === undefined ? page : readable(page);
    if (json) console.log(envelope({ ok: true, result: { topic: topic ?? null, text } }));
    else await show(text);
    return 0;
  },
});

function topicList(): string {
  const rows = Object.entries(TOPICS).map(([topic, page]) => [`  ${topic}`, readable(titleOf(page))]);
  return ["tailmox help TOPIC shows one of these pages:", "", ...alignColumns(rows)].join("\n");
}

function titleOf(page: string): string {
  return page.slice(0, page.indexOf("\n")).replace(/^# /, "");
}

/** By less(1) where somebody reads it on a terminal. */
async function show(text: string): Promise<void> {
  const less = process.stdout.isTTY ? Bun.which("less") : null;
  if (less === null) {
    process.stdout.write(`${text}\n`);
    return;
  }
  // Ctrl-C is for the pager, which would be left behind.
  process.on("SIGINT", () => undefined);
  // -F: what fits on the screen needs no pager; -X: it stays there afterwards.
  const pager = Bun.spawn([less, "-RFX"], { stdin: new Blob([`${text}\n`]), stdout: "inherit" });
  await pager.exited;
}

/** Markdown as plain text of 80 columns, from which commands can be copied. */
export function readable(markdown: string): string {
  const text = markdown
    .replace(/^!\[.*\n/gm, "")
    .replace(/^\|.*\|\n\|[-|: ]+\|\n(?:\|.*\|(?:\n|$))*/gm, listOfTable)
    .replace(/\[([^\]]+)\]\(([^)\s]+)\)/g, linkWords);
  let isCode = false;
  let isList = false;
  // Not broken there: it breaks a long command in the middle of a word.
  const lines = Bun.markdown.ansi(text, { colors: false, columns: 0 }).split("\n");
  const shown = lines.flatMap((line) => {
    // Around code, the first with its language; inside, each line has a bar before it.
    if (/^ *\+-(?: \S+)?$/.test(line)) {
      isCode = !isCode;
      return [""];
    }
    if (isCode) return [line.replace(/\| ?/, "    ").trimEnd()];
    const [lead = ""] = /^ *(?:\* |\d+\. )?/.exec(line) ?? [];
    // An address in the text is shown as a link to itself.
    const words = line.slice(lead.length).replace(/(https?:\S+) \(\1\)/g, "$1");
    const isFirst = lead.trim() !== "" && !isList;
    isList = lead !== "" || line === "";
    return [...(isFirst ? [""] : []), ...wrap(words, lead, " ".repeat(lead.length))];
  });
  return shown
    .join("\n")
    .replace(/\n{3,}/g, "\n\n")
    .trim();
}

/** Columns of 80 would break every word: each row becomes an entry of a list, its cells below. */
function listOfTable(table: string): string {
  const [head = [], , ...rows] = table.trimEnd().split("\n").map(cellsOf);
  const entries = rows.map(([first = "", ...cells]) => {
    const below = cells.flatMap((cell, place) => {
      const name = cells.length > 1 ? head[place + 1] : "";
      return cell === "" ? [] : [`    - ${name ? `${name}: ` : ""}${cell}`];
    });
    return [`- ${first === "" ? "also" : first}`, ...below].join("\n");
  });
  return `${entries.join("\n")}\n`;
}

/** A pipe inside a cell stands behind a backslash. */
function cellsOf(row: string): string[] {
  return row
    .replace(/^\||\|$/g, "")
    .split(/(?<!\\)\|/)
    .map((cell) => cell.trim().replaceAll("\\|", "|"));
}

/** A link to another page names the command that shows it; one to what is not in here is only its words. */
function linkWords(link: string, words: string, target: string): string {
  if (/^https?:/.test(target)) return link;
  const [, topic = ""] = /^([\w-]+)\.md/.exec(target) ?? [];
  if (!(topic in TOPICS)) return words;
  return words === `${topic}.md` ? `\`tailmox help ${topic}\`` : `${words} (\`tailmox help ${topic}\`)`;
}

function noTopic(topic: string): UserError {
  return new UserError("E_USAGE", `there is no page "${topic}"`, {
    likely: "a typo",
    fix: "for the list: tailmox help; for all commands: tailmox --help",
  });
}
