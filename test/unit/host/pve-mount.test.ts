import { afterAll, describe, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, readdirSync, rmSync, statSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { localTransport } from "../../../src/host/local.ts";
import { leadsIntoPve, READ_S, watchFiles } from "../../../src/host/pve-mount.ts";
import { run, waitFor } from "../../../src/host/run.ts";

const root = mkdtempSync(`${tmpdir()}/tailmox-pve-mount-`);
for (const folder of ["etc/pve/priv", "etc/ssh", "root/.ssh"])
  mkdirSync(`${root}/${folder}`, { recursive: true });
writeFileSync(`${root}/etc/pve/priv/authorized_keys`, "key\n");
symlinkSync(`${root}/etc/pve/priv/authorized_keys`, `${root}/root/.ssh/authorized_keys`);
symlinkSync("../pve/priv/known_hosts", `${root}/etc/ssh/ssh_known_hosts`);
symlinkSync("../etc/ssh", `${root}/root/ssh`);
symlinkSync("loop", `${root}/root/loop`);
process.env.RUNTIME_DIRECTORY = `${root}/run`;
afterAll(() => {
  delete process.env.RUNTIME_DIRECTORY;
  rmSync(root, { recursive: true });
});
const host = localTransport("this host", root);

test.each([
  ["/etc/pve", true],
  ["/etc/pve/missing/file", true],
  ["/root/.ssh/authorized_keys", true],
  ["/etc/ssh/ssh_known_hosts", true],
  ["/root/ssh/ssh_known_hosts", true],
  ["/etc/pve-release", false],
  ["/root/.ssh", false],
  ["/root/loop", false],
])("whether %s leads into /etc/pve", async (path, expected) => {
  expect(await leadsIntoPve(`${root}${path}`, root)).toBe(expected);
});

test("files in /etc/pve are written, read, listed and removed like any others", async () => {
  const text = `${"é\n\0".repeat(100_000)}\udcff`;
  await host.write("/etc/pve/new/a b\nc", text, 0o640);
  await host.write("/etc/pve/new/.empty", "", 0o640);
  expect(statSync(`${root}/etc/pve/new/.empty`).mode & 0o777).toBe(0o640);
  const paths = ["/etc/pve/new/a b\nc", "/etc/pve/new/.empty", "/etc/pve/none", "/root/.ssh/authorized_keys"];
  expect(await Promise.all(paths.map(host.text))).toEqual([text, "", undefined, "key\n"]);
  expect(await host.list("/etc/pve/new")).toEqual([".empty", "a b\nc"]);
  await host.remove("/etc/pve/new/a b\nc");
  expect([await host.list("/etc/pve/new"), await host.list("/etc/pve/none")]).toEqual([[".empty"], []]);
});

test("a file that cannot be read or written is not taken for a missing or written one", async () => {
  await expect(host.text("/etc/pve/priv")).rejects.toMatchObject({ code: "EISDIR" });
  await expect(host.write("/etc/pve/priv", "", 0o600)).rejects.toMatchObject({ code: "E_PVE_DOWN" });
  expect(readdirSync(`${root}/etc/pve`).filter((name) => name.includes("tailmox-"))).toEqual([]);
});

test("a unit's file, a mask, a missing file and a directory are told apart", async () => {
  await host.write("/etc/systemd/system/unit", "text", 0o644);
  symlinkSync("/dev/null", `${root}/etc/systemd/system/mask`);
  const paths = ["unit", "mask", "none", "unit/below"].map((name) => `/etc/systemd/system/${name}`);
  expect(await Promise.all(paths.map(host.text))).toEqual(["text", "", undefined, undefined]);
  await expect(host.text("/etc/systemd/system")).rejects.toMatchObject({ code: "EISDIR" });
});

async function readers(): Promise<number[]> {
  const { stdout } = await run(["pgrep", "-P", String(process.pid), "-f", "^perl -e .*ERRNO CONTENT"]);
  return stdout.split("\n").filter(Boolean).map(Number);
}

describe.if(process.platform === "linux")("the child that reads", () => {
  test("is replaced after the end of a login session has killed it", async () => {
    await host.list("/etc/pve");
    const pids = await readers();
    expect(pids).toHaveLength(1);
    for (const pid of pids) process.kill(pid, "SIGKILL");
    expect(await host.text("/etc/pve/priv/authorized_keys")).toBe("key\n");
  });

  test("is killed if a read hangs, which fails the waiting reads at once and no later ones", async () => {
    await run(["mkfifo", `${root}/etc/pve/hangs`]);
    // Without their links, these would be read by this process itself.
    mkdirSync(`${root}/etc/corosync`);
    symlinkSync("../pve/hangs", `${root}/etc/corosync/link`);
    symlinkSync("pve", `${root}/etc/tailmox`);
    const paths = ["/etc/pve/hangs", "/etc/corosync/link", "/etc/tailmox/hangs"];
    const pending = paths.map(host.text);
    // If each read waited for its own time limit, the next one would fail only after READ_S.
    await Promise.race(pending).catch(() =>
      Promise.race([Promise.allSettled(pending), Bun.sleep((READ_S * 1000) / 2)]),
    );
    expect(pending.map((read) => Bun.peek.status(read))).toEqual(Array(3).fill("rejected"));
    const reads = await Promise.allSettled(pending);
    expect(reads).toMatchObject(Array(3).fill({ reason: { code: "E_PVE_DOWN" } }));
    expect(await host.text("/etc/pve/priv/authorized_keys")).toBe("key\n");
    expect(await readers()).toHaveLength(1);
  }, 300_000);
});

describe("a watch", () => {
  const paths = ["/etc/pve/watched", "/etc/ssh/"];
  const log = "/var/lib/pve-cluster/config.db-wal";
  const edit = (path: string) => host.write(path, crypto.randomUUID(), 0o600);
  async function notices(edited: string[], everyMs: number, ms = 60_000): Promise<boolean> {
    const version = await watchFiles({ paths, version: undefined, ms, everyMs }, root);
    const next = watchFiles({ paths, version, ms, everyMs }, root);
    await Bun.sleep(200);
    for (const path of edited) await edit(path);
    return (await next) !== version;
  }

  test("notices a new file although pmxcfs has no log", async () => {
    expect(await notices(["/etc/pve/watched"], 600_000)).toBe(true);
  });

  test("notices a write of pmxcfs early, and any other change in its time", async () => {
    await edit(log);
    expect(await notices(["/etc/pve/watched", log], 600_000)).toBe(true);
    expect(await notices(["/etc/ssh/new"], 800)).toBe(true);
  });

  test("ends with the same version if only other files change", async () => {
    expect(await notices(["/etc/pve/other", log], 400, 800)).toBe(false);
  });

  test("leaves one child behind, although a read in the meantime has needed another", async () => {
    const count = async () =>
      Number((await run(["pgrep", "--count", "--parent", `${process.pid}`, "perl"])).stdout);
    const version = await watchFiles({ paths, version: undefined, ms: 0, everyMs: 400 }, root);
    const watching = watchFiles({ paths, version, ms: 60_000, everyMs: 400 }, root);
    expect(await host.text("/etc/pve/priv/authorized_keys")).toBeDefined();
    const during = await count();
    await edit("/etc/pve/watched");
    await watching;
    expect(await waitFor(60_000, 50, async () => (await count()) === during - 1)).toBe(true);
    expect(await host.text("/etc/pve/priv/authorized_keys")).toBeDefined();
  });
});
