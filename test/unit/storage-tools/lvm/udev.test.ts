/* The real udev.pl on plain files. test/acceptance/whole-machine.test.ts shows what udev and mdadm make of its rule. */

import { expect, test } from "bun:test";
import { existsSync } from "node:fs";
import { Glob } from "bun";
import { run } from "../../../../src/host/run.ts";
import { LIST_HOLDERS, RUN_LVM } from "../../../../src/storage-tools/lvm/programs.ts";
import { FilePool } from "./file-pool.ts";

const RULE_FILE = "run/udev/rules.d/57-tailmox.rules";

function withUdev(): FilePool {
  const pool = new FilePool();
  pool.write("run/udev/control", "");
  pool.mock("udevadm", "");
  return pool;
}

const remove = (pool: FilePool) => run(pool.argv(RUN_LVM, "lvremove", "-f", "pve/vm-100-disk-0"));
const programsRun = (pool: FilePool) => String(pool.read("log")).match(/^\w+/gm);

test("udev reads the rule before the first LVM command, and again only if it has changed", async () => {
  using pool = withUdev();
  await remove(pool);
  await remove(pool);
  pool.write(RULE_FILE, "# of another release\n");
  await remove(pool);
  expect(programsRun(pool)).toEqual(["udevadm", "lvremove", "lvremove", "udevadm", "lvremove"]);
});

test("the rule covers tailmox's copies, and neither guests' disks nor the volumes that the node mounts", async () => {
  using pool = withUdev();
  await remove(pool);
  const patterns = /DM_LV_NAME\}=="(.+?)"/.exec(String(pool.read(RULE_FILE)))?.[1]?.split("|") ?? [];
  const isHidden = (name: string) => patterns.some((pattern) => new Glob(pattern).match(name));
  const ours = [
    ...["tmx_vm-100-disk-0_auto-20260105-1200", "tmxpart_vm-100-disk-0_sync-1-a", "kept-vm-100-disk-0"],
    ...["kept-100-20260105-120000-vm-100-disk-0", "restoring-100-20260105-120000-vm-100-disk-0"],
    ...["mounted-100-vm-100-disk-0", "vm-100-rehearsal-disk-0"],
  ];
  const others = ["root", "vm-100-disk-0", "tailmox-backups", "kept-photos", "mounted-media", "tmxdata"];
  expect([...ours, ...others].filter(isHidden)).toEqual(ours);
});

test("a node without udev gets no rule, and one that cannot be written stops nothing", async () => {
  using without = new FilePool();
  using blocked = withUdev();
  blocked.write("run/udev/rules.d", "");
  for (const pool of [without, blocked]) {
    expect(await remove(pool)).toMatchObject({ exitCode: 0, stderr: "" });
    expect([existsSync(`${pool.dir}/${RULE_FILE}`), programsRun(pool)]).toEqual([false, ["lvremove"]]);
  }
});

function withHolder(holder: string): FilePool {
  const pool = new FilePool();
  for (const [at, name] of ["pve-vm--100--disk--0", "pve-vm--101--disk--0", "mpatha"].entries())
    pool.write(`sys/block/dm-${at}/dm/name`, `${name}\n`);
  pool.write(`sys/block/dm-0/holders/${holder}`, "");
  pool.write("sys/block/dm-1/holders/md1", "");
  return pool;
}

test.each([
  ["md127", "the RAID array /dev/md127 of this node; release it with: mdadm --stop /dev/md127"],
  ["dm-2", "the device mpatha of this node"],
])("a volume that %s holds is named with its holder", async (holder, words) => {
  using pool = withHolder(holder);
  const sentence = `pve/vm-100-disk-0 is held by ${words}\n`;
  expect((await run(pool.argv(LIST_HOLDERS, "pve/vm-100-disk-0"))).stdout).toBe(sentence);
  pool.mock("lvremove", "echo 'It is used by another device.' >&2; exit 5");
  expect((await remove(pool)).stderr).toBe(`It is used by another device.\n${sentence}`);
});

test("a holder is not blamed for another failure", async () => {
  using pool = withHolder("md127");
  pool.mock("lvremove", "echo 'The pool is read-only.' >&2; exit 5");
  expect((await remove(pool)).stderr).toBe("The pool is read-only.\n");
});
