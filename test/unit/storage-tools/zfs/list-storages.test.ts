import { expect, test } from "bun:test";
import { runScript } from "../../scripts/sandbox.ts";

const STORAGES = `zfspool: local-zfs\n\tpool rpool/data\n\tdisable 0\n\tnodes pve2,pve1\n
zfspool: archive\n\tdisable\n\tpool tank\n
zfspool: elsewhere\n\tpool media\n\tnodes pve10\n
rbd: ceph\n\tpool rbd\n`;
const ROW = "echo rpool";

function list(type: string, zfs = ROW, files: Record<string, string> = { "etc/pve/storage.cfg": STORAGES }) {
  const programs = { zfs, sh: 'exec "$SH" "$@"' };
  const prelude = `BEGIN { $ENV{SH} = "${Bun.which("sh")}"; symlink "nodes/pve1", "etc/pve/local" }`;
  const result = runScript("storage-tools/zfs/list-storages.pl", ["-t", type], { files, programs, prelude });
  return { ...result, calls: result.calls.filter((call) => call.startsWith("zfs")) };
}

test("it lists only this node's enabled storages, and of their parents no snapshots", () => {
  expect(list("volume").calls).toEqual(["zfs list -d1 -t volume -- rpool/data rpool"]);
  expect(list("snapshot").calls).toEqual(["zfs list -d2 -t snapshot -- rpool/data"]);
});

test("it lists nothing without a ZFS storage, and everything while the storages are unknown", () => {
  expect(list("volume", ROW, { "etc/pve/.members": "" })).toMatchObject({ status: 0, calls: [] });
  expect(list("volume", ROW, {}).calls).toEqual(["zfs list -t volume"]);
});

test.each([
  ["cannot open 'a': dataset does not exist", 0],
  ["cannot open 'a': pool I/O is currently suspended", 0],
  ["cannot open 'a': dataset does not exist\ncannot iterate filesystems: I/O error", 1],
  ["The ZFS modules cannot be auto-loaded.", 1],
])("after %j, it exits with %i", (error, status) => {
  const stdout = status === 0 ? "rpool\n" : "";
  expect(list("volume", `echo "${error}" >&2; ${ROW}; exit 1`)).toMatchObject({ status, stdout });
});
