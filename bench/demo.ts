import { join } from "node:path";
import { cacheDir, projectDir } from "../lab/paths.ts";
import { runOk } from "../scripts/run-ok.ts";
import { run } from "../src/host/run.ts";

/**
 * Whole runs of the demo as a user starts it. Cold means a clean clone with an empty .cache/, made in a temporary
 * folder (Debian packages of the machine are not removed for it).
 */
export async function benchDemo(): Promise<void> {
  const clone = join(cacheDir, "bench-clone");
  const remove = () => runOk(["rm", "-rf", clone], { timeoutMs: 120_000 });
  await remove();
  await runOk(["git", "clone", "--quiet", projectDir, clone], { timeoutMs: 120_000 });
  console.log(`demo cold  ${await timeDemo(clone)}`);
  console.log(`demo warm  ${await timeDemo(clone)}`);
  await remove();
}

/** From `npm run demo` to its end, with the times that it names itself. Throws when it fails: a failed demo has no time. */
async function timeDemo(checkout: string): Promise<string> {
  const result = await run(["npm", "run", "demo"], { cwd: checkout, timeoutMs: 30 * 60_000 });
  if (result.exitCode !== 0)
    throw new Error(`the demo failed:\n${result.stdout.slice(-2000)}${result.stderr.slice(-2000)}`);
  const parts =
    result.stdout.match(/building images and programs +[\d.]+ s|cluster is ready after \d+ s/g) ?? [];
  return `${(result.durationMs / 1000).toFixed(0)} s (${parts.join(", ").replace(/ +/g, " ")})`;
}
