import { UserError } from "../errors.ts";
import { parseDuration } from "../host/duration.ts";
import { withoutSecretPart } from "../host/log.ts";
import { quote } from "../host/ssh.ts";
import { type Command, type CommandGroup, type Flag, flagName, isList, isListValue } from "./command.ts";
import { closest, isTypoOf } from "./spelling.ts";

export type Commands = readonly (Command | CommandGroup)[];

/** A command line, divided into the command and what it is given. */
export interface CommandLine {
  /** The names of the command and of its groups. */
  readonly path: readonly string[];
  /** It is undefined if the line names only a group, or nothing. */
  readonly command?: Command;
  /** The flags and the arguments. */
  readonly rest: readonly string[];
}

/** Finds the command wherever it stands among the flags. Without one it is `up`. Throws E_USAGE for an unknown one. */
export function findCommand(commands: Commands, argv: readonly string[]): CommandLine {
  if (argv[0] === "--help" || argv[0] === "--version") return { path: [], rest: argv };
  const names = commands.map(({ name }) => name);
  const positions = candidates(commands, names, argv);
  const isHost = hostTest(commands, names, argv, argv[positions[0] ?? -1] ?? "");
  const found = positions.find((one) => one === 0 || !isHost(argv[one] ?? ""));
  if (found === undefined) return descend(commands, [], ["up", ...argv]);
  // `--yes pve1 away` may list two hosts, so a command never follows a word that could be a host.
  const position = names.includes(argv[found] ?? "") ? (positions[0] ?? found) : found;
  const first = argv[position] ?? "";
  if (!names.includes(first)) {
    const fix = "tailmox --help lists the commands.\nTo set up a host over SSH: tailmox up HOST";
    throw unknownCommand([], first, closest(first, names), fix);
  }
  return descend(commands, [], [first, ...argv.toSpliced(position, 1)]);
}

/**
 * `up` may be left out after a flag, so a word there is a host or a command. Any plain word may be meant as a command,
 * unless a flag, or root@HOST as the first word, shows that the command is `up`.
 */
function hostTest(commands: Commands, names: readonly string[], argv: readonly string[], first: string) {
  const flagsOf = (isChosen: (name: string) => boolean) =>
    flagsBelow(commands.filter(({ name }) => isChosen(name))).map(flagName);
  // `setup` and `testbed try` pass some of their flags on to `up`.
  const others = flagsOf((name) => !["up", "setup", "testbed"].includes(name));
  const own = flagsOf((name) => name === "up").filter((flag) => !others.includes(flag));
  const isUp = first.startsWith("root@") || argv.some((arg) => own.includes(arg.replace(/=.*/s, "")));
  return (word: string) => !names.some((name) => isTypoOf(word, name)) && (isUp || /[\d@.:]/.test(word));
}

/** Moves the name of each subcommand in front of the flags. */
function descend(
  commands: Commands,
  path: readonly string[],
  argv: readonly string[],
  usual = "",
): CommandLine {
  const names = commands.map(({ name }) => name);
  const [position] = candidates(commands, names, argv);
  // A group's --help is its own, and not that of its usual command.
  const name = position === undefined ? (argv.includes("--help") ? "" : usual) : (argv[position] ?? "");
  const command = commands.find((one) => one.name === name);
  if (!command && position === undefined) return { path, rest: argv };
  if (!command) {
    const fix = `use one of these after tailmox ${path.join(" ")}: ${names.join(", ")}`;
    throw unknownCommand(path, name, closest(name, names), fix);
  }
  const rest = position === undefined ? argv : argv.toSpliced(position, 1);
  const fullPath = [...path, name];
  if ("commands" in command) return descend(command.commands, fullPath, rest, command.usual);
  const flags = Object.values(command.flags);
  const end = rest.includes("--") ? rest.indexOf("--") : rest.length;
  assertWholeDurations(flags, rest.slice(0, end));
  assertValuesGiven(flags, rest.slice(0, end + 1));
  return { path: fullPath, command, rest };
}

