import { CommanderError, Command as Parser } from "commander";
import { type CommandLine, type Commands, findCommand } from "./cli/argv.ts";
import { addCommand, type CommandGroup, inherit } from "./cli/command.ts";
import { takeSecrets } from "./cli/flags.ts";
import { closeLists } from "./cli/lists.ts";
import { showPaged } from "./cli/pager.ts";
import { reportError } from "./cli/report-error.ts";
import { admitCommand } from "./commands/admit.ts";
import { attachCommand } from "./commands/attach.ts";
import { awayCommand, backCommand } from "./commands/away.ts";
import { bandwidthCommands } from "./commands/bandwidth.ts";
import { checkCommand } from "./commands/check.ts";
import { configCommands } from "./commands/config.ts";
import { deviceCommands } from "./commands/devices.ts";
import { doctorCommand } from "./commands/doctor.ts";
import { failbackCommand } from "./commands/failback.ts";
import { failoverCommand } from "./commands/failover.ts";
import { forecastCommand } from "./commands/forecast.ts";
import { guestCommands } from "./commands/guest.ts";
import { helpCommand } from "./commands/help.ts";
import { pageOf } from "./commands/help-places.ts";
import { keyCommands } from "./commands/key.ts";
import { latencyCommand } from "./commands/latency.ts";
import { leaveCommand } from "./commands/leave.ts";
import { migrateCommand } from "./commands/migrate.ts";
import { monitorCommands } from "./commands/monitor.ts";
import { networkCommands } from "./commands/network.ts";
import { policyCommands } from "./commands/policy.ts";
import { qdeviceCommands } from "./commands/qdevice.ts";
import { recoverCommand } from "./commands/recover.ts";
import { removeCommand } from "./commands/remove.ts";
import { replicateCommand } from "./commands/replicate.ts";
import { restoreCommand } from "./commands/restore.ts";
import { serviceCommands } from "./commands/service.ts";
import { setupCommand } from "./commands/setup.ts";
import { statusCommand } from "./commands/status.ts";
import { supportCommand } from "./commands/support.ts";
import { testbedCommands } from "./commands/testbed.ts";
import { tuneCommand } from "./commands/tune.ts";
import { undoCommand } from "./commands/undo.ts";
import { upCommand } from "./commands/up.ts";
import { upgradeCommand } from "./commands/upgrade.ts";
import { UserError } from "./errors.ts";
import { withoutSecretPart } from "./host/log.ts";
import { closeConnections } from "./host/ssh.ts";

const tailnetCommands: CommandGroup = {
  name: "tailnet",
  summary: "Manage the tailnet's policy, auth keys, devices and Services.",
  commands: [policyCommands, keyCommands, deviceCommands, serviceCommands],
  help: `These commands use the control server's API, so they work from any machine.
More: tailmox help tailnet

Examples:
  tailmox tailnet policy apply --credentials token
  tailmox tailnet key create --credentials token --out key
  tailmox tailnet devices --credentials token`,
};

/** All commands, as `tailmox --help` groups them. The first group is all that an owner of two hosts usually needs. */
export const COMMANDS: Readonly<Record<string, Commands>> = {
  "Main commands": [
    setupCommand,
    statusCommand,
    doctorCommand,
    replicateCommand,
    failoverCommand,
    failbackCommand,
    restoreCommand,
    upgradeCommand,
    configCommands,
    helpCommand,
  ],
  "Guests and alerts": [migrateCommand, networkCommands, monitorCommands, awayCommand, backCommand],
  Troubleshoot: [guestCommands, recoverCommand, attachCommand, supportCommand],
  "Set up a cluster step by step": [upCommand, tailnetCommands, checkCommand, admitCommand, qdeviceCommands],
  "Measure and tune the links": [latencyCommand, forecastCommand, tuneCommand, bandwidthCommands],
  "Remove nodes and uninstall": [leaveCommand, removeCommand, undoCommand],
  "Try it in test VMs": [testbedCommands],
};

