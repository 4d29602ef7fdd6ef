import { type Command, type CommandGroup, flagName, readFlags } from "../../../src/cli/command.ts";
import { UserError } from "../../../src/errors.ts";
import { COMMANDS, runCommand } from "../../../src/program.ts";

type Entry = Command | CommandGroup;

function under(entries: readonly Entry[], parent = ""): (readonly [string, Entry])[] {
  return entries.flatMap((one) => [
    [`${parent}${one.name}`, one] as const,
    ...("commands" in one ? under(one.commands, `${parent}${one.name} `) : []),
  ]);
}

/** Every command and group, by its full name. */
export const TREE = under(Object.values(COMMANDS).flat());
export const LEAVES = TREE.flatMap(([name, one]) => ("flags" in one ? [[name, one] as const] : []));

interface Parsed {
  readonly name: string;
  /** By the primary name of each flag. */
  readonly flags: Readonly<Record<string, unknown>>;
  readonly args: readonly string[];
}

/** What a command would be run with. Nothing is run. */
export async function parse(line: string | readonly string[]): Promise<Parsed> {
  const argv = typeof line === "string" ? line.split(" ").filter(Boolean) : line;
  let parsed: Parsed | undefined;
  const noting = (command: Entry, parent: string): Entry => {
    const name = `${parent}${command.name}`;
    if ("commands" in command)
      return { ...command, commands: command.commands.map((one) => noting(one, `${name} `)) };
    const run: Command["run"] = (typed, args) => {
      const given = readFlags(command.flags, typed);
      const flags = Object.entries(command.flags).map(([key, flag]) => [flagName(flag), given[key]]);
      parsed = { name, flags: Object.fromEntries(flags), args };
      return 0;
    };
    return { ...command, run };
  };
  const all = Object.values(COMMANDS).flat();
  await runCommand(argv, { all: all.map((command) => noting(command, "")) });
  if (!parsed) throw new Error(`tailmox ${argv.join(" ")} ran no command`);
  return parsed;
}

/** The error for a command line that must be refused as wrong usage. */
export async function refusalOf(line: string | readonly string[]): Promise<UserError> {
  const outcome = await parse(line).catch((error: unknown) => error);
  if (outcome instanceof UserError && outcome.code === "E_USAGE") return outcome;
  throw new Error(`tailmox ${line} was not refused: ${Bun.inspect(outcome)}`);
}
