import type { Reader } from "./host.ts";
import { commandFailed, runOrThrow } from "./run.ts";
import { unix } from "./unix-text.ts";

/**
 * Whether the main process of a unit runs an executable that has since been replaced, as by a package update. It is false
 * for a unit that is not running. Throws E_COMMAND_FAILED if systemd does not answer.
 */
export async function runsReplacedProgram(host: Reader, unit: string): Promise<boolean> {
  const pid = await mainPid(host, unit);
  if (pid === undefined) return false;
  // This fails only if the process has just ended. The kernel adds the suffix (proc_pid_exe(5)).
  const { stdout } = await host.run(["readlink", `/proc/${pid}/exe`], BRIEFLY);
  return stdout.trimEnd().endsWith(" (deleted)");
}

/** The same for a shell and its script. dash keeps that open as descriptor 10, and bash as 255. */
export async function runsReplacedScript(host: Reader, unit: string, script: string): Promise<boolean> {
  const pid = await mainPid(host, unit);
  if (pid === undefined) return false;
  const { stdout } = await host.run(["readlink", `/proc/${pid}/fd/10`, `/proc/${pid}/fd/255`], BRIEFLY);
  return stdout.includes(`${script} (deleted)\n`);
}

/** Returns false only if the unit's main process is known to have no child whose command line matches. */
export async function mayHaveChild(host: Reader, unit: string, pattern: string): Promise<boolean> {
  const pid = await mainPid(host, unit);
  if (pid === undefined) return false;
  return (await host.run(["pgrep", "--parent", pid, "--full", pattern], BRIEFLY)).exitCode !== 1;
}

async function mainPid(host: Reader, unit: string): Promise<string | undefined> {
  const argv = ["systemctl", "show", "--property=MainPID", unit] as const;
  const { stdout } = await runOrThrow(host, argv, commandFailed(host), BRIEFLY);
  return unix(/^MainPID=([1-9]\d*)$/m).exec(stdout)?.[1];
}

const BRIEFLY = { timeoutMs: 10_000 };