/** Runs the command in `argv`, which starts after the program's name, and returns the exit status. It never throws. */
export async function runProgram(argv: readonly string[]): Promise<number> {
  takeSecrets();
  try {
    return await runCommand(argv);
  } catch (error) {
    // After "--", the word belongs to the command that `testbed run` starts.
    return reportError(error, argv.find((arg) => arg === "--json" || arg === "--") === "--json");
  } finally {
    await closeConnections();
  }
}

/** Parses a command line, runs its command, and returns the exit status. Throws E_USAGE. */
export async function runCommand(argv: readonly string[], groups = COMMANDS): Promise<number> {
  const line = whatIsMeant(argv, Object.values(groups).flat());
  let status = 0;
  let printed = "";
  const done = (code: number) => {
    status = code;
  };
  const program = makeProgram(done, groups, (text) => {
    printed += text;
  });
  try {
    await program.parseAsync([...line.path, ...(await closeLists(line))], { from: "user" });
  } catch (error) {
    if (!(error instanceof CommanderError)) throw error;
    // --help and --version end with an error that has the status 0.
    if (error.exitCode !== 0)
      throw usageError(error, line.path[0] === "up" && !argv.includes("up") ? [] : line.path);
    await showPaged(printed);
  }
  return status;
}

/** `tailmox help COMMAND` is `--help` unless a page has that name. */
export function whatIsMeant(argv: readonly string[], commands: Commands): CommandLine {
  const line = findCommand(commands, argv);
  if (line.path[0] !== "help") return line;
  const words = line.rest.filter((word, at) => !word.startsWith("-") && line.rest[at - 1] !== "--log-file");
  if (words.length === 0 || pageOf(words.join(" ")) !== undefined) return line;
  try {
    const { path, rest } = findCommand(commands, [...words.map((word) => word.toLowerCase()), "--help"]);
    return rest.every((word) => word.startsWith("-")) ? { path, rest: ["--help"] } : line;
  } catch {
    // The words name no command, so the manual is searched for them.
    return line;
  }
}

function usageError({ code, message: output }: CommanderError, path: readonly string[]): UserError {
  const name = ["tailmox", ...path].join(" ");
  const [first = "", suggestion] = output.replace(/^error: /, "").split(/\n\((Did you mean .*)\)$/);
  // The value of a mistyped option may be a secret, and so may a surplus argument.
  const what = first
    .replace(/^(unknown option '(?:--[^=]*(?==)|-p(?=[^']))).*/s, "$1'")
    .replace(/\S+/g, withoutSecretPart);
  return new UserError("E_USAGE", code === "commander.help" ? `${name} needs a subcommand` : what, {
    likely: suggestion ? `a typo. ${suggestion}` : `this is not how ${name} is used`,
    fix: `${name} --help`,
  });
}

/** Builds the parser for all commands. `done` receives the exit status of the one that runs, and `writeOut` the help. */
export function makeProgram(
  done: (status: number) => void,
  groups = COMMANDS,
  writeOut: (text: string) => void = () => undefined,
): Parser {
  const program = inherit(new Parser("tailmox"))
    .configureOutput({ writeOut })
    .description(
      "Cluster Proxmox VE hosts at several sites over Tailscale, replicate guests between them, and fail over when a site goes down.",
    )
    .showSuggestionAfterError()
    .addHelpText("after", PROGRAM_EXAMPLES);
  for (const [group, commands] of Object.entries(groups)) {
    for (const command of commands) addCommand(program, command, done).helpGroup(group);
  }
  return program;
}

const PROGRAM_EXAMPLES = `
Examples:
  tailmox setup               on the first host; it says how to go on
  tailmox setup --join pve1   on each further host
  tailmox status

First steps: tailmox help quick-start     In an outage: tailmox help failover
The manual:  tailmox help                 One command:  tailmox COMMAND --help`;
