import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { localTransport } from "../../../../src/host/local.ts";
import { readPve } from "../../../../src/pve/files/pve-files.ts";
import { changePve } from "../../../../src/pve/files/write.ts";

// The programs in perl as they run on a member, on a folder of real files.
const host = localTransport("pve1");
let root = "";

beforeEach(async () => {
  root = await mkdtemp(join(tmpdir(), "pve-files-"));
  await put("storage.cfg", "dir: local\n\tpath /var/lib/vz\n");
  await put("priv/storage/nas.pw", "pass\xe9\n");
  await put("nodes/pve1/qemu-server/100.conf", "name: web\n");
  await put("nodes/pve2/qemu-server/200.conf", "name: other\n");
});
afterEach(() => rm(root, { recursive: true, force: true }));

const put = (path: string, text: string) => Bun.write(join(root, path), Buffer.from(text, "latin1"));
const text = async (path: string) =>
  Buffer.from(await Bun.file(join(root, path)).arrayBuffer()).toString("latin1");
const isThere = (path: string) => Bun.file(join(root, path)).exists();

test("a node's own files are read byte for byte, and no other node's guests", async () => {
  const files = await readPve(host, "pve1", root);
  expect(files).toEqual(
    new Map([
      ["storage.cfg", "dir: local\n\tpath /var/lib/vz\n"],
      ["priv/storage/nas.pw", "pass\xe9\n"],
      ["nodes/pve1/qemu-server/100.conf", "name: web\n"],
    ]),
  );
  await expect(readPve(host, "pve1", `${root}/nowhere`)).rejects.toMatchObject({ code: "E_COMMAND_FAILED" });
});

test("files are made, replaced and taken back to the byte", async () => {
  const guests = Array.from({ length: 20 }, (_, index) => ({
    path: `nodes/pve3/qemu-server/${300 + index}.conf`,
    was: undefined,
    is: `name: vm${index}\xff\n`,
  }));
  const storages = { path: "storage.cfg", was: await text("storage.cfg"), is: "nfs: nas\n" };
  const changes = [guests, [storages]];
  expect(await changePve(host, changes, { root })).toEqual([]);
  expect(await text("nodes/pve3/qemu-server/319.conf")).toBe("name: vm19\xff\n");
  expect(await text("storage.cfg")).toBe("nfs: nas\n");
  // Again: nothing to do.
  expect(await changePve(host, changes, { root })).toEqual([]);
  const back = changes.map((group) => group.map(({ path, was, is }) => ({ path, was: is, is: was })));
  expect(await changePve(host, back.toReversed(), { root, goesOn: true })).toEqual([]);
  expect(await text("storage.cfg")).toBe(storages.was);
  expect(await isThere("nodes/pve3/qemu-server/300.conf")).toBe(false);
  expect([...new Bun.Glob("priv/lock/*").scanSync({ cwd: root, onlyFiles: false })]).toEqual([]);
});

test("what somebody changed meanwhile stays, and nothing follows it", async () => {
  const other = { path: "storage.cfg", was: "as it was read", is: "nfs: nas\n" };
  const next = { path: "jobs.cfg", was: undefined, is: "vzdump: x\n" };
  expect(await changePve(host, [[other], [next]], { root })).toEqual([
    { kind: "changed", likely: "storage.cfg: it was changed meanwhile" },
  ]);
  expect(await isThere("jobs.cfg")).toBe(false);
  expect(await changePve(host, [[other], [next]], { root, goesOn: true })).toHaveLength(1);
  expect(await text("jobs.cfg")).toBe("vzdump: x\n");
});

test("a file is moved with its new text, or not at all", async () => {
  const [from, path] = ["nodes/pve1/qemu-server/100.conf", "nodes/pve2/qemu-server/100.conf"];
  const move = (was: string) => changePve(host, [[{ from, path, was, is: "name: new\n" }]], { root });
  expect(await move("name: outdated\n")).toEqual([
    { kind: "changed", likely: `${path}: it was changed meanwhile` },
  ]);
  expect([await text(from), await isThere(path)]).toEqual(["name: web\n", false]);
  expect(await move("name: web\n")).toEqual([]);
  expect([await isThere(from), await text(path)]).toEqual([false, "name: new\n"]);
});

test("a file that another run made and did not fill is filled", async () => {
  await put("nodes/pve3/lxc/301.conf", "");
  const change = { path: "nodes/pve3/lxc/301.conf", was: undefined, is: "hostname: x\n" };
  expect(await changePve(host, [[change]], { root })).toEqual([]);
  expect(await text(change.path)).toBe("hostname: x\n");
});

test("of changes that did not arrive whole none is made", async () => {
  const cut: typeof host = {
    ...host,
    run: (argv, options) => host.run(argv, { ...options, input: options?.input?.slice(0, -3) ?? "" }),
  };
  const change = { path: "nodes/pve3/lxc/302.conf", was: undefined, is: "hostname: x\n" };
  expect(await changePve(cut, [[change]], { root })).toHaveLength(1);
  expect(await isThere(change.path)).toBe(false);
});

test("a node keeps the folder of its last guest, which Proxmox would not make again", async () => {
  await put("nodes/pve1/pve-ssl.pem", "");
  const last = [
    { path: "nodes/pve1/qemu-server/100.conf", was: "name: web\n", is: undefined },
    { path: "nodes/pve2/qemu-server/200.conf", was: "name: other\n", is: undefined },
  ];
  expect(await changePve(host, [last], { root })).toEqual([]);
  expect(await host.list(join(root, "nodes"))).toEqual(["pve1"]);
  expect(await host.list(join(root, "nodes/pve1"))).toContain("qemu-server");
});
