import { readFileSync } from "node:fs";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { Glob } from "bun";
import type { Command } from "commander";
import {
  type CommandGroup,
  changeFlags,
  type Flag,
  flagName,
  formatDefault,
  helpText,
  type Command as OwnCommand,
  pathOf,
  readOnlyFlags,
} from "../src/cli/command.ts";
import { groupOptions, MAIN } from "../src/cli/option-groups.ts";
import { TOPICS } from "../src/commands/help-pages.ts";
import { sectionAt } from "../src/commands/help-places.ts";
import { allSections, anchorOf, type Section } from "../src/commands/help-sections.ts";
import { EXIT_STATUS, EXPLAINED_ERRORS } from "../src/error-codes.ts";
import { COMMANDS, makeProgram } from "../src/program.ts";
import { SWITCHES } from "../src/settings/switches.ts";
import { SETTINGS } from "../src/state/settings/keys.ts";
import { mechanismsPage } from "./activities.ts";
import { hostChanges } from "./host-changes.ts";
import { describeChoice } from "./setup-choices.ts";
import { requirementsPage } from "./tested.ts";

/** The pages that `npm run docs` writes. */
export const WRITTEN: Readonly<Record<string, () => string>> = {
  "docs/reference/commands.md": commandReference,
  "docs/reference/errors.md": errorReference,
  "docs/dev/mechanisms.md": mechanismsPage,
  "docs/reference/host-changes.md": hostChanges,
  "docs/reference/settings.md": settingsPage,
  "docs/reference/requirements.md": requirementsPage,
};

const SETTINGS_HEAD = "| Key | Default | `setup` chooses | Meaning |\n|---|---|---|---|\n";

/** docs/reference/settings.md, with its table written again from the declarations. */
function settingsPage(): string {
  const rows = [...SETTINGS, ...SWITCHES].map(({ key, byDefault, meaning }) =>
    `| \`${key}\` | ${byDefault} | ${describeChoice(key)} | ${meaning} |\n`.replaceAll("*", "\\*"),
  );
  const page = readFileSync(join(import.meta.dir, "../docs/reference/settings.md"), "utf8");
  return page.replace(/^\| Key \| Default \|.*\n(?:\|.*\n)+/m, () => SETTINGS_HEAD + rows.join(""));
}

/** The reference of all commands, generated from their help. */
function commandReference(): string {
  const program = makeProgram(() => undefined);
  const sections = allCommands(program).map((command) => {
    const common = hideCommonOptions(command);
    const also =
      common.length === 0 ? "" : `\nCommon options: ${common.map((flag) => `\`${flag}\``).join(", ")}.\n`;
    return `## ${`tailmox ${pathOf(command)}`.trim()}\n\n${helpOf(command)}\n${also}`;
  });
  return `${HEAD}\n${sections.join("\n")}`;
}

const HEAD = `# Commands

This page contains the \`--help\` text of every command. \`npm run docs\` generates it, so edit the help and not this file. See also [Scripting](scripting.md) and [Error codes](errors.md).

## Common options

Every command accepts \`--help\` and \`--version\`. Each section below ends with the other common options that its command accepts.

| Option | Meaning |
|---|---|
${[changeFlags.yes, changeFlags.dryRun, changeFlags.json, changeFlags.verbose].map(([words, help]) => `| \`${words}\` | ${help} |`).join("\n")}
| \`${changeFlags.logFile[0]}\` | ${changeFlags.logFile[1]}. The default is \`${changeFlags.logFile[2].parse(undefined)}\` for commands that make changes, and no log for the others |

\`--accept-risk\` takes one or more names, separated by spaces or commas. Each command explains the names that apply to it.
`;

/** Takes the common options out of a command's help, unless it describes them in its own way. Returns their names. */
function hideCommonOptions(command: Command): string[] {
  const common = [...Object.values<Flag>(readOnlyFlags), ...Object.values<Flag>(changeFlags)].map(
    ([words, help, takes]) => `${words} ${help}${formatDefault(takes)}`,
  );
  const hidden = command.options.filter(({ flags, description }) =>
    common.includes(`${flags} ${description}`),
  );
  for (const option of command.options)
    if (hidden.includes(option) || option.long === "--version") option.hideHelp();
  command.helpOption(false);
  return hidden.flatMap(({ long }) => long ?? []);
}

/** Lists each command before its subcommands. */
function allCommands(command: Command): Command[] {
  return [command, ...command.commands.flatMap(allCommands)];
}

/** A command's help as it is printed, including the text from addHelpText. */
function helpOf(command: Command): string {
  let text = "";
  command.configureOutput({ writeOut: (more) => (text += more) });
  command.outputHelp();
  return `    ${text.trim().replaceAll("\n", "\n    ").replaceAll(/^ +$/gm, "")}`;
}

/** Every error code, under the page that has its background. */
function errorReference(): string {
  const sections = allSections().flatMap((section) => {
    const lines = EXPLAINED_ERRORS.filter((error) => sectionAt(error.topic) === section).map(
      ({ code, exitCode, meaning }) => `- \`${code}\` (exit ${exitCode}): ${meaning}`,
    );
    const title = section.heading.replaceAll("`", "");
    return lines.length === 0
      ? []
      : [`## ${title}\nSee [${title}](${linkTo(section)}).\n\n${lines.toSorted().join("\n")}\n`];
  });
  return `# Error codes

An error message says what happened, the likely cause and the fix, and ends with its code. To look up one code, run \`tailmox help\` with it, for example \`tailmox help E_UDP_FILTERED\`. [Scripting](scripting.md#exit-codes) explains the exit codes.

The codes are grouped by the page that has the background. \`npm run docs\` generates this file.

${sections.join("\n")}`;
}

