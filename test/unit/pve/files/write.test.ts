import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Writer } from "../../../../src/host/host.ts";
import { localTransport } from "../../../../src/host/local.ts";
import { lockPath, swapPveFile, untilUnlocked, updatePveFile } from "../../../../src/pve/files/write.ts";

// The real Perl program runs on a temporary directory.
let root = "";
let writer: Writer;

beforeEach(async () => {
  root = await mkdtemp(join(tmpdir(), "pve-write-"));
  const local = localTransport("pve1", root);
  const below = (arg: string) => (arg === "/etc/pve" ? join(root, arg) : arg);
  writer = {
    ...local,
    run: ([program, ...args], options) => local.run([program, ...args.map(below)], options),
  };
  await put("/etc/pve/.vmlist", '{"version":1}');
  await mkdir(join(root, "/etc/pve/priv"));
});
afterEach(() => rm(root, { recursive: true, force: true }));

const put = (path: string, bytes: string) => Bun.write(join(root, path), Buffer.from(bytes, "latin1"));
const bytesAt = async (path: string) =>
  Buffer.from(await Bun.file(join(root, path)).bytes()).toString("latin1");
const locks = () => writer.list("/etc/pve/priv/lock");
const JOBS = "/etc/pve/jobs.cfg";
const CONF = "/etc/pve/corosync.conf";

test("an edit preserves both UTF-8 and bytes that are not UTF-8", async () => {
  await put(JOBS, "# caf\xe9 \xc3\xa4 \xf0\x9f\x98\x80\n\tvmid 100,101\n");
  expect(await updatePveFile(writer, JOBS, (text) => text?.replace(",101", " ü"))).toBe(true);
  expect(await bytesAt(JOBS)).toBe("# caf\xe9 \xc3\xa4 \xf0\x9f\x98\x80\n\tvmid 100 \xc3\xbc\n");
  expect(await locks()).toEqual([]);
});

test.each(["/etc/pve/tailmox-moves/100.json", "/etc/pve/notes/a b%20c.txt"])(
  "%s is created with its directory, emptied and deleted",
  async (path) => {
    for (const text of ["one\n", "", undefined]) {
      expect(await updatePveFile(writer, path, () => text)).toBe(true);
      expect(await writer.text(path)).toBe(text);
    }
    expect(await updatePveFile(writer, path, () => undefined)).toBe(false);
  },
);

test("concurrent updates of one file are all applied", async () => {
  const append = (line: string) => updatePveFile(writer, JOBS, (text = "") => `${text}${line}\n`);
  await Promise.all(["a", "b"].map(append));
  expect((await bytesAt(JOBS)).trim().split("\n").sort()).toEqual(["a", "b"]);
});

test("a single attempt leaves a file alone that has changed", async () => {
  await put(JOBS, "theirs");
  expect(await swapPveFile(writer, JOBS, "old", "ours")).toMatchObject({ kind: "changed" });
  expect(await bytesAt(JOBS)).toBe("theirs");
  expect(await locks()).toEqual([]);
});

test("nothing is written while another program holds the lock", async () => {
  await put(JOBS, "old");
  await mkdir(join(root, lockPath(JOBS)), { recursive: true });
  const waiting = Promise.all([updatePveFile(writer, JOBS, () => "new"), untilUnlocked(writer, JOBS)]);
  await Bun.sleep(300);
  expect(await bytesAt(JOBS)).toBe("old");
  await rm(join(root, lockPath(JOBS)), { recursive: true });
  expect(await waiting).toEqual([true, true]);
  expect(await bytesAt(JOBS)).toBe("new");
});

test("corosync.conf stays locked until pmxcfs has made its local copy", async () => {
  await put(CONF, "old");
  const swapping = swapPveFile(writer, CONF, "old", "new");
  while ((await bytesAt(CONF)) !== "new") await Bun.sleep(10);
  expect(await locks()).toEqual(["file-corosync_conf"]);
  await put("/etc/corosync/corosync.conf", "new");
  expect(await swapping).toEqual({ kind: "done" });
  expect(await locks()).toEqual([]);
});

test("nothing is created while /etc/pve is not mounted", async () => {
  await rm(join(root, "/etc/pve/.vmlist"));
  await expect(updatePveFile(writer, JOBS, () => "new")).rejects.toMatchObject({ code: "E_COMMAND_FAILED" });
  expect(await writer.text(JOBS)).toBeUndefined();
});

test("a failed write is an error, and releases the lock", async () => {
  await put("/etc/pve/tailmox-moves", "not a directory");
  const writing = updatePveFile(writer, "/etc/pve/tailmox-moves/100.json", () => "new");
  await expect(writing).rejects.toMatchObject({ code: "E_PVE_WRITE" });
  expect(await locks()).toEqual([]);
});

test.each([
  ["user.cfg", "file-user_cfg"],
  ["replication.cfg", "file-replication_cfg"],
  ["ha/rules.cfg", "domain-ha"],
  ["sdn/zones.cfg", "domain-sdn"],
  ["tailmox-takeovers.json", "file-tailmox-takeovers_json"],
  ["tailmox-upgrade.json", "tailmox-upgrade"],
])("%s has the lock that Proxmox and earlier releases take, %s", (file, lock) => {
  expect(lockPath(`/etc/pve/${file}`)).toBe(`/etc/pve/priv/lock/${lock}`);
});
