import { expect, test } from "bun:test";
import { runScript, type Setup } from "./sandbox.ts";

const ARGS = ["/dev/pve/clone", "/run/saved/clone"];

/** The disk has FAT in its first partition, and a volume group in its second. */
function mount(programs: Setup["programs"]) {
  const { stdout, calls } = runScript("storage/mount-disk.sh", [...ARGS, ""], {
    files: { "dev/pve/clone": "" },
    programs: {
      partx: "echo 1 2 4; echo 2 6 8",
      blkid: "case $7 in 1024) echo vfat ;; 3072) echo LVM2_member ;; esac",
      losetup: '[ "$1" = -d ] || echo /dev/loop7',
      mountpoint: "exit 1",
      mount: "",
      ...programs,
    },
  });
  return { stdout, calls: calls.filter((call) => /^(?:mount|losetup) /.test(call)) };
}

test("a partition with a volume group gets no device", () => {
  expect(mount({})).toEqual({
    stdout: "at /run/saved/clone-part1\nnot type LVM2_member /run/saved/clone-part2\n",
    calls: [
      "losetup -f --show -o 1024 --sizelimit 2048 /dev/pve/clone",
      "mount -i -t vfat -o ro,nosuid,nodev,noexec /dev/loop7 /run/saved/clone-part1",
      "losetup -d /dev/loop7",
    ],
  });
});

test.each(["512", "4096"])("partitions with sectors of %s bytes are found on any host disk", (size) => {
  const partx = `case "$*" in *"-S ${size} "*) echo 1 2 4 ;; esac`;
  expect(mount({ partx }).stdout).toBe("at /run/saved/clone-part1\n");
});

test("a failed mount leaves no loop device", () => {
  const { stdout, calls } = mount({ mount: "exit 32", partx: "echo 1 2 4" });
  expect([stdout, calls.at(-1)]).toEqual([
    "not error vfat /run/saved/clone-part1\n",
    "losetup -d /dev/loop7",
  ]);
});

test.each([
  ['rm "$1/letter"', 0],
  ["exit 32", 32],
])("loop devices are detached only after the unmount (%s)", (umount, status) => {
  const result = runScript("storage/thin/unmount-volume.sh", ARGS, {
    files: { "run/saved/clone-part1/letter": "" },
    programs: { mountpoint: '[ -e "$2/letter" ]', umount, losetup: "echo /dev/loop7" },
  });
  expect([result.status, result.calls.includes("losetup -d /dev/loop7")]).toEqual([status, status === 0]);
});
