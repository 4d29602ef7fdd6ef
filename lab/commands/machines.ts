import type { Command } from "commander";
import { PROGRAM } from "../../src/host/programs.ts";
import { bootHost } from "../machines/boot.ts";
import { hostShell, putTailmox } from "../machines/exec.ts";
import { crashHost, shutdownHost } from "../machines/power.ts";
import { restoreLab, snapshotLab } from "../machines/snapshot.ts";
import { progressOnStderr } from "../progress.ts";
import { hostOf, labOf } from "./lab-option.ts";

/** `boot`, `shutdown`, `crash`, `shell`, `exec`, `snapshot`, `restore`: what one does to machines. */
export function addMachineCommands(program: Command): void {
  const { step } = progressOnStderr();

  program
    .command("boot <host>")
    .description("power a host on")
    .action(async (name: string, _flags: unknown, command: Command) => {
      const plan = await labOf(command);
      await step(`booting ${name}`, "usually 3 s", () => bootHost(plan, hostOf(plan, name)));
    });

  program
    .command("shutdown <host>")
    .description("shut a host down cleanly")
    .action(async (name: string, _flags: unknown, command: Command) => {
      const plan = await labOf(command);
      await step(`shutting down ${name}`, "usually 3 s", () => shutdownHost(plan, hostOf(plan, name)));
    });

  program
    .command("crash <host>")
    .description("simulate a power failure: kill a host and discard its unsynced writes")
    .action(async (name: string, _flags: unknown, command: Command) => {
      const plan = await labOf(command);
      await crashHost(plan, hostOf(plan, name));
    });

  program
    .command("shell <host>")
    .description("open a root shell on a host")
    .action(async (name: string, _flags: unknown, command: Command) => {
      const plan = await labOf(command);
      process.exitCode = await hostShell(plan, hostOf(plan, name), []);
    });

  program
    .command("exec <host> <command...>")
    .description("run a command on a host: exec pve1 -- pvecm status")
    .action(async (name: string, argv: string[], _flags: unknown, command: Command) => {
      const plan = await labOf(command);
      process.exitCode = await hostShell(plan, hostOf(plan, name), argv);
    });

  program
    .command("tailmox <host> [args...]")
    .description("build tailmox from the current sources and run it on a host: tailmox pve1 -- status")
    .action(async (name: string, argv: string[], _flags: unknown, command: Command) => {
      const plan = await labOf(command);
      const host = hostOf(plan, name);
      await putTailmox(plan, host);
      process.exitCode = await hostShell(plan, host, [PROGRAM, ...argv]);
    });

  program
    .command("snapshot <snapshot>")
    .description("save the state of all disks as a named snapshot")
    .action(async (snapshot: string, _flags: unknown, command: Command) => {
      const plan = await labOf(command);
      await step(`saving snapshot ${snapshot}`, "usually 2 s", () => snapshotLab(plan, snapshot));
    });

  program
    .command("restore <snapshot>")
    .description("roll all disks back to a snapshot and boot; later changes are lost")
    .action(async (snapshot: string, _flags: unknown, command: Command) => {
      const plan = await labOf(command);
      await step(`restoring snapshot ${snapshot}`, "usually 6 s", () => restoreLab(plan, snapshot));
    });
}
