import { quote } from "../host/ssh.ts";
import { OLD_COMMANDS, OLD_FLAGS } from "./aliases.ts";
import type { Command, CommandGroup, Flag } from "./command.ts";

type Commands = readonly (Command | CommandGroup)[];

/**
 * A command line as the parser needs it: the command first, and every command and flag under its primary name. Without
 * a command it is `up`.
 */
export function normalize(commands: Commands, argv: readonly string[]): string[] {
  if (argv[0] === "--help" || argv[0] === "--version") return [...argv];
  const positions = operandPositions(commands, argv);
  const argAt = (position: number) => argv[position] ?? "";
  const names = [...commands.map(({ name }) => name), ...OLD_COMMANDS.keys()];
  // After a flag, a word may be a host for `up`. One that is nearly a command is left for the parser to refuse.
  const position =
    positions.find((one) => one === 0 || names.includes(argAt(one))) ??
    positions.slice(0, 1).find((one) => names.some((name) => isTypoOf(argAt(one), name)));
  if (position === undefined) return normalize(commands, ["up", ...argv]);
  const first = argAt(position);
  const rest = argv.toSpliced(position, 1);
  if (!names.includes(first)) return [first, ...rest];
  if (first === "spare" && rest.includes("--undo"))
    return ["back", ...rest.filter((arg) => arg !== "--undo")];
  return descend(commands, [], [...(OLD_COMMANDS.get(first)?.split(" ") ?? [first]), ...rest]);
}

/** Moves the name of each subcommand in front of the flags. */
function descend(commands: Commands, path: readonly string[], argv: readonly string[]): string[] {
  const [position = -1] = operandPositions(commands, argv);
  const command = commands.find(({ name }) => name === argv[position]);
  if (!command) return [...path, ...argv];
  const rest = argv.toSpliced(position, 1);
  const fullPath = [...path, command.name];
  if ("commands" in command) return descend(command.commands, fullPath, rest);
  return [...fullPath, ...normalizeFlags(command, OLD_FLAGS[fullPath.join(" ")] ?? {}, rest)];
}

/** The positions of the arguments that are neither a flag nor a flag's value. */
export function operandPositions(commands: Commands, argv: readonly string[]): number[] {
  const flags = flagsBelow(commands);
  const oldFlags: Readonly<Record<string, string>> = Object.assign({}, ...Object.values(OLD_FLAGS));
  return argv.flatMap((arg, position) => {
    const before = argv[position - 1] ?? "";
    const isValue = takesValue(flags, before) || takesValue(flags, oldFlags[before] ?? "");
    return arg.startsWith("-") || isValue ? [] : [position];
  });
}

function flagsBelow(commands: Commands): Flag[] {
  return commands.flatMap((one) => ("commands" in one ? flagsBelow(one.commands) : Object.values(one.flags)));
}

/** `--keep` takes a value in one command and none in another; then the word after it may be the command. */
function takesValue(flags: readonly Flag[], name: string): boolean {
  const declared = flags.filter(([syntax]) => syntax.split(" ")[0] === name);
  return declared.length > 0 && declared.every(([syntax]) => syntax.includes("<"));
}

function normalizeFlags(
  command: Command,
  oldFlags: Readonly<Record<string, string>>,
  argv: readonly string[],
): string[] {
  const [arg, ...rest] = argv;
  if (arg === undefined || arg === "--") return [...argv];
  const flags = Object.values(command.flags);
  const flag = arg.replace(/^--[^=]+/, (name) => oldFlags[name] ?? name);
  const next = (count: number) => normalizeFlags(command, oldFlags, rest.slice(count));
  if (!takesValue(flags, flag) || rest.length === 0) return [flag, ...next(0)];
  const risks = flags.find(([syntax]) => syntax.startsWith(`${flag} `))?.[3];
  // With `isArg` the command says itself what an argument is: `up` must not take a mistyped risk for a host.
  if (!risks || command.args === undefined || command.isArg) return [flag, ...rest.slice(0, 1), ...next(1)];
  // The list of risks ends at the first word that is not one: `--accept-risk node-is-off pve1`.
  const isRisk = (list: string) => list.split(",").every((one) => one === "" || risks.accepted.includes(one));
  const end = rest.findIndex((one, position) => position > 0 && !isRisk(one));
  const count = end < 0 ? rest.length : end;
  return [`${flag}=${rest.slice(0, count).join(",")}`, ...next(count)];
}

/** The command line as the user typed it, without the program's name, for advice that repeats it. */
export function typedCommand(): string {
  return process.argv.slice(2).map(quote).join(" ");
}

/** VMIDs may be separated by spaces or commas, so "100,101 104" names three. */
export function parseVmids(args: readonly string[]): string[] {
  return args.flatMap((arg) => arg.split(",").filter(Boolean));
}

/** One letter is missing, extra or wrong, or two neighbours are swapped. Short names are too close to host names. */
function isTypoOf(arg: string, name: string): boolean {
  if (name.length < 5 || !/^[a-z]+$/.test(arg)) return false;
  const at = [...arg, ""].findIndex((letter, position) => letter !== name[position]);
  const [typed, wanted] = [arg.slice(at), name.slice(at)];
  const swapped = `${typed.slice(1, 2)}${typed.slice(0, 1)}${typed.slice(2)}`;
  return [typed.slice(1), swapped].includes(wanted) || [typed, typed.slice(1)].includes(wanted.slice(1));
}
