import { type Help, Option, type Command as Parser } from "commander";
import { z } from "zod";
import { UserError } from "../errors.ts";
import { wrap } from "../format.ts";
import { VERSION } from "../version.ts";
import { groupOptions } from "./option-groups.ts";

/**
 * A flag: its syntax, its help, and the schema of its value. Without a schema it is a switch, and with empty help it is
 * hidden.
 */
export type Flag = readonly [syntax: string, help: string, takes?: z.ZodType, risks?: readonly NamedRisk[]];
export type Flags = Readonly<Record<string, Flag>>;

/** Such as "--without". */
export function flagName([syntax]: Flag): string {
  return syntax.split(" ")[0] ?? syntax;
}

export function isList([syntax]: Flag): boolean {
  return syntax.endsWith("...>");
}

/** Whether a list accepts this word, which may hold several values. */
export function isListValue([, , takes]: Flag, word: string): boolean {
  return splitValues(word).every((value) => takes?.safeParse([value]).success);
}

export function splitValues(word: string): string[] {
  return word.split(",").filter((value) => value !== "");
}

/** A value of `--accept-risk`, with its explanation. */
interface NamedRisk {
  readonly name: string;
  readonly help: string;
}

/** The parsed values of a command's flags. */
export type Given<F extends Flags> = {
  readonly [Name in keyof F]: F[Name] extends readonly [
    string,
    string,
    infer Takes extends z.ZodType,
    ...unknown[],
  ]
    ? z.output<Takes>
    : boolean;
};

/** The flags of read-only commands, which write no log unless asked to. */
export const readOnlyFlags = {
  json: ["--json", "print only the result, as JSON, on stdout"],
  verbose: ["--verbose", "show each command and change as it happens"],
  logFile: ["--log-file <FILE>", "write a log to FILE (default: none)", z.string().optional()],
} as const satisfies Flags;

/** The flags of every command that changes something. */
export const changeFlags = {
  yes: ["--yes", "confirm the plan without asking"],
  dryRun: ["--dry-run", "show the plan and change nothing"],
  json: readOnlyFlags.json,
  verbose: readOnlyFlags.verbose,
  logFile: ["--log-file <FILE>", "write the log to FILE", z.string().default("/var/log/tailmox.log")],
} as const satisfies Flags;

interface Described {
  readonly name: string;
  /** The summary is one sentence. */
  readonly summary: string;
  /** The text below the flags: further explanation, then examples. */
  readonly help: string;
}

/** The rest of a command line: its arguments, and the names of its flags. */
export interface OtherWords {
  readonly args: readonly string[];
  readonly flags: readonly string[];
}

export interface Command extends Described {
  /** Such as "<ID>" or "[PEER...]". */
  readonly args?: string;
  /**
   * Whether words that could be arguments belong to the list in front of them, as in `--without old older`. By default
   * they do if the arguments are given elsewhere.
   */
  readonly areListValues?: (words: readonly string[], others: OtherWords) => Promise<boolean>;
  readonly flags: Flags;
  /** Takes the unparsed flags and returns the exit status. Throws E_USAGE. */
  readonly run: (
    typed: Readonly<Record<string, unknown>>,
    args: readonly string[],
  ) => number | Promise<number>;
}

export interface CommandGroup extends Described {
  readonly commands: readonly (Command | CommandGroup)[];
  /** The subcommand that runs if none is given. */
  readonly usual?: string;
}

/** Declares a command with its flags, its help and its action. */
export function defineCommand<const F extends Flags>(
  command: Omit<Command, "flags" | "run"> & {
    readonly flags: F;
    readonly run: (flags: Given<F>, args: readonly string[]) => number | Promise<number>;
  },
): Command {
  return { ...command, run: (typed, args) => command.run(readFlags(command.flags, typed), args) };
}

/** Validates and converts the typed flags. Throws E_USAGE. */
export function readFlags<F extends Flags>(flags: F, typed: Readonly<Record<string, unknown>>): Given<F> {
  const shape = Object.entries(flags).map(([name, [, , takes]]) => [
    name,
    takes ?? z.boolean().default(false),
  ]);
  const parsed = z.object(Object.fromEntries(shape)).safeParse(typed);
  // The cast is safe, because the schema was built from `flags`.
  if (parsed.success) return parsed.data as Given<F>;
  const [issue] = parsed.error.issues;
  const [syntax] = flags[String(issue?.path[0])] ?? ["a flag"];
  throw new UserError("E_USAGE", `${syntax.split(" ")[0]}: ${issue?.message ?? "invalid value"}`, {
    likely: "this option does not accept that value",
    fix: "run the command with --help to see the accepted values",
  });
}

