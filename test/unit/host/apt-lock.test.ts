import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdir, mkdtemp, readdir, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { openGate } from "../../../src/host/gate.ts";
import { type Argv, openHost } from "../../../src/host/host.ts";
import { noJournal } from "../../../src/host/log.ts";
import { packageSteps } from "../../../src/host/packages.ts";
import { LIST_UPDATES } from "../../../src/host/programs.ts";
import { run } from "../../../src/host/run.ts";
import { fakeHost } from "../fake-host.ts";

// The real apt updates lists in a temporary directory, while a second real apt holds their lock.

let dir: string;
let env: Record<string, string>;
let other: Bun.Subprocess<"pipe", "pipe">;

beforeEach(async () => {
  dir = await mkdtemp(join(tmpdir(), "tailmox-apt-lock-"));
  for (const path of ["var/lib/apt/lists/partial", "var/cache/apt", "etc/apt/apt.conf.d"])
    await mkdir(join(dir, path), { recursive: true });
  await Bun.write(join(dir, "apt.conf"), `Dir "${dir}/";\n`);
  await Bun.write(join(dir, "etc/apt/sources.list"), `deb [trusted=yes] file:${dir}/repo ./\n`);
  await Bun.write(join(dir, "repo/Packages"), "Package: tool\nVersion: 1\nArchitecture: all\n");
  await Bun.write(join(dir, "var/lib/dpkg/status"), "");
  env = { APT_CONFIG: join(dir, "apt.conf"), DPKG_ADMINDIR: join(dir, "var/lib/dpkg") };
  const hold = ["-o", "APT::Update::Pre-Invoke::=echo locked; cat", "-o", "Dir::Etc::sourcelist=/dev/null"];
  other = Bun.spawn(["apt-get", "-qq", ...hold, "update"], {
    env: { ...process.env, ...env },
    stdin: "pipe",
  });
  await other.stdout.getReader().read();
});

async function release(): Promise<void> {
  await other.stdin.end();
  await other.exited;
}

afterEach(async () => {
  await release();
  await rm(dir, { recursive: true });
});

test("a package is installed from current lists although another apt was updating them, and is flushed", async () => {
  const { transport, changes } = fakeHost({}, {});
  const exitCodes: (number | null)[] = [];
  const withRealUpdate = async (argv: Argv) => {
    if (!argv.includes("update")) return transport.run(argv);
    const result = await run(argv, { env });
    exitCodes.push(result.exitCode);
    await release();
    return result;
  };
  const host = openHost({ ...transport, run: withRealUpdate }, openGate(noJournal), noJournal);
  const [step] = await packageSteps(new Map([[host, ["tool"]]]), "E_NETWORK");
  await step?.do(host, () => undefined);
  expect(exitCodes).toEqual([100, 0]);
  expect((await readdir(join(dir, "var/lib/apt/lists"))).join()).toContain("Packages");
  expect(changes.at(-1)).toBe("run sync --file-system /etc /var/lib");
}, 300_000);

test("listing the updates does not need the lock", async () => {
  expect(await run(LIST_UPDATES, { env })).toMatchObject({ exitCode: 0 });
}, 300_000);
