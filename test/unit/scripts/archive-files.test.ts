import { expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { runScript, type Setup } from "./sandbox.ts";

const real = (name: string) => `command -p ${name} "$@"`;
const FOLDER = "/mnt/tailmox/disk-part2";
const ARCHIVE = "/root/kept/disk-part2.tar.zst";

/** The disk has GRUB's partition, a file system and swap. Only `old` is from before the time that is asked for. */
function archive({ programs, files }: Pick<Setup, "programs" | "files"> = {}, folders = [FOLDER]) {
  return runScript("restore/archive-files.sh", ["/root/kept/disk", "1", "90", "/dev/disk", ...folders], {
    files: { "root/.profile": "", "mnt/tailmox/disk-part2/old": "", ...files },
    prelude: `cd mnt/tailmox/disk-part2; command -p sleep 0.05; now=$(date +%s.%N); command -p sleep 0.05
      mkdir sub; echo a >sub/new; echo b >"-C
"; ln -s /nowhere link; cd - >/dev/null; first=$1; shift 2; set -- "$first" "$now" "$@"\n`,
    programs: {
      ...Object.fromEntries(["tar", "zstd", "dd", "tr", "wc"].map((name) => [name, real(name)])),
      partx: "echo 1 1 1 21686148-6449-6e6f-744e-656564454649; echo 2 2 1 0x83; echo 3 3 1 0x82",
      blkid: "echo swap",
      findmnt: 'case "$*" in *FSTYPE*) echo ext4 ;; *SOURCE*) echo pve-root ;; *) echo / ;; esac',
      lsblk: "echo pve-root",
      df: "echo Used Avail; echo 1000000000 1000000000",
      sync: "",
      ...programs,
    },
  });
}

test("the changed files are archived, whatever their names are", () => {
  const { status, stdout, stderr, files } = archive();
  expect([status, stderr]).toEqual([0, ""]);
  // These are the two directories, the two files and the link.
  expect(stdout).toMatch(new RegExp(`^5 \\d+ ${ARCHIVE}\\n$`));
  expect(Object.keys(files).filter((name) => name.startsWith("root/kept"))).toEqual([ARCHIVE.slice(1)]);
});

const tarWith = (code: string) => `${code}\ncommand -p tar "$@"`;

test.each<[string, Setup["programs"]]>([
  ["partition 3 (LVM2_member) cannot be mounted", { blkid: "echo LVM2_member" }],
  ["partition 3 (unknown) cannot be mounted", { blkid: "exit 2" }],
  ["no table", { partx: "echo no table >&2; exit 1" }],
  ["is not on a disk", { findmnt: "echo tmpfs" }],
  ["is in a thin pool", { lsblk: "echo pve-files; echo pve-data-tpool" }],
  ["does not show a whole file system", { findmnt: "echo /@" }],
  ["cannot be listed", { find: `${real("find")}; exit 1` }],
  ["beyond 90 %", { df: "echo Used Avail; echo 9100000000 900000000" }],
  ["cannot be archived", { tar: tarWith('[ "$1" != --create ] || rm sub/new') }],
  ["differs from the files", { tar: tarWith('[ "$1" != --compare ] || echo c >sub/new') }],
  ["lacks files", { tar: '[ "$1" != --create ] || set -- --create --exclude=new "$@"\ncommand -p tar "$@"' }],
])("no archive is reported or left after: %s", (reason, programs = {}) => {
  const { status, stdout, stderr, files } = archive({ programs });
  expect(stderr).toContain(reason);
  expect([status, stdout, Object.keys(files).filter((name) => name.startsWith("root/kept"))]).toEqual([
    1,
    "",
    [],
  ]);
});

test("the archive stops growing at the limit of its file system", () => {
  const { status, stderr } = archive({
    files: { "root/large": randomBytes(2e6).toString("hex") },
    programs: { df: "mv /root/large .; echo Used Avail; echo 899500000 101500000" },
  });
  expect(status).toBe(1);
  expect(stderr).toContain("beyond 90 %");
});

test("a disk of which nothing is mounted is refused", () => {
  expect(archive({}, [])).toMatchObject({ status: 1, stderr: expect.stringContaining("no file system") });
});
