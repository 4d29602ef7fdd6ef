import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { Command } from "commander";
import {
  type CommandGroup,
  changeFlags,
  defaultWords,
  type Flags,
  helpText,
  lookFlags,
  type Command as OwnCommand,
} from "./src/cli/command.ts";
import { TOPICS } from "./src/commands/help.ts";
import { ERROR_CODES, type ErrorCode } from "./src/errors.ts";
import { COMMANDS, makeProgram } from "./src/program.ts";

/** The pages that `npm run docs` writes. */
export const WRITTEN: Readonly<Record<string, () => string>> = {
  "docs/commands.md": commandReference,
  "docs/errors.md": errorReference,
};

/** The reference of all commands, from the words of their own help. */
function commandReference(): string {
  const program = makeProgram(() => undefined);
  const sections = allCommands(program).map((command) => `## ${fullName(command)}\n\n${helpOf(command)}\n`);
  return `${HEAD}\n${sections.join("\n")}`;
}

const HEAD = `# Commands

Written by \`npm run docs\` from what \`--help\` prints; edit the help, not this file. Errors and exit codes: [errors.md](errors.md).
`;

/** Each command before those that it holds. */
function allCommands(command: Command): Command[] {
  return [command, ...command.commands.flatMap(allCommands)];
}

function fullName(command: Command): string {
  return command.parent ? `${fullName(command.parent)} ${command.name()}` : command.name();
}

/** As it is printed, with what addHelpText adds. */
function helpOf(command: Command): string {
  let text = "";
  command.configureOutput({ writeOut: (more) => (text += more) });
  command.outputHelp();
  return `    ${text.trim().replaceAll("\n", "\n    ").replaceAll(/^ +$/gm, "")}`;
}

/** What the exit statuses from 0 on mean. */
const EXIT_STATUS = [
  "done",
  "a fault of the environment, or doctor found something broken",
  "wrong usage",
  "not agreed to",
  "refused after looking: nothing was changed",
  "failed while changing",
] as const;

/** Only what an error's own words do not say. */
const MORE: Partial<Record<ErrorCode, string>> = {
  E_INTERNAL: "`tailmox support` packs what a report needs",
  E_API_LOGIN: "[how to make a new one](policy.md#credentials)",
  E_JOIN_TIMEOUT: "[if the host was not put back](trouble.md#a-join-that-hung)",
  E_STATE_FILE: "[what each file records](trouble.md#a-damaged-state-file)",
  E_UDP_UNPROVEN: "[how UDP is proven](lines.md#udp)",
  E_VOTE_HOST: "[which host can vote](vote.md#which-host)",
};

/** Every code of tailmox by its exit status; those of the lab are seen in the repository alone. */
function errorReference(): string {
  const codes = Object.entries(ERROR_CODES).filter(([code]) => !code.startsWith("E_LAB_"));
  const sections = EXIT_STATUS.flatMap((what, status) => {
    const here = codes.flatMap(([code, exit]) => (exit === status ? [`\`${code}\``] : []));
    return here.length === 0 ? [] : [`## Exit status ${status}: ${what}\n\n${here.join(", ")}\n`];
  });
  const more = Object.entries(MORE).map(([code, words]) => `- \`${code}\`: ${words}`);
  return `# Errors and exit statuses

Written by \`npm run docs\`. An error says what happened, its likely cause and the fix, and ends with its code. Of some there is more to say:

${more.join("\n")}

${sections.join("\n")}`;
}

/** tailmox(1), in the man(7) macros, from the same words; version and date are those of the sources. */
export function manPage(version: string, date: Date): string {
  const groups = Object.entries(COMMANDS).map(([title, commands]) =>
    [`.SH ${title.replace(":", "").toUpperCase()}`, ...commands.flatMap((one) => commandPart("", one))].join(
      "\n",
    ),
  );
  return `.TH TAILMOX 1 ${date.toISOString().slice(0, 10)} "tailmox ${version}"
.nh
.ad l
.SH NAME
tailmox \\- one Proxmox VE cluster of hosts in different places, over Tailscale
.SH SYNOPSIS
\\fBtailmox up\\fR [\\fIHOST\\fR...] [\\fIFLAGS\\fR]
.br
\\fBtailmox\\fR \\fICOMMAND\\fR [\\fIFLAGS\\fR]
.br
\\fBtailmox help\\fR [\\fITOPIC\\fR]
.SH DESCRIPTION
${roff(`Runs Proxmox's cluster engine, corosync, between hosts that do not stand in one
place, through a tailnet. Each command that changes something looks first, shows
what it will do, and asks; --dry-run ends there.

On the first host, on each further one, and afterwards:

  tailmox up --create
  tailmox up
  tailmox status

The whole manual is in the program, and needs no network: tailmox help`)}
${groups.join("\n")}
.SH FLAGS OF MOST COMMANDS
${flagParts({ ...lookFlags, ...changeFlags, help: ["--help", "print the help of a command"] })}
.SH EXIT STATUS
${EXIT_STATUS.map((what, status) => `.TP 4\n${status}\n${roff(what)}`).join("\n")}
.PP
${roff("Each error ends with its code: tailmox help errors.")}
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
  ["/var/log/tailmox.log", "each change that was made, with the command that takes it back"],
  ["/var/lib/tailmox/backups", "copies of what was changed; never removed by tailmox"],
] as const;

function commandPart(parent: string, command: OwnCommand | CommandGroup): string[] {
  const name = `${parent}${command.name}`;
  const isGroup = "commands" in command;
  const args = isGroup ? " COMMAND" : command.args === undefined ? "" : ` ${command.args}`;
  const common = Object.keys({ ...lookFlags, ...changeFlags });
  const own = isGroup ? [] : Object.entries(command.flags).filter(([flag]) => !common.includes(flag));
  return [
    `.SS tailmox ${name}${roff(args)}`,
    roff(command.summary),
    ...(own.length > 0 ? [flagParts(Object.fromEntries(own))] : []),
    `.PP\n${roff(helpText(command))}`,
    ...(isGroup ? command.commands.flatMap((one) => commandPart(`${name} `, one)) : []),
  ];
}

function flagParts(flags: Flags): string {
  return Object.values(flags)
    .filter(([, help]) => help !== "")
    .map(([words, help, takes]) => {
      const [name = "", ...value] = words.split(" ");
      return `.TP\n\\fB${roff(name)}\\fR \\fI${roff(value.join(" "))}\\fR\n${roff(`${help}${defaultWords(takes)}`)}`;
    })
    .join("\n");
}

/** Paragraphs flow; lines that are indented, or stand under "Examples:", stay as they are. */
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

/** As it is to be read and copied: troff would make typographer's signs of some (groff_char(7)). */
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
  for (const [page, text] of Object.entries(WRITTEN)) await writeFile(join(import.meta.dir, page), text());
}
