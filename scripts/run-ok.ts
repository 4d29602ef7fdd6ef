import { UserError } from "../src/errors.ts";
import { lastLines } from "../src/format.ts";
import { type RunOptions, run } from "../src/host/run.ts";

/**
 * Like `run`, but returns the output, and throws E_COMMAND_FAILED or E_COMMAND_TIMEOUT unless the command exits with 0.
 */
export async function runOk(argv: readonly [string, ...string[]], options: RunOptions = {}): Promise<string> {
  const result = await run(argv, options);
  if (result.exitCode === 0) return result.stdout;
  const message = result.stderr.trim() || result.stdout.trim() || "it printed nothing";
  throw result.timedOut
    ? new UserError("E_COMMAND_TIMEOUT", `${argv[0]} timed out after ${result.durationMs.toFixed(0)} ms`, {
        likely: `the command is hanging, or this machine is overloaded: ${argv.join(" ")}`,
        fix: "run the command manually to see what it is waiting for",
      })
    : new UserError("E_COMMAND_FAILED", `${argv.join(" ")} failed (exit ${result.exitCode})`, {
        likely: lastLines(message, 4),
        fix: "check the command's output above, or run it manually",
      });
}