/** The positions of the words that may be one of these commands, because they are neither a flag nor a flag's value. */
function candidates(commands: Commands, names: readonly string[], argv: readonly string[]): number[] {
  const all = flagsBelow(commands);
  return argv.flatMap((word, position) => {
    if (word.startsWith("-")) return [];
    const at = argv.slice(0, position).findLastIndex((arg) => arg.startsWith("-"));
    const typed = argv[at] ?? "";
    const flags = all.filter((flag) => flagName(flag) === typed);
    const isFirst = at === position - 1;
    if (isFirst && flags.length > 0 && flags.every(takesValue)) return [];
    // `--keep` takes a value in one command and none in another. The parser refuses an unknown flag by its name.
    const mayBeValue = isFirst
      ? flags.some(takesValue) || (flags.length === 0 && /^--(?!help$)[^=]+$/.test(typed))
      : flags.some((flag) => isList(flag) && isListValue(flag, word));
    return mayBeValue && !names.some((name) => isTypoOf(word, name)) ? [] : [position];
  });
}

function flagsBelow(commands: Commands): Flag[] {
  return commands.flatMap((one) => ("commands" in one ? flagsBelow(one.commands) : Object.values(one.flags)));
}

function takesValue([syntax]: Flag): boolean {
  return syntax.includes("<");
}

/** Throws E_USAGE if a flag would take the next flag as its value, as `--log-file $EMPTY --dry-run` would. */
function assertValuesGiven(flags: readonly Flag[], argv: readonly string[]): void {
  const starved = argv.findIndex(
    (arg, position) =>
      flags.some((flag) => flagName(flag) === arg && takesValue(flag)) &&
      argv[position + 1]?.startsWith("--"),
  );
  if (starved < 0) return;
  const [flag, next] = [argv[starved], argv[starved + 1]?.replace(/=.*/s, "")];
  throw new UserError("E_USAGE", `${flag} needs a value, but is followed by ${next}`, {
    likely: "the value is missing, or a shell variable is empty",
    fix: `give the value after ${flag}. If it begins with two hyphens, write ${flag}=VALUE`,
  });
}

/** Throws E_USAGE for `--wait 5 min` and `--wait 1h 30m`, whose second word would be taken for a host or a guest. */
function assertWholeDurations(flags: readonly Flag[], argv: readonly string[]): void {
  for (const [position, arg] of argv.entries()) {
    const [value, next] = [argv[position + 1], argv[position + 2]];
    const isDuration = flags.some(([syntax]) => syntax === `${arg} <TIME>`);
    if (!isDuration || !next || parseDuration(`${value} ${next}`) === undefined) continue;
    throw new UserError("E_USAGE", `the duration after ${arg} is split into two words`, {
      likely: `the shell passes "${next}" as an argument of its own`,
      fix: `write ${arg} ${value}${next}, or ${arg}=${value} if "${next}" is a name`,
    });
  }
}

function unknownCommand(
  path: readonly string[],
  word: string,
  meant: readonly string[],
  fix: string,
): UserError {
  const names = meant.join(" or ");
  return new UserError("E_USAGE", `unknown command '${[...path, withoutSecretPart(word)].join(" ")}'`, {
    likely: meant.length > 0 ? `a typo. Did you mean ${names}?` : "a typo, or the command is missing",
    fix,
  });
}

/** A command line for a message, without the values that are secrets. */
export function formatCommand(argv: readonly string[]): string {
  const shown = argv.map((arg, position) =>
    argv[position - 1] === "--auth-key" ? "KEY" : arg.replace(/^--auth-key=.*/s, "--auth-key=KEY"),
  );
  return ["tailmox", ...shown.map(quote)].join(" ");
}

/** The command line as the user typed it, without the program's name, for advice that repeats it. */
export function typedCommand(): string {
  return process.argv.slice(2).map(quote).join(" ");
}
