import { Command } from "commander";
import { UserError } from "../src/errors.ts";
import { addFabricCommands } from "./commands/fabric.ts";
import { addLifeCommands } from "./commands/life.ts";
import { addMachineCommands } from "./commands/machines.ts";
import { addRecordCommand } from "./commands/record.ts";

const program = new Command("lab")
  .description(
    "Run a test lab on this machine: hosts in containers with real systemd, corosync, sshd and tailscaled, connected by an emulated internet.",
  )
  .option("--name <name>", "the lab to use, if several are running", "lab")
  .configureHelp({ showGlobalOptions: true })
  .addHelpText(
    "after",
    `
Examples:
  npm run lab -- up demo                     start three hosts at three sites
  npm run lab -- status                      show the hosts and links
  npm run lab -- shell pve1                  open a root shell on a host
  npm run lab -- link pve1 pve2 --rtt 120ms --jitter 5ms --loss 1%
  npm run lab -- cut pve1 pve2               disconnect them (undo: heal)
  npm run lab -- crash pve2                  cut the power (undo: boot pve2)
  npm run lab -- down                        stop and delete the lab`,
  );
addLifeCommands(program);
addMachineCommands(program);
addFabricCommands(program);
addRecordCommand(program);

try {
  await program.parseAsync(process.argv);
} catch (error) {
  if (!(error instanceof UserError)) throw error;
  console.error(`\n${error.message}  (${error.code})\n  Likely: ${error.likely}\n  Fix:   ${error.fix}`);
  process.exitCode = error.exitCode;
}
