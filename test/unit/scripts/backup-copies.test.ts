import { expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync, statSync, truncateSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { runScript } from "./sandbox.ts";

const DUMP = "@ARCHIVES@";
const BASE = "vzdump-lxc-100-2026_01_06-01_30_02";
const hook = (phase: string, files: Record<string, string> = {}, mode = "suspend", type = "lxc") =>
  runScript("backups/backup-hook.sh", [phase, mode, "100"], {
    files,
    programs: { "@PROGRAM@": "exit 4" },
    // The script sets its own PATH, in which the mocks would be missing.
    prelude: `VMTYPE=${type}\nTARGET=/dump/${BASE}.tar.gz\nmocks=$PATH\nmkdir usr\nln -s "$mocks" usr/bin\n`,
  });

test("the hook asks tailmox before a guest's backup, and passes on its refusal", () => {
  expect(hook("job-start")).toMatchObject({ status: 0, calls: [] });
  expect(hook("backup-start")).toMatchObject({
    status: 4,
    calls: [`@PROGRAM@ copy --before-backup 100-suspend-${BASE}.tar.gz`],
  });
});

test("the hook asks again directly before a container is frozen, and keeps the archives protected", () => {
  const files = { [`${DUMP}/${BASE}.tar.gz.protected`]: "tailmox\n" };
  for (const mode of ["suspend", "snapshot"])
    expect(hook("pre-stop", files, mode)).toMatchObject({
      status: 4,
      calls: ["@PROGRAM@ copy --before-backup 100-freeze"],
      files,
    });
  expect(hook("pre-stop", files, "stop")).toMatchObject({ status: 0, calls: [], files });
  expect(hook("pre-stop", files, "snapshot", "qemu")).toMatchObject({ status: 0, calls: [], files });
});

test("the hook deletes what an interrupted backup has left, but not the directory of the present one", () => {
  const old = `${DUMP}/vzdump-lxc-100-2026_01_05-01_30_02`;
  const kept = {
    "var/tmp/vzdumptmp7_101/a": "",
    [`${DUMP}/${BASE}.tmp/a`]: "",
    [`${old}.tar.gz`]: "",
    [`${old}.log`]: "",
  };
  const { files } = hook("backup-start", {
    ...kept,
    [`${old}.tar.dat`]: "",
    [`${old}.tmp/etc/hostname`]: "",
    "var/tmp/vzdumptmp7_100/etc/hostname": "",
  });
  expect(files).toEqual(kept);
});

test.each(["backup-start", "backup-end", "backup-abort"])(
  "at %s, the hook removes only tailmox's marks",
  (phase) => {
    const kept = { [`${DUMP}/${BASE}.tar.protected`]: "" };
    expect(hook(phase, { ...kept, [`${DUMP}/${BASE}.tar.gz.protected`]: "tailmox\n" }).files).toEqual(kept);
  },
);

test("the list has the logs without a retention of one archive, and the labels", () => {
  const logs = [
    "prune older backups with retention: keep-last=1\n",
    "prune older backups with retention: keep-last=14\n",
    "Finished Backup of VM 100\n",
  ];
  const files = Object.fromEntries(
    logs.map((text, day) => [`dump/vzdump-${day}.log`, `2026-01-06 01:30:02 INFO: ${text}`]),
  );
  files["dump/vzdump-3.tar.tailmox"] = '{"serial":1}\n';
  const { stdout } = runScript("storage-tools/rsync/list-archives.sh", ["dump"], { files });
  expect(stdout.match(/^dump.*/gm)?.sort()).toEqual([
    "dump/vzdump-1.log",
    "dump/vzdump-2.log",
    'dump/vzdump-3.tar.tailmox:{"serial":1}',
  ]);
});

test.each(["tar", "tar.gz"])(
  "an archive of the kind %s passes its check only once it is on the disk",
  (kind) => {
    const path = `dump/${BASE}.${kind}`;
    const check = (sync: string) =>
      runScript("storage-tools/rsync/check-archive.sh", [path], {
        programs: { sync, stat: "", gzip: "", wc: "" },
      });
    const { status, calls } = check("");
    expect([status, calls[0], check("exit 1").status]).toEqual([0, `sync -- ${path}`, 1]);
  },
);

const PATH = "var/lib/vz/tailmox-backups";
const FSTAB = "/dev/pve/root / ext4 defaults 0 1";
const BEFORE = {
  "dev/pve/tailmox-backups": "",
  "var/run/vzdump.lock": "",
  "etc/fstab": FSTAB,
  [`${PATH}/dump/archive`]: "data",
};
const mount = (
  programs: Record<string, string> = {},
  files: Record<string, string> = BEFORE,
  pool = "zeroing",
) =>
  runScript("storage/thin/mount-archives.sh", ["/dev/pve/tailmox-backups", `/${PATH}`, pool], {
    files,
    programs: {
      ...Object.fromEntries(
        ["flock", "mkfs.ext4", "mount", "umount", "rsync", "sync"].map((name) => [name, ""]),
      ),
      ...{ blkid: "exit 2", mountpoint: "exit 32", ...programs },
    },
  });

test("the archives are copied onto a new volume before it takes their place, and fstab only gains a line", () => {
  const { status, calls, files } = mount();
  expect(status).toBe(0);
  expect(calls.join()).toMatch(
    /mkfs\.ext4.*mount -o discard.*rsync.*umount.*mount \/var\/lib\/vz\/tailmox-backups$/,
  );
  expect(files["etc/fstab"]).toStartWith(`${FSTAB}\n`);
  expect(files["etc/fstab"]).toMatch(/tailmox-backups ext4 discard,nofail.* 0 0\n$/);
});

test("without the volume, a file is in the place of the archives' directory, which a later mount does not copy", () => {
  const under = Object.entries(mount().files).filter(([name]) => name.startsWith(PATH));
  expect(under.map(([name]) => name).sort()).toEqual([`${PATH}/dump`, `${PATH}/not-mounted`]);
  const files = { ...Object.fromEntries(under), "var/run/vzdump.lock": "", "etc/fstab": FSTAB };
  expect(runScript("storage-tools/rsync/list-archives.sh", [`/${PATH}/dump`], { files }).status).toBe(1);
  const { status, calls } = mount({ blkid: "", lvchange: `mkdir -p /dev/pve; echo >"$3"` }, files);
  expect([status, calls.map((call) => call.split(" ")[0]).join(" ")]).toEqual([
    0,
    "flock lvchange blkid mountpoint mountpoint mountpoint mount umount sync mount",
  ]);
});

test.each([
  ["a backup runs", { flock: "exit 1" }],
  ["the volume cannot be read", { blkid: "exit 4" }],
  ["blkid takes an unreadable volume for empty", { head: "exit 1" }],
  ["the archives cannot be copied", { blkid: "", rsync: "exit 11" }],
])("nothing is formatted or deleted if %s", (_, programs) => {
  const { status, calls, files } = mount(programs);
  expect([status === 0, calls.join().includes("mkfs")]).toEqual([false, false]);
  expect([files[`${PATH}/dump/archive`], files["etc/fstab"]]).toEqual(["data", FSTAB]);
});

test("a file of the owner beside the archives stops the move, and stays", () => {
  const iso = `${PATH}/template/iso/debian.iso`;
  const { status, calls, files } = mount({}, { ...BEFORE, [iso]: "image" });
  expect([status, calls.join().includes("rsync"), files[iso], files["etc/fstab"]]).toEqual([
    1,
    false,
    "image",
    FSTAB,
  ]);
});

test("a second run only deletes what the first has left", () => {
  const { calls, files } = mount(
    { blkid: "", mountpoint: "" },
    { ...BEFORE, [`${PATH}.old/dump/archive`]: "data" },
  );
  expect(calls.map((call) => call.split(" ")[0])).toEqual(["flock", "blkid", "mountpoint"]);
  expect(Object.keys(files).filter((name) => name.startsWith(PATH))).toEqual([`${PATH}/dump/archive`]);
});

/** Runs the script's mkfs on a sparse file of 200 GiB. */
function formatted(pool: string) {
  const call = mount({}, BEFORE, pool).calls.find((one) => one.startsWith("mkfs.ext4")) ?? "";
  const directory = mkdtempSync(join(tmpdir(), "tailmox-archives-"));
  try {
    const image = join(directory, "image");
    writeFileSync(image, "");
    truncateSync(image, 200 * 2 ** 30);
    // After a discard, mke2fs knows that a file reads as zeros, but not that a thin volume does. -K leaves it out.
    execFileSync("/sbin/mkfs.ext4", ["-K", ...call.split(" ").slice(1, -1), image], { stdio: "pipe" });
    const dump = execFileSync("/sbin/dumpe2fs", [image], { stdio: "pipe", maxBuffer: 2 ** 24 }).toString();
    const field = (name: string) => Number(new RegExp(`^${name}: +(\\d+)`, "m").exec(dump)?.[1]);
    const uncleared = dump.match(/^Group \d+:(?!.*ITABLE_ZEROED)/gm)?.length ?? 0;
    return {
      mib: (512 * statSync(image).blocks + 4096 * field("Total journal blocks")) / 2 ** 20,
      clearedLaterMib: (4096 * uncleared * field("Inode blocks per group")) / 2 ** 20,
      inodes: field("Inode count"),
      canGrow: dump.includes("resize_inode"),
    };
  } finally {
    rmSync(directory, { recursive: true });
  }
}

test("an empty volume stays small once its journal is used, and has inodes for a container's files", () => {
  const { mib, ...rest } = formatted("zeroing");
  expect(mib).toBeLessThan(50);
  expect(rest).toEqual({ clearedLaterMib: 0, inodes: 3_276_800, canGrow: true });
});

test("in a pool that shows old data in new chunks, the kernel still clears the inode tables", () => {
  expect(formatted("not-zeroing").clearedLaterMib).toBe(800);
});
