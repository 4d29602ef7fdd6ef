import cluster from "../../docs/cluster.md" with { type: "text" };
import commands from "../../docs/commands.md" with { type: "text" };
import errors from "../../docs/errors.md" with { type: "text" };
import existingGuests from "../../docs/existing-guests.md" with { type: "text" };
import failback from "../../docs/failback.md" with { type: "text" };
import failover from "../../docs/failover.md" with { type: "text" };
import failures from "../../docs/failures.md" with { type: "text" };
import glossary from "../../docs/glossary.md" with { type: "text" };
import hostChanges from "../../docs/host-changes.md" with { type: "text" };
import howItWorks from "../../docs/how-it-works.md" with { type: "text" };
import install from "../../docs/install.md" with { type: "text" };
import latency from "../../docs/latency.md" with { type: "text" };
import migrate from "../../docs/migrate.md" with { type: "text" };
import monitoring from "../../docs/monitoring.md" with { type: "text" };
import ports from "../../docs/ports.md" with { type: "text" };
import qdevice from "../../docs/qdevice.md" with { type: "text" };
import quickStart from "../../docs/quick-start.md" with { type: "text" };
import recovery from "../../docs/recovery.md" with { type: "text" };
import remove from "../../docs/remove.md" with { type: "text" };
import replication from "../../docs/replication.md" with { type: "text" };
import requirements from "../../docs/requirements.md" with { type: "text" };
import scripting from "../../docs/scripting.md" with { type: "text" };
import tailnet from "../../docs/tailnet.md" with { type: "text" };
import testbed from "../../docs/testbed.md" with { type: "text" };
import testbedTemplate from "../../docs/testbed-template.md" with { type: "text" };
import troubleshooting from "../../docs/troubleshooting.md" with { type: "text" };
import upgrade from "../../docs/upgrade.md" with { type: "text" };
import web from "../../docs/web.md" with { type: "text" };
import security from "../../SECURITY.md" with { type: "text" };
import { defineCommand, lookFlags } from "../cli/command.ts";
import { envelope } from "../cli/report-error.ts";
import { UserError } from "../errors.ts";
import { wrap } from "../format.ts";

type Pages = Readonly<Record<string, string>>;

/** The pages that the executable carries, in the order in which they are listed. */
const GROUPS: Readonly<Record<string, Pages>> = {
  "Start here": { "how-it-works": howItWorks, requirements, install, "quick-start": quickStart },
  "Set up": { tailnet, cluster, "existing-guests": existingGuests, qdevice, web },
  "Replication and disaster recovery": { replication, failover, failback, failures },
  Operate: { monitoring, latency, migrate, upgrade, remove },
  Troubleshoot: { troubleshooting, recovery },
  Reference: { commands, ports, "host-changes": hostChanges, scripting, errors, security, glossary },
  "Test VMs": { testbed, "testbed-template": testbedTemplate },
};

export const TOPICS: Pages = Object.fromEntries(Object.values(GROUPS).flatMap(Object.entries));

/** Topics of earlier versions, and the page that covers each now. */
export const MOVED: Readonly<Record<string, string>> = {
  guide: "cluster",
  trouble: "troubleshooting",
  copies: "replication",
  takeover: "failover",
  lines: "latency",
  monitor: "monitoring",
  vote: "qdevice",
  policy: "tailnet",
  login: "tailnet",
  forming: "cluster",
  guests: "existing-guests",
  admit: "cluster",
  attach: "cluster",
  status: "monitoring",
  undo: "remove",
  doctor: "troubleshooting",
  recover: "recovery",
  guard: "recovery",
  check: "ports",
  forecast: "latency",
  tune: "latency",
  bandwidth: "latency",
  "undo-by-hand": "recovery",
};

export function pageOf(topic: string): string | undefined {
  return TOPICS[MOVED[topic] ?? topic];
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
  tailmox help failover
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
  const width = Math.max(...Object.keys(TOPICS).map((topic) => topic.length));
  const groups = Object.entries(GROUPS).flatMap(([group, pages]) => [
    "",
    `${group}:`,
    ...Object.entries(pages).map(([topic, page]) => `  ${topic.padEnd(width)}  ${titleOf(page)}`),
  ]);
  return ["tailmox help TOPIC shows one of these pages.", ...groups].join("\n");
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
    .replace(/^ *<!--.*-->\n/gm, "")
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
