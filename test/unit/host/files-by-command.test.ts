import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtemp, readdir, readFile, rm, stat } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { readBytes } from "../../../src/host/host.ts";
import { localTransport } from "../../../src/host/local.ts";
import { run } from "../../../src/host/run.ts";
import { filesByCommand } from "../../../src/host/ssh.ts";

let dir = "";
const files = filesByCommand("here", run, "sh -c");

beforeAll(async () => {
  dir = await mkdtemp(join(tmpdir(), "tailmox-files-"));
});
afterAll(() => rm(dir, { recursive: true }));

test("a file is written whole, with its mode, whatever its name and its text are", async () => {
  const path = join(dir, "a 'new' folder/$(name)");
  const text = "one line\n'$(uname)' \\ \u00e4\n";
  await files.write(path, text, 0o600);
  expect(await readFile(path, "utf8")).toBe(text);
  expect((await stat(path)).mode & 0o777).toBe(0o600);
  expect(await readdir(join(dir, "a 'new' folder"))).toEqual(["$(name)"]);
  expect(await files.text(path)).toBe(text);
});

test("binary content arrives unchanged", async () => {
  const bytes = Uint8Array.from({ length: 256 }, (_, byte) => byte);
  await files.write(join(dir, "key"), bytes, 0o400);
  expect(await readBytes({ ...files, name: "here", run }, join(dir, "key"))).toEqual(bytes);
});

test("a failed write is an error, and the old content stays", async () => {
  const path = join(dir, "old");
  await files.write(path, "old\n", 0o644);
  await expect(files.write(join(path, "below"), "new\n", 0o644)).rejects.toMatchObject({
    code: "E_COMMAND_FAILED",
  });
  expect(await files.text(path)).toBe("old\n");
});

test("a partly transferred file does not replace the old one", async () => {
  const path = join(dir, "hosts");
  await files.write(path, "127.0.0.1 localhost\n", 0o644);
  for (const arrived of [0, 5]) {
    // As when the host that sends it loses its power: sshd closes the input some time later.
    const cut = filesByCommand(
      "here",
      (argv, options) =>
        run(argv, { ...options, inputBytes: options?.inputBytes?.slice(0, arrived) ?? new Uint8Array() }),
      "sh -c",
    );
    await expect(cut.write(path, "127.0.0.1 localhost\n100.64.0.1 pve1\n", 0o644)).rejects.toThrow();
    expect(await files.text(path)).toBe("127.0.0.1 localhost\n");
  }
});

test("removing a file also removes the temporary files of a killed run", async () => {
  for (const host of [files, localTransport("here")]) {
    const path = join(dir, "units/tailmox.service");
    for (const name of [path, `${path}.tailmox-12`, `${path}.d`]) await host.write(name, "text\n", 0o644);
    await host.remove(path);
    await host.remove(path);
    expect(await host.list(join(dir, "units"))).toEqual(["tailmox.service.d"]);
    await host.remove(`${path}.d`);
  }
});

test("one process can write the same file several times at once", async () => {
  const texts = ["a", "b", "c", "d"].map((letter) => letter.repeat(100_000));
  for (const host of [files, localTransport("here")]) {
    const path = join(dir, "at-once/script");
    await Promise.all(texts.map((text) => host.write(path, text, 0o600)));
    expect(texts.includes((await host.text(path)) ?? "")).toBe(true);
    expect(await host.list(join(dir, "at-once"))).toEqual(["script"]);
  }
});

test("a file is synced before the rename and its directory afterwards, and a partial one is removed", async () => {
  const bin = join(dir, "bin");
  for (const program of ["head", "mv", "sync"]) {
    const real = `exec env PATH="${process.env.PATH}" ${program} "$@"`;
    const full = program === "head" ? `case "$2" in 9) exit 1;; esac; ` : "";
    await files.write(
      join(bin, program),
      `#!/bin/sh\necho "${program} $*" >>${dir}/log; ${full}${real}\n`,
      0o755,
    );
  }
  const logged = filesByCommand(
    "here",
    (argv, options) => run(argv, { ...options, env: { PATH: `${bin}:${process.env.PATH}` } }),
    "sh -c",
  );
  const path = join(dir, "etc/hosts");
  await logged.write(path, "text\n", 0o644);
  const log = await readFile(join(dir, "log"), "utf8");
  const unfinished = `${path}${/\.tailmox-[\d-]+/.exec(log)?.[0]}`;
  expect(log.trim().split("\n")).toEqual([
    "head -c 5",
    `sync ${unfinished}`,
    `mv -f -T ${unfinished} ${path}`,
    `sync ${join(dir, "etc")}`,
  ]);
  await expect(logged.write(join(dir, "full/hosts"), "too much\n", 0o644)).rejects.toThrow();
  expect(await readdir(join(dir, "full"))).toEqual([]);
});

test("only a missing file counts as absent, whatever the login shell prints", async () => {
  expect([await files.text(join(dir, "none")), await files.list(join(dir, "none"))]).toEqual([undefined, []]);
  const stderr =
    "bash: warning: setlocale: LC_ALL: cannot change locale (de_DE.UTF-8): No such file or directory\n" +
    "cat: /etc/pve/corosync.conf: Transport endpoint is not connected\n";
  const hangs = filesByCommand(
    "pve1",
    async (argv) => ({ argv, exitCode: 1, stdout: "", stderr, timedOut: false, durationMs: 1 }),
    "ssh pve1",
  );
  await expect(hangs.text("/etc/pve/corosync.conf")).rejects.toMatchObject({ code: "E_COMMAND_FAILED" });
  await expect(hangs.list("/etc/pve/nodes")).rejects.toMatchObject({ code: "E_COMMAND_FAILED" });
});