/** A link from a page of docs/reference. */
function linkTo({ topic, heading, level }: Section): string {
  const [page] = new Glob(`*/${topic}.md`).scanSync(join(import.meta.dir, "../docs"));
  return `../${page}${level === 1 ? "" : `#${anchorOf(heading)}`}`;
}

/** Generates tailmox(1) in man(7) macros from the commands' help. */
export function manPage(version: string, date: Date): string {
  const groups = Object.entries(COMMANDS).map(([title, commands]) =>
    [`.SH ${title.toUpperCase()}`, ...commands.flatMap((one) => commandPart("", one))].join("\n"),
  );
  return `.TH TAILMOX 1 ${date.toISOString().slice(0, 10)} "tailmox ${version}"
.nh
.ad l
.SH NAME
tailmox \\- cluster Proxmox VE hosts at several sites over Tailscale
.SH SYNOPSIS
\\fBtailmox setup\\fR [\\fIOPTIONS\\fR]
.br
\\fBtailmox\\fR \\fICOMMAND\\fR [\\fIOPTIONS\\fR]
.br
\\fBtailmox help\\fR [\\fITOPIC\\fR]
.SH DESCRIPTION
${roff(`tailmox joins Proxmox VE hosts at several sites into one cluster by running
corosync over a tailnet. It also replicates guests between the sites, and fails
them over on your command. A command that makes changes first shows its plan and
asks for confirmation. With --dry-run it stops after the plan.

On the first host, on each further host, and then on any node, run:

  tailmox setup
  tailmox setup --join pve1
  tailmox status

The manual is built in, and works without a network: tailmox help`)}
${groups.join("\n")}
.SH COMMON OPTIONS
${flagParts([...Object.values(changeFlags), ["--help", "print the help of a command"]])}
.SH EXIT STATUS
${EXIT_STATUS.map((what, status) => `.TP 4\n${status}\n${roff(what)}`).join("\n")}
.PP
${roff("Each error ends with a code. To look one up, run: tailmox help CODE")}
.SH FILES
${FILES.map(([path, what]) => `.TP\n\\fI${roff(path)}\\fR\n${roff(what)}`).join("\n")}
.SH SEE ALSO
${roff(`tailmox help TOPIC shows one of these pages: ${Object.keys(TOPICS).join(", ")}.`)}
.PP
.BR pvecm (1),
.BR tailscale (1),
.BR corosync.conf (5)
`;
}

const FILES = [
  [
    "/var/log/tailmox.log",
    "the changes made by commands that were run on this host, each with a way to revert it. Background services log to the systemd journal instead: journalctl -u 'tailmox-*'",
  ],
  ["/var/lib/tailmox/backups", "configuration backups, which tailmox never deletes"],
] as const;

function commandPart(parent: string, command: OwnCommand | CommandGroup): string[] {
  const name = `${parent}${command.name}`;
  const isGroup = "commands" in command;
  const args = isGroup ? " COMMAND" : command.args === undefined ? "" : ` ${command.args}`;
  const common = Object.keys({ ...readOnlyFlags, ...changeFlags });
  const own = isGroup ? [] : Object.entries(command.flags).filter(([flag]) => !common.includes(flag));
  const shown = own.map(([, flag]) => flag).filter(([, help]) => help !== "");
  return [
    `.SS tailmox ${name}${roff(args)}`,
    roff(command.summary),
    ...[...groupOptions(name, shown, flagName)].map(
      ([heading, flags]) => `${heading === MAIN ? "" : `.PP\n${roff(heading)}:\n`}${flagParts(flags)}`,
    ),
    `.PP\n${roff(helpText(command))}`,
    ...(isGroup ? command.commands.flatMap((one) => commandPart(`${name} `, one)) : []),
  ];
}

function flagParts(flags: readonly Flag[]): string {
  return flags
    .map(([words, help, takes]) => {
      const [name = "", ...value] = words.split(" ");
      return `.TP\n\\fB${roff(name)}\\fR \\fI${roff(value.join(" "))}\\fR\n${roff(`${help}${formatDefault(takes)}`)}`;
    })
    .join("\n");
}

/** Paragraphs are filled. Indented lines and those under "Examples:" stay as they are. */
function roff(text: string): string {
  return text
    .split("\n\n")
    .map((part) => {
      const [first = "", ...rest] = part.split("\n");
      const isList = rest.some((line) => line.startsWith("  "));
      if (!/^ {2}/.test(part) && !isList) return escaped(part);
      const lead = first.startsWith("  ") ? [] : [escaped(first)];
      const lines = lead.length > 0 ? rest : [first, ...rest];
      return [
        ...lead,
        ".RS 2",
        ".nf",
        ...lines.map((line) => escaped(line.replace(/^ {2}/, ""))),
        ".fi",
        ".RE",
      ].join("\n");
    })
    .join("\n.PP\n");
}

/** Escapes the characters that troff would turn into typographic ones, so that they can be copied (groff_char(7)). */
function escaped(text: string): string {
  const signs: Readonly<Record<string, string>> = {
    "\\": "\\e",
    "-": "\\-",
    "'": "\\(aq",
    "`": "\\(ga",
    "~": "\\(ti",
    "^": "\\(ha",
  };
  return text.replace(/[\\\-'`~^]/g, (sign) => signs[sign] ?? sign).replace(/^\./gm, "\\&.");
}

if (import.meta.main) {
  for (const [page, text] of Object.entries(WRITTEN))
    await writeFile(join(import.meta.dir, "..", page), text());
}
