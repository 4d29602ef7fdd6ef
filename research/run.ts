import { mkdir, writeFile } from "node:fs/promises";
import { cpus, release, totalmem } from "node:os";
import { join } from "node:path";
import { projectDir } from "../lab/paths.ts";
import { progressOnStderr } from "../lab/progress.ts";
import { ensureSetup } from "../lab/setup/setup.ts";
import { run } from "../src/host/run.ts";
import { drawFigure } from "./figures/draw.ts";
import type { Study } from "./study.ts";

const STUDIES: Readonly<Record<string, () => Promise<Study>>> = {
  bandwidth: async () => (await import("./bandwidth.ts")).default,
  "bandwidth-soak": async () => (await import("./bandwidth-soak.ts")).default,
  boot: async () => (await import("./boot.ts")).default,
  ring: async () => (await import("./ring/study.ts")).default,
  "stability-loss": async () => (await import("./stability/loss-study.ts")).default,
  "stability-outages": async () => (await import("./stability/outages-study.ts")).default,
  "stability-bursts": async () => (await import("./stability/bursts-study.ts")).default,
  "stability-endings": async () => (await import("./stability/endings-study.ts")).default,
  "token-hold": async () => (await import("./stability/token-hold.ts")).default,
  silence: async () => (await import("./silence.ts")).default,
  "join-guard": async () => (await import("./join-guard.ts")).default,
  tailscaled: async () => (await import("./tailscaled.ts")).default,
  testbed: async () => (await import("./testbed.ts")).default,
};

/** Studies that are run one after the other under one name. */
const GROUPS: Readonly<Record<string, readonly string[]>> = {
  stability: ["stability-loss", "stability-outages", "stability-bursts", "stability-endings"],
};

const [name = "", ...args] = process.argv.slice(2);
const wanted = GROUPS[name] ?? [name];
if (!wanted.every((each) => STUDIES[each])) {
  const names = [...Object.keys(STUDIES), ...Object.keys(GROUPS)].join(", ");
  console.error(`Usage: npm run research -- NAME\nNames: ${names}`);
  process.exit(2);
}
const progress = progressOnStderr();
await ensureSetup(progress, [{ release: "pve8" }, { release: "pve9" }]);
for (const each of wanted) await measureAndKeep(each);

/** Runs one study and writes what it measured to docs/dev/evidence; the exit status tells of one that does not hold. */
async function measureAndKeep(which: string): Promise<void> {
  const study = await STUDIES[which]?.();
  if (!study) return;
  console.error(`${which}: ${study.summary}`);
  const began = new Date();
  const measured = await study.measure(progress.note, args);
  const evidence = {
    name: which,
    summary: study.summary,
    date: began.toISOString(),
    ...(await circumstances()),
    measured,
  };
  const file = join(projectDir, "docs/dev/evidence", `${which}.json`);
  await mkdir(join(projectDir, "docs/dev/evidence"), { recursive: true });
  await writeFile(file, `${JSON.stringify(evidence, null, 2)}\n`);
  await drawFigure(which);
  const broken = measured.broken ?? [];
  for (const claim of broken) console.error(`!!  does not hold: ${claim}`);
  console.log(`${which} ${broken.length > 0 ? "fails" : "holds"}. Written: docs/dev/evidence/${which}.json`);
  if (broken.length > 0) process.exitCode = 1;
}

/** What the figures were measured on: without it they say nothing. */
async function circumstances() {
  const commit = await run(["git", "-C", projectDir, "rev-parse", "--short", "HEAD"]);
  return {
    commit: commit.stdout.trim(),
    machine: { cores: cpus().length, memoryGiB: Math.round(totalmem() / 2 ** 30), kernel: release() },
    bun: Bun.version,
  };
}