/** Adds a command or a group of commands to a parser. `done` receives the exit status of the one that runs. */
export function addCommand(
  parent: Parser,
  command: Command | CommandGroup,
  done: (status: number) => void,
  isDefault = false,
): Parser {
  const parser = inherit(parent.command(command.name, { isDefault }))
    .description(command.summary)
    .addHelpText("after", `\n${helpText(command)}`);
  if ("commands" in command) {
    for (const one of command.commands) addCommand(parser, one, done, one.name === command.usual);
    return parser;
  }
  // The parser allows nothing after a list, so it reads "[VMID... NODE]" as one list.
  if (command.args !== undefined)
    parser.arguments(command.args.replace(/\.\.\. [\w|]+/, "...")).usage(`[options] ${command.args}`);
  const names = Object.entries(command.flags).map(([name, [syntax, help, takes]]) => {
    const option = new Option(syntax, `${help}${formatDefault(takes)}`).hideHelp(help === "");
    parser.addOption(option);
    return [name, option.attributeName()] as const;
  });
  return parser.action(async () => {
    const typed = parser.opts<Record<string, unknown>>();
    const given = names.map(([name, attribute]) => {
      const value = typed[attribute];
      return [name, Array.isArray(value) ? value.flatMap(splitValues) : value];
    });
    done(await command.run(Object.fromEntries(given), parser.args));
  });
}

/** The text below the flags: the risks that the command accepts, then its own help. */
export function helpText(command: Command | CommandGroup): string {
  const risks = "flags" in command ? Object.values(command.flags).flatMap((flag) => flag[3] ?? []) : [];
  if (risks.length === 0) return command.help;
  const width = Math.max(...risks.map(({ name }) => name.length));
  const lines = risks.flatMap(({ name, help }) =>
    wrap(help, `  ${name.padEnd(width)}  `, " ".repeat(width + 4)),
  );
  return ["Risks for --accept-risk:", ...lines, "", command.help].join("\n");
}

/** Applies the settings that all parsers share. Their errors are thrown, and reported like any other. */
export function inherit(parser: Parser): Parser {
  return parser
    .version(`tailmox ${VERSION}`, "--version", "print the version")
    .helpOption("--help", "print this help")
    .helpCommand(false)
    .exitOverride()
    .configureOutput({ outputError: () => undefined })
    .configureHelp({ helpWidth: 80, formatHelp });
}

/** Such as "tailnet policy", and "" for tailmox itself. */
export function pathOf(parser: Parser): string {
  return parser.parent ? `${pathOf(parser.parent)} ${parser.name()}`.trim() : "";
}

/** The part of the help above `helpText`. Unlike the parser's own, it puts the commands first and sorts the options. */
function formatHelp(parser: Parser, help: Help): string {
  type Item = readonly [term: string, description: string];
  const list = (heading: string, items: readonly Item[], all = items) => {
    const width = Math.max(...all.map(([term]) => term.length));
    return [`${heading}:`, ...items.map(([term, text]) => help.formatItem(term, width, text, help))].join(
      "\n",
    );
  };
  const itemOf = (one: Parser): Item => [one.name(), one.description()];
  const commands = Map.groupBy(parser.commands, (one) => one.helpGroup() || "Commands");
  const options = groupOptions(pathOf(parser), help.visibleOptions(parser), ({ long }) => long ?? "");
  const parts = [
    `Usage: ${help.commandUsage(parser)}`,
    help.boxWrap(parser.description(), 80),
    ...[...commands].map(([heading, some]) => list(heading, some.map(itemOf), parser.commands.map(itemOf))),
    ...[...options].map(([heading, some]) =>
      list(
        heading,
        some.map(({ flags, description }) => [flags, description]),
      ),
    ),
  ];
  return `${parts.join("\n\n")}\n`;
}

/** The note about a flag's default value for its help, or "". */
export function formatDefault(takes: z.ZodType | undefined): string {
  if (!(takes instanceof z.ZodDefault || takes instanceof z.ZodPrefault)) return "";
  const { defaultValue } = takes.def;
  return ["string", "number"].includes(typeof defaultValue) ? ` (default: ${defaultValue})` : "";
}
