import { expect, test } from "bun:test";
import { parseSections } from "../../../src/pve/files/section-file.ts";
import { setupOf } from "../../../src/pve/guests/guest.ts";
import type { Dataset } from "../../../src/storage-tools/zfs/datasets.ts";
import {
  adjustSections,
  findCorrections,
  formatRollback,
  withCorrections,
} from "../../../src/versions/outdated.ts";

const storages = parseSections("zfspool: zfs\n\tpool tank\n\nnfs: nas\n\tpath /mnt/nas\n");
const guest = (text: string) => setupOf({ id: "7", home: "a", tool: "qm", ha: undefined }, text, storages);
const DISK = "scsi0: zfs:vm-7-disk-0,size=8G\n";

/** The replica of DISK, with the time of each snapshot by name. */
function replicas(created: Record<string, number>, size = 8 * 2 ** 30) {
  const snapshots = Object.entries(created).map(([name, time]) => ({
    ...{ name, guid: name, created: time },
    ...{ written: 0, referenced: 0, isHeld: false },
  }));
  const dataset: Dataset = {
    ...{ name: "tank/vm-7-disk-0", size, snapshots, written: 0, used: 0, available: 0, reserved: 0 },
    ...{ origin: undefined, key: undefined, token: undefined },
  };
  return { storages, datasets: new Map([[dataset.name, dataset]]) };
}

test("a snapshot is lost if the replica has only an older one with its name, but not if it is on shared storage", () => {
  const config = guest(
    `${DISK}[same]\n${DISK}snaptime: 100\n[again]\n${DISK}snaptime: 300\n[nas]\nscsi0: nas:7/vm-7-disk-0.qcow2\n`,
  );
  expect(findCorrections(config, replicas({ same: 100, again: 200 })).snapshots).toEqual(["again"]);
});

test("no snapshot is lost on a node whose pool is not imported", () => {
  expect(
    findCorrections(guest(`${DISK}[one]\n${DISK}`), { storages, datasets: new Map() }).snapshots,
  ).toEqual([]);
});

test.each([
  [8 * 2 ** 30 + 4096, []],
  [0, []],
  [1536 * 2 ** 20, ["zfs:vm-7-disk-0,size=1536M"]],
  [2 ** 40, ["zfs:vm-7-disk-0,size=1T"]],
])("a replica of %d bytes corrects a size of 8G to %j", (size, values) => {
  expect(findCorrections(guest(DISK), replicas({}, size)).sizes.map(({ value }) => value)).toEqual(values);
});

test("removing snapshots links their children to their parents, and keeps notes and other sections", () => {
  const text =
    "#note\nparent: c\n\n[a1]\n#first\ncores: 1\n\n[b]\nparent: a1\n\n[c]\nparent: b\n\n[special:cloudinit]\nname: x\n";
  expect(withCorrections(text, { snapshots: ["b", "c"], sizes: [] })).toBe(
    "#note\nparent: a1\n\n[a1]\n#first\ncores: 1\n\n[special:cloudinit]\nname: x\n",
  );
  expect(withCorrections("cores: 1\nparent: c\n\n[c]\ncores: 1\n", { snapshots: ["c"], sizes: [] })).toBe(
    "cores: 1\n",
  );
});

test("a snapshot with the same device loses it too, and one with another device keeps that", () => {
  const config = guest(
    "hostpci0: 01:00\n[same]\nhostpci0: 01:00\n[other]\nhostpci0: mapping=gpu\n[lost]\nhostpci0: 01:00\n",
  );
  const adjustment = {
    key: "hostpci0",
    value: undefined,
    kind: "device",
    summary: { with: "" },
    why: "",
    fix: "",
  } as const;
  expect(adjustSections(config, [adjustment], ["lost"]).map(({ section }) => section)).toEqual(["same"]);
});

const task = (type: string, starttime: number, id = "7") => ({ node: "a", type, id, starttime });

test.each([
  ["is in the task list", [task("qmrollback", 150)], "after the last sync, and starts"],
  ["came before the last sync", [task("qmrollback", 50)], undefined],
  ["was that of another guest", [task("qmstart", 50), task("qmrollback", 150, "8")], undefined],
  ["is older than the task list", [task("qmstart", 150)], "if that happened after the last sync"],
])("the remark about a rollback that %s", (_, tasks, remark) => {
  const remarks = formatRollback(guest("parent: old\nvmgenid: 2\n[old]\nvmgenid: 1\n"), 100_000, tasks);
  expect(remarks).toEqual(remark === undefined ? [] : [expect.stringContaining(remark)]);
});
