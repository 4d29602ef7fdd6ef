import { readFile } from "node:fs/promises";
import { defineCommand, readOnlyFlags } from "../cli/command.ts";
import { assertRoot, envelope } from "../cli/report-error.ts";
import { APPLY_LOG, type ApplyRecord, isRunning, readApply } from "../cli/run-record.ts";
import { UserError } from "../errors.ts";
import { redact } from "../host/log.ts";

/** It exits with the status of the run that it shows, or with 0 if there was none. */
export const attachCommand = defineCommand({
  name: "attach",
  summary: "Follow the running tailmox command, or show the last one's output.",
  flags: readOnlyFlags,
  help: `Once a command has started to change this host, it keeps running even if its
terminal is closed. attach shows that command's output, follows it, and exits
with its exit status. Ctrl-C stops only attach. After a reboot, only
/var/log/tailmox.log remains.

Examples:
  tailmox attach
  tailmox attach --json`,
  async run({ json }) {
    assertRoot();
    const record = readApply();
    const say = (text: string) => json || process.stdout.write(`${text}\n`);
    if (!record) {
      say("No tailmox command has changed this host since it booted.\nNext: tailmox status");
      if (json) process.stdout.write(`${envelope({ ok: true, result: null })}\n`);
      return 0;
    }
    const { command } = record;
    const wasRunning = isRunning(record);
    if (wasRunning)
      say(`${command} has been running since ${time(record.startedAt)}. Ctrl-C here does not stop it.\n`);
    else say(`${command} started at ${time(record.startedAt)}. Its output:\n`);
    await follow(record, wasRunning, json);
    const { end } = readApply() ?? record;
    if (!end) throw killed(record);
    if (json)
      process.stdout.write(
        `${envelope({ ok: true, result: { ...record, end, said: await readOutput() } })}\n`,
      );
    say(`\n${command} ended at ${time(end.at)} with exit status ${end.status}.`);
    return end.status;
  },
});

/** tail(1) wakes up on each write, and exits together with the process that it is given. */
async function follow({ pid }: ApplyRecord, isLive: boolean, json: boolean): Promise<void> {
  const live = isLive ? ["--follow", `--pid=${pid}`] : [];
  const shown = Bun.spawn(["tail", "--bytes=+1", ...live, APPLY_LOG], {
    stdout: json ? "ignore" : "inherit",
  });
  process.on("SIGINT", () => process.exit(130));
  await shown.exited;
}

async function readOutput(): Promise<string[]> {
  return redact(await readFile(APPLY_LOG, "utf8").catch(() => "")).split("\n");
}

/** Formats an ISO 8601 time in this host's time zone. */
function time(iso: string): string {
  return new Date(iso).toTimeString().slice(0, 8);
}

function killed({ command, pid }: ApplyRecord): UserError {
  return new UserError("E_APPLY_KILLED", `${command} (process ${pid}) was killed before it finished`, {
    likely: "someone killed it, the host ran out of memory, or the automatic rollback of a join stopped it",
    fix: "run that command again to resume; tailmox up also reports whether a join was rolled back",
  });
}
