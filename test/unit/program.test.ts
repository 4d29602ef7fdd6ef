import { describe, expect, test } from "bun:test";
import { chmod, copyFile, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { z } from "zod";
import { ensureExecutable } from "../../scripts/build.ts";
import { run } from "../../src/host/run.ts";

const main = join(import.meta.dir, "../../src/main.ts");
/** It starts with a fifth of the CPU time that the sources need. */
const executable = await ensureExecutable();
const tailmox = (...argv: string[]) => run([executable, ...argv], { timeoutMs: 20_000 });
const isProxmox = (await run(["pveversion"])).exitCode === 0;

describe("tailmox", () => {
  test("prints its version", async () => {
    const { stdout } = await run([process.execPath, main, "--version"], { timeoutMs: 20_000 });
    expect(stdout).toMatch(/^tailmox \d+\.\d+\.\d+(-dev)?\n$/);
  });

  test.each([[[]], [["up"]], [["undo"]], [["status"]]])(
    "%j: help with examples, on 80 columns",
    async (command) => {
      const { exitCode, stdout, stderr } = await tailmox(...command, "--help");
      expect({ exitCode, stderr }).toEqual({ exitCode: 0, stderr: "" });
      expect(stdout).toContain("Examples:\n");
      expect(stdout.split("\n").filter((line) => line.length > 80)).toEqual([]);
    },
  );

  test.each([
    [["up", "--frob"], "unknown option '--frob'"],
    [["replicate", "100"], "followed by the node"],
    [["replicate", "--auto", "pve2"], "--auto takes no VMID or node"],
    [["replicate", "--auto", "--remove"], "--remove cannot be combined with --auto"],
    [["replicate", "--now"], "--now needs either VMIDs or --all"],
    [["replicate", "--now", "100", "--remove"], "--remove cannot be combined with --now"],
    [["replicate", "100", "pve2", "--keep"], "--keep needs --remove"],
    [
      ["replicate", "100", "pve2", "--schedule", "8-17:00"],
      "--schedule: Proxmox does not accept this schedule",
    ],
    [["upp"], "Did you mean up?"],
    [["up", "--login-server", "headscale"], "--login-server: Invalid URL"],
    [["up", "--cluster-name", "much-too-long-a-name"], "--cluster-name: 1 to 15 letters"],
    [["up", "--auth-key-file"], "argument missing"],
    [["up", "--wait", "2d"], "--wait: must be between 0s and 1d"],
    [["up", "--wait", "5"], "--wait: expected a number with a unit"],
    [["tailnet", "key", "create", "--expiry", "91d"], "--expiry: must be between 1m and 90d"],
    [["help", "cooking"], 'no page of the manual mentions "cooking"'],
    [["admit", "--yes"], "--yes would authorize the first host that asks"],
    [["admit", "--yes", "--peer", "pve3"], "--yes would authorize any host that calls itself pve3"],
  ])("%j is wrong usage: exit 2", async (argv, words) => {
    const { exitCode, stderr } = await tailmox(...argv);
    expect(stderr).toContain(words);
    expect(exitCode).toBe(2);
  });

  test.each(["status --frob", "stauts", "network enabel", "remove", "qdevice", "up --wait"])(
    "wrong usage is reported in the envelope: --json %s",
    async (line) => {
      const { exitCode, stdout } = await tailmox("--json", ...line.split(" "));
      expect(JSON.parse(stdout)).toMatchObject({ ok: false, error: { code: "E_USAGE", exitCode: 2 } });
      expect(exitCode).toBe(2);
    },
  );

  test("a missing key file is reported before anything else", async () => {
    const { exitCode, stderr } = await tailmox("up", "--auth-key-file", "/nowhere/key");
    expect(stderr).toContain("/nowhere/key could not be read");
    expect(exitCode).toBe(2);
  });

  test.skipIf(process.getuid?.() !== 0)("refuses anybody but root", async () => {
    const nobody = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "--"] as const;
    // The checkout may stand where nobody else may read, such as below /root.
    const folder = await mkdtemp("/tmp/tailmox-nobody-");
    try {
      await chmod(folder, 0o755);
      await copyFile(executable, join(folder, "tailmox"));
      const { exitCode, stderr } = await run([...nobody, join(folder, "tailmox"), "up"], { cwd: "/" });
      expect(stderr).toContain("E_NOT_ROOT");
      expect(exitCode).toBe(4);
    } finally {
      await rm(folder, { recursive: true });
    }
  });

  test.skipIf(process.getuid?.() !== 0 || isProxmox).each(["up --dry-run", "status"])(
    "refuses a machine that is no Proxmox host, in JSON with nothing else on stdout: %s",
    async (command) => {
      const { exitCode, stdout, stderr } = await tailmox(...command.split(" "), "--json");
      const answer = z
        .object({ schemaVersion: z.literal(1), ok: z.literal(false), error: z.object({ code: z.string() }) })
        .parse(JSON.parse(stdout));
      expect(answer.error.code).toBe("E_NOT_PVE");
      expect({ exitCode, stderr }).toEqual({ exitCode: 4, stderr: "" });
    },
  );
});

test.skipIf(process.getuid?.() !== 0)("no program that tailmox starts inherits a secret", async () => {
  const folder = await mkdtemp("/tmp/tailmox-inherits-");
  const program = join(folder, "pveversion");
  await writeFile(program, `#!/bin/sh\nenv >${folder}/inherited\n`);
  await chmod(program, 0o755);
  const names = ["AUTH_KEY", "API_TOKEN", "OAUTH_CLIENT_ID", "OAUTH_CLIENT_SECRET"];
  const secrets = Object.fromEntries(names.map((name) => [`TAILMOX_${name}`, "s3cret"]));
  await run([process.execPath, main, "status"], {
    env: { ...secrets, PATH: `${folder}:${process.env.PATH}` },
  });
  const inherited = await readFile(join(folder, "inherited"), "utf8");
  expect(inherited).toContain(`PATH=${folder}`);
  expect(inherited).not.toContain("s3cret");
  await rm(folder, { recursive: true });
});
