/* mount-disk.sh with the real blkid. Each entry of superblocks.json is the first 68 KiB that Debian 12's program has written. */

import { afterAll, describe, expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { gunzipSync } from "node:zlib";
import SUPERBLOCKS from "../../data/superblocks.json" with { type: "json" };
import { runScript, type Setup } from "./sandbox.ts";

type Name = keyof typeof SUPERBLOCKS;

const MIB = 2 ** 20;
const FOLDER = "/run/saved/clone";
const directory = mkdtempSync(join(tmpdir(), "tailmox-disks-"));
afterAll(() => rmSync(directory, { recursive: true }));

function imageOf(name: Name, offset = 0): string {
  const [path, image] = [join(directory, `${name}-${offset}`), Buffer.alloc(offset + 2 * MIB)];
  gunzipSync(Buffer.from(SUPERBLOCKS[name].gzip, "base64")).copy(image, offset);
  writeFileSync(path, image);
  return path;
}

/** The arguments of the script, and where it finds the file system. */
const PLACES = {
  "a thin clone": { args: ["/dev/pve/clone", FOLDER, ""], device: "dev/pve/clone", offset: 0, at: FOLDER },
  "a partition of a thin clone": {
    ...{ args: ["/dev/pve/clone", FOLDER, ""], device: "dev/pve/clone" },
    ...{ offset: MIB, at: `${FOLDER}-part1` },
  },
  "a zvol": { args: ["a/clone", FOLDER, ""], device: "dev/zvol/a/clone", offset: 0, at: FOLDER },
  "a partition of a zvol": {
    ...{ args: ["a/clone", FOLDER, ""], device: "dev/zvol/a/clone-part1" },
    ...{ offset: 0, at: `${FOLDER}-part1` },
  },
};
type Place = (typeof PLACES)[keyof typeof PLACES];

/** `live` are the node's other devices. A search of blkid sees only those, and never this machine's. */
function mount(name: Name, place: Place, live: readonly Name[] = [name], programs: Setup["programs"] = {}) {
  const others = live.map((one) => imageOf(one)).join(" ");
  const { status, stdout, calls } = runScript("storage/mount-disk.sh", place.args, {
    files: { "dev/pve/other": "", "dev/zvol/a/clone": "" },
    prelude: `ln -sf ${imageOf(name, place.offset)} ${place.device}\nexport REAL=${BLKID}\n`,
    programs: {
      blkid: `[ "$1" != -c ] || set -- "$@" ${others}; exec "$REAL" "$@"`,
      partx: place.offset > 0 ? `echo 1 ${place.offset / 512} 4096` : "exit 1",
      zfs: '[ "$1" != get ] || echo -',
      losetup: '[ "$1" = -d ] || echo /dev/loop7',
      ...{ mountpoint: "exit 1", mount: "", udevadm: "", ...programs },
    },
  });
  expect(status).toBe(0);
  return { stdout, calls: calls.filter((call) => /^(?:mount|losetup) /.test(call)) };
}

const BLKID = Bun.which("blkid", { PATH: `${process.env.PATH}:/usr/sbin:/sbin` });

describe.each(Object.entries(PLACES))("on %s", (_, place) => {
  test.each<[Name, string]>([
    ["ext2", ",errors=remount-ro"],
    ["ext4", ",errors=remount-ro"],
    ["xfs", ",nouuid"],
    ["btrfs", ""],
    ["vfat", ""],
    ["exfat", ""],
  ])("%s is mounted beside its original, with its type and without a helper", (name, options) => {
    const { stdout, calls } = mount(name, place);
    expect(stdout).toBe(`at ${place.at}\n`);
    expect(calls.join("\n")).toContain(`mount -i -t ${name} -o ro,nosuid,nodev,noexec${options} /dev/`);
  });

  test.each<[Name, string]>([
    ["btrfs-two-disks", "devices btrfs"],
    ["btrfs-added", "devices btrfs"],
    ["btrfs-sprout", "devices btrfs"],
    ["btrfs-seed", "seed btrfs"],
    ["ext4-external-journal", "journal ext4"],
    ["jbd", "type jbd"],
    ["xfs-external-log", "log xfs"],
    ["xfs-realtime", "log xfs"],
    ["f2fs", "type f2fs"],
  ])("%s gets neither a mount nor a device", (name, cause) => {
    expect(mount(name, place)).toEqual({ stdout: `not ${cause} ${place.at}\n`, calls: [] });
  });

  test("a Btrfs to which the guest has since added a disk is left out", () => {
    const result = mount("btrfs", place, ["btrfs", "btrfs-added"]);
    expect(result).toEqual({ stdout: `not devices btrfs ${place.at}\n`, calls: [] });
  });

  test("another Btrfs with two disks is no obstacle, and swap is not worth a line", () => {
    expect(mount("btrfs", place, ["btrfs-two-disks"]).stdout).toBe(`at ${place.at}\n`);
    expect(mount("swap", place).stdout).toBe("");
  });

  test.each<Name>(["ext4", "xfs", "btrfs"])("%s is left out if its superblock cannot be read", (name) => {
    expect(mount(name, place, [name], { od: "exit 1" }).calls).toEqual([]);
  });

  test("a Btrfs is left out if the search for its other disks fails", () => {
    const blkid = '[ "$1" != -c ] || exit 4; exec "$REAL" "$@"';
    expect(mount("btrfs", place, [], { blkid }).calls).toEqual([]);
  });
});

test.each<[Name, string]>([
  ["ext4", ""],
  ["ext4-external-journal", "not journal ext4 /dev/pve/clone\n"],
  ["btrfs-two-disks", "not devices btrfs /dev/pve/clone\n"],
])("without a directory, %s is only judged", (name, stdout) => {
  const place = { ...PLACES["a thin clone"], args: ["/dev/pve/clone", "", ""] };
  expect(mount(name, place)).toEqual({ stdout, calls: [] });
});
