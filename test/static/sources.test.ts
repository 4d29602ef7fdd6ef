import { expect, test } from "bun:test";
import { join } from "node:path";
import { projectDir } from "../../lab/paths.ts";
import { run } from "../../src/host/run.ts";

const bin = (name: string) => join(projectDir, "node_modules/.bin", name);
/** The type checker and the linter need minutes while they share two cores with the unit tests. */
const CHECK_MS = 600_000;

// What runs in a browser has a project of its own: the rest must not take `document` for something that is there.
test.each([".", "src/monitor/page"])(
  "all sources of %s type-check",
  async (project) => {
    const { exitCode, stdout } = await run([bin("tsc"), "-p", project], {
      cwd: projectDir,
      timeoutMs: CHECK_MS,
    });
    expect(stdout).toBe("");
    expect(exitCode).toBe(0);
  },
  CHECK_MS + 20_000,
);

test(
  "all sources keep to the formatter and the linter",
  async () => {
    const result = await run([bin("biome"), "check", "--error-on-warnings", "."], {
      cwd: projectDir,
      timeoutMs: CHECK_MS,
    });
    expect(result.exitCode === 0 ? "" : result.stdout + result.stderr).toBe("");
  },
  CHECK_MS + 20_000,
);
