import { expect, test } from "bun:test";
import { chooseTarget, type TargetOptions } from "../../../../src/pve/guests/backup-target.ts";
import { parseGuestConfig } from "../../../../src/pve/guests/config.ts";

const GIB = 2 ** 30;
const VM = "scsi0: local-lvm:vm-100-disk-0,size=8G\nscsi1: local-lvm:vm-100-disk-1,backup=0,size=1T\n";

function storage(name: string, gib: number, more: object = {}) {
  const usual = { type: "lvmthin", content: "images,rootdir", active: 1, shared: 0 };
  return { storage: name, avail: gib * GIB, ...usual, ...more };
}

function choose(spaces: Parameters<typeof chooseTarget>[3], options: TargetOptions = {}, text = VM) {
  const config = parseGuestConfig(text);
  const guest = { ...config, tool: text.includes("rootfs") ? "pct" : "qm" } as const;
  const target = chooseTarget(guest, { config, bytes: GIB }, "pve2", spaces, options);
  return "why" in target ? target.why : `${target.needBytes / GIB} on ${target.storageId}`;
}

test("prefers the guest's own storage, and does not count a disk with backup=0", () => {
  expect(choose([storage("big", 900), storage("local-lvm", 9)])).toBe("8 on local-lvm");
});

test("otherwise takes the largest local storage before a shared one", () => {
  const nas = storage("nas", 900, { type: "nfs", shared: 1 });
  expect(choose([storage("local-lvm", 7), nas, storage("a", 10), storage("b", 20)])).toBe("8 on b");
  expect(choose([storage("local-lvm", 7), nas])).toBe("8 on nas");
});

test("uses the root file system only if no other local storage has room, even for a guest that came from it", () => {
  const text = "rootfs: local:100/vm-100-disk-0.raw,size=8G\n";
  const root = storage("local", 90, { type: "dir" });
  expect(choose([root, storage("local-lvm", 9)], {}, text)).toBe("8 on local-lvm");
  expect(choose([root, storage("local-lvm", 7)], {}, text)).toBe("8 on local");
});

test.each([{ active: 0 }, { content: "rootdir,backup" }, { type: "iscsi" }])(
  "skips a storage with %j",
  (more) => {
    expect(choose([storage("local-lvm", 100, more)])).toContain("has no active storage");
  },
);

test("uses no other storage than the one that the user names", () => {
  const spaces = [storage("local-lvm", 100), storage("slow", 9), storage("tiny", 1)];
  expect(choose(spaces, { restoreTo: "slow" })).toBe("8 on slow");
  expect(choose(spaces, { restoreTo: "tiny" })).toContain("tiny on pve2 has only");
  expect(choose(spaces, { restoreTo: "typo" })).toContain('no active storage "typo"');
});

test("refuses disks that may not fit, unless the user accepts that", () => {
  expect(choose([storage("local-lvm", 7)])).toContain("--accept-risk disk-space");
  expect(choose([storage("local-lvm", 7)], { mayNotFit: true })).toBe("8 on local-lvm");
});

test("counts the mount points that the backup contains", () => {
  const text = "rootfs: a:vm-100-disk-0,size=2G\nmp0: a:vm-100-disk-1,mp=/a,size=1536M\nmp1: /srv,mp=/b\n";
  expect(choose([storage("a", 9)], {}, text)).toBe("2 on a");
  expect(choose([storage("a", 9)], {}, text.replace("mp=/a", "mp=/a,backup=1"))).toBe("3.5 on a");
});

test("restores a container without a size only where Proxmox can create such a volume", () => {
  const spaces = [storage("local-lvm", 900), storage("local", 9, { type: "dir" })];
  expect(choose(spaces, {}, "rootfs: local:100/subvol-100-disk-0.subvol,size=0T\n")).toBe("1 on local");
});

test("does not take unreadable storages for missing ones", () => {
  expect(choose("it timed out")).toBe("the storages of pve2 could not be read: it timed out");
});
