import { defineCommand, readOnlyFlags } from "../cli/command.ts";
import { showPaged } from "../cli/pager.ts";
import { envelope } from "../cli/report-error.ts";
import { closest } from "../cli/spelling.ts";
import { EXIT_STATUS, EXPLAINED_ERRORS } from "../error-codes.ts";
import { UserError } from "../errors.ts";
import { wrap } from "../format.ts";
import { SWITCHES } from "../settings/switches.ts";
import { SETTINGS } from "../state/settings/keys.ts";
import type { Setting } from "../state/settings/settings.ts";
import { GROUPS, TOPICS, titleOf } from "./help-pages.ts";
import { isSameWord, placeOf, sectionNamed, topicOf } from "./help-places.ts";
import { type Match, search, withMatchingRows } from "./help-search.ts";
import { allSections, type Section } from "./help-sections.ts";
import { readable } from "./help-text.ts";

export const helpCommand = defineCommand({
  name: "help",
  summary: "Show or search the manual, or explain an error code.",
  args: "[WORD...]",
  flags: readOnlyFlags,
  help: `
The manual is built in, so it works without a network. Without arguments, this
lists its topics. WORD can be a topic, a setting, an error code or a command.
Any other words show the section that fits them best, and list further ones.
Put a topic in front of the words to choose a section of that page.

Examples:
  tailmox help
  tailmox help failover
  tailmox help bind mount
  tailmox help lvm-thin limits
  tailmox help transfer-limit
  tailmox help E_UDP_FILTERED`.trim(),
  async run({ json }, words) {
    const topic = words.length === 0 ? null : words.join(" ");
    const text = topic === null ? topicList() : lookUp(topic);
    if (json) console.log(envelope({ ok: true, result: { topic, text } }));
    else await showPaged(`${text}\n`);
    return 0;
  },
});

/** The text for `tailmox help WORDS`. Throws E_USAGE if the manual does not mention them. */
export function lookUp(words: string): string {
  const page = TOPICS[topicOf(words) ?? ""];
  if (page !== undefined) return readable(page);
  const error = explainError(words);
  if (error !== undefined) return error;
  const parts = [explainSetting(words) ?? explainTerm(words), ...showBest(words)].filter(Boolean);
  if (parts.length === 0) throw notMentioned(words);
  return parts.join("\n\n");
}

/** The best section with its source and the next best ones, or only a list if none is clearly meant. */
function showBest(words: string): string[] {
  const matches = matchesFor(words);
  const [best] = matches;
  if (!best) return [];
  if (best.kind === "scattered") {
    const pointers = matches.slice(0, 8).flatMap(({ section }) => pointerTo(section));
    return [["These sections have all of the words:", ...pointers].join("\n")];
  }
  const { topic, own } = best.section;
  const text = best.kind === "heading" ? best.section.text : own;
  const isPage = text === TOPICS[topic];
  const isNew = (one: Section) => one.topic !== topic || (one.level > 1 && !text.includes(one.text));
  const more = matches
    .filter(({ kind }) => kind === "heading" || kind === "phrase" || kind === best.kind)
    .map(({ section }) => section)
    .filter(isNew)
    .slice(0, 4);
  const footer = [
    "-".repeat(80),
    `${isPage ? "This page" : "The whole page"}: tailmox help ${topic}`,
    ...(more.length === 0 ? [] : ["See also:", ...more.flatMap(pointerTo)]),
  ];
  // The rest of the page is not shown, so a link within it needs a command too.
  const linked = isPage ? text : text.replaceAll("](#", `](${topic}.md#`).replace(/^#{3,}/, "##");
  return [readable(best.kind === "phrase" ? withMatchingRows(linked, words) : linked), footer.join("\n")];
}

/** The sections that the words may mean, best first. */
export function matchesFor(words: string): Match[] {
  const section = sectionNamed(words);
  const found = search(settingOf(words)?.key.replace(/\..*/, "") ?? words);
  return section ? [{ section, kind: "heading" }, ...found] : found;
}

function explainError(word: string): string | undefined {
  const error = EXPLAINED_ERRORS.find(({ code }) => code === word.toUpperCase());
  if (!error) return undefined;
  const { code, meaning, exitCode, topic } = error;
  return [
    ...wrap(`${code}: ${meaning}`, "", ""),
    `Exit code ${exitCode}: ${EXIT_STATUS[exitCode]}.`,
    `More: tailmox help ${topic}`,
  ].join("\n");
}

/** "site.pve3" and "site" are the setting "site.NODE". */
function settingOf(word: string): Setting | undefined {
  const shapeOf = (key: string) => key.toLowerCase().replace(/\..+/, ".");
  const all = [...SETTINGS, ...SWITCHES];
  return [shapeOf(word), `${shapeOf(word)}.`]
    .map((shape) => all.find(({ key }) => shapeOf(key) === shape))
    .find(Boolean);
}

function explainSetting(word: string): string | undefined {
  const setting = settingOf(word);
  if (!setting) return undefined;
  const { key, meaning, byDefault, isSecret } = setting;
  return [
    `The setting ${key} (default: ${byDefault})`,
    ...wrap(meaning, "  ", "  "),
    `  To change it: tailmox config set ${key} ${isSecret ? "FILE" : "VALUE"}`,
  ].join("\n");
}

/** The glossary's definition. */
function explainTerm(words: string): string | undefined {
  const rows = [...(TOPICS.glossary ?? "").matchAll(/^\| (\w[^|]*) \| (.+\.) \|$/gm)];
  const [, term, meaning] = rows.find(([, name = ""]) => isSameWord(name, words)) ?? [];
  return term && readable(`${term}: ${meaning}`);
}

/** The command that shows a section, and its heading. */
function pointerTo(section: Section): string[] {
  const command = `  tailmox help ${placeOf(section)}`;
  const indent = " ".repeat(44);
  if (command.length + 2 > indent.length) return [command, ...wrap(section.heading, indent, indent)];
  return wrap(section.heading, command.padEnd(indent.length), indent);
}

const TOPIC_WIDTH = Math.max(...Object.keys(TOPICS).map((topic) => topic.length));

function topicList(): string {
  const groups = Object.entries(GROUPS).flatMap(([group, pages]) => [
    "",
    `${group}:`,
    ...Object.entries(pages).map(([topic, page]) => `  ${topic.padEnd(TOPIC_WIDTH)}  ${titleOf(page)}`),
  ]);
  return ["To read a page: tailmox help TOPIC     To search: tailmox help WORD", ...groups].join("\n");
}

function notMentioned(words: string): UserError {
  const known = allSections().flatMap(({ heading }) => heading.toLowerCase().match(/\w{4,}/g) ?? []);
  const codes = EXPLAINED_ERRORS.map(({ code }) => code.toLowerCase());
  const [meant] = closest(words, [...Object.keys(TOPICS), ...known, ...codes]).map((one) =>
    codes.includes(one) ? one.toUpperCase() : one,
  );
  return new UserError("E_USAGE", `no page of the manual mentions "${words}"`, {
    likely: meant === undefined ? "the manual uses another term for it" : `a typo. Did you mean ${meant}?`,
    fix: "try fewer or other words, or list the pages with: tailmox help",
  });
}
