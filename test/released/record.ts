/** Records what a release stores and prints: node run.mjs test/released/record.ts COMMIT. See docs/dev/releasing.md. */

import { existsSync, rmSync } from "node:fs";
import { join } from "node:path";
import { projectDir } from "../../lab/paths.ts";
import { run } from "../../src/host/run.ts";
import { STATE_FILES } from "../../src/state/registry/registry.ts";
import { SHORT_VARIABLE } from "../slice.ts";
import { documentedLines } from "./documented.ts";
import { offeredCommands, offeredNames } from "./offered.ts";
import { play, readMoment } from "./play.ts";
import { RELEASED, type Recording, samplePath, storyPath } from "./recordings.ts";
import { STORIES } from "./stories.ts";

/** These tests make tailmox write the state files that no story needs, or write them with more fields. */
const WRITERS = [
  "setup/two-hosts",
  "setup/guest-network",
  "settings/config",
  "backups/jobs",
  "failover/alone",
  "failover/routers",
  "failover/running",
  "failover/split-guards",
  "restore/saved-space",
  "restore/scheduled/points",
  "restore/scheduled/waiting",
  "failover/scheduled-tests/simulated",
  "health/backups-simulated",
  "health/changed-hosts/lans",
  "health/figures/left-out",
  "links/tune/tune",
  "membership/lan/move",
  "membership/lan/start",
  "membership/primary-site",
  "membership/recover/conflicts",
  "membership/rename/rename",
  "membership/up/simulated-guests",
  "parts/runner",
  "cluster/replicas/snippets",
  "cluster/sites/detect",
  "upgrade/kernel",
];

const [commit = ""] = process.argv.slice(2);
const inProject = { cwd: projectDir, timeoutMs: 3_600_000 };
const isUnchanged = (await run(["git", "diff", "--quiet", commit, "--", "src"], inProject)).exitCode === 0;
if (!/^[\da-f]{7,}$/.test(commit) || !isUnchanged)
  throw new Error("give the hash of the commit whose src/ is checked out");

const save = (path: string, value: unknown) => Bun.write(path, `${JSON.stringify(value, null, 1)}\n`);
rmSync(join(RELEASED, commit), { recursive: true, force: true });
process.env.TAILMOX_RECORD = commit;
await import("./collect-files.ts");

const commands = join(projectDir, `test/unit/cli/released-${commit}.json`);
await save(commands, await offeredCommands());
await run([join(projectDir, "node_modules/.bin/biome"), "format", "--write", commands], inProject);
await save(join(RELEASED, commit, "names.json"), offeredNames());
await save(join(RELEASED, commit, "documented.json"), await documentedLines());

for (const [name, story] of Object.entries(STORIES)) {
  console.log(`story ${name}`);
  const notes = await play(story);
  const readings: Recording["readings"] = {};
  for (const [scene, moment] of Object.entries(notes.moments))
    readings[scene] = await readMoment(story, moment);
  await save(storyPath(commit, name), { ...notes, readings } satisfies Recording);
}

for (const name of WRITERS) {
  console.log(`test ${name}`);
  const flags = ["--timeout", "600000", "--preload", "./test/released/collect-files.ts"];
  const { exitCode, stderr } = await run(
    [process.execPath, "test", ...flags, `./test/unit/${name}.test.ts`],
    {
      ...inProject,
      env: { TAILMOX_RECORD: commit, [SHORT_VARIABLE]: "1" },
    },
  );
  if (exitCode !== 0) throw new Error(`${name} has failed:\n${stderr}`);
}

const missing = STATE_FILES.filter((file) => !existsSync(samplePath(commit, file))).map(({ path }) => path);
if (missing.length > 0) throw new Error(`add a test to WRITERS that writes ${missing.join(", ")}`);
