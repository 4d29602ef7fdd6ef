import { expect, test } from "bun:test";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { go } from "../../lab/go-build.ts";
import { projectDir } from "../../lab/paths.ts";
import { ensureShellcheck } from "../../lab/setup/linters.ts";

const WORKFLOW = join(projectDir, ".github/workflows/release.yml");
const SCHEDULED = join(projectDir, ".github/workflows/sample.yml");

/** A module of its own pins the linter, so that its dependencies cannot change those of the lab's Tailscale. */
async function actionlint(path: string) {
  const flags = ["-oneline", "-pyflakes=", `-shellcheck=${await ensureShellcheck()}`];
  return go(["-C", join(import.meta.dir, "actionlint"), "tool", "actionlint", ...flags, path]);
}

test("the release workflow passes actionlint, which also checks its shell scripts", async () => {
  expect(await actionlint(WORKFLOW)).toMatchObject({ exitCode: 0, stdout: "" });

  const folder = await mkdtemp("/tmp/tailmox-workflow-");
  try {
    const text = await readFile(WORKFLOW, "utf8");
    const broken = text
      .replace("needs: release", "needs: nothing")
      .replace('rm -rf "$keys"', "$&'; rm $id; : '");
    await writeFile(join(folder, "broken.yml"), broken);
    const { stdout } = await actionlint(join(folder, "broken.yml"));
    expect(stdout).toContain("[job-needs]");
    expect(stdout).toContain("[shellcheck]");
  } finally {
    await rm(folder, { recursive: true });
  }
}, 600_000);

test("the scheduled workflow passes it too", async () => {
  expect(await actionlint(SCHEDULED)).toMatchObject({ exitCode: 0, stdout: "" });
}, 600_000);

test.each([WORKFLOW, SCHEDULED])("%s pins each action to a commit", async (path) => {
  const actions = (await readFile(path, "utf8")).match(/uses: \S+/g) ?? [];
  expect(actions.length).toBeGreaterThan(0);
  expect(actions.filter((action) => !/@[0-9a-f]{40}$/.test(action))).toEqual([]);
});
