import { expect, test } from "bun:test";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { ensureExecutable } from "../../../../scripts/build.ts";
import { run } from "../../../../src/host/run.ts";
import { fakeSsh } from "../../../install/fake-ssh.ts";

test("the plan warns if a newer tailmox would be replaced, but not for an older one", async () => {
  const folder = await mkdtemp("/tmp/tailmox-older-");
  try {
    await fakeSsh(folder);
    const plan = async (version: string) => {
      const there = join(folder, "host/usr/bin");
      await mkdir(there, { recursive: true });
      await writeFile(join(there, "tailmox"), `#!/bin/sh\necho tailmox ${version}\n`, { mode: 0o755 });
      const argv = [await ensureExecutable(), "up", "--dry-run", `root@${process.arch}`] as const;
      return (await run(argv, { env: { PATH: `${folder}:${process.env.PATH}` } })).stdout;
    };
    const newer = `${process.arch} has a newer version of tailmox (99.0.0), which would be replaced.`;
    expect(await plan("99.0.0")).toContain(newer);
    expect(await plan("0.1.0")).not.toContain("newer");
  } finally {
    await rm(folder, { recursive: true });
  }
}, 300_000);
