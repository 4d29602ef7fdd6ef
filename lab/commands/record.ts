import type { Command } from "commander";
import { progressOnStderr } from "../progress.ts";
import { record } from "../record/record.ts";
import { labName } from "./lab-option.ts";

/** `record`: what the real Proxmox VE answers, for tests that have none. */
export function addRecordCommand(program: Command): void {
  program
    .command("record <rootfs>")
    .description("record the output of a real Proxmox VE root file system in test/recordings (about 6 min)")
    .action(async (rootfs: string, _flags: unknown, command: Command) => {
      console.log(`Wrote ${await record(labName(command), rootfs, progressOnStderr())}`);
    });
}
