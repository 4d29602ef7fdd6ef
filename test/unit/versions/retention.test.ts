import { expect, test } from "bun:test";
import { parseSections } from "../../../src/pve/files/section-file.ts";
import { setupOf } from "../../../src/pve/guests/guest.ts";
import { whyNoPoints } from "../../../src/restore/scheduled/eligible.ts";
import { KEEP_DELETED, RESTORE_POINTS } from "../../../src/state/settings/keys.ts";
import { isDue, surplusOf } from "../../../src/versions/retention.ts";

function retention(text: string) {
  const value = RESTORE_POINTS.schema.parse(text);
  if (value === "off") throw new Error("it is off");
  return value;
}

/** The times are local ones. */
const at = (time: string) => new Date(time).getTime();
const point = (name: string) => ({ name, timeMs: at(name) });

/** `times` are in the order in which the points were taken. */
function keptOf(text: string, times: readonly string[], now = times.at(-1) ?? ""): string[] {
  const surplus = surplusOf(retention(text), times.map(point), at(now));
  return times.filter((time) => !surplus.some(({ name }) => name === time));
}

const january = (...days: number[]) => days.map((day) => `2026-01-${String(day).padStart(2, "0")}T03:00`);
const range = (from: number, to: number) => Array.from({ length: to - from + 1 }, (_, index) => from + index);

test.each([
  ["keep-daily=7,keep-weekly=4", "daily"],
  ["keep-yearly=1, keep-hourly=2", "hourly"],
  ["keep-last=3,keep-hourly=0,keep-monthly=1", "monthly"],
] as const)("%s takes a point %s", (text, period) => {
  expect(retention(text).period).toBe(period);
});

test.each([
  ["keep-last=3", "how often"],
  ["keep-daily=0", "how often"],
  ["keep-daily=1,keep-daily=2", "twice"],
  ...["", "on", "keep-all=1", "keep-daily=-1", "keep-daily=1.5", "keep-daily=7,"].map((text) => [
    text,
    "expected off",
  ]),
])('the retention "%s" is refused', (text, words) => {
  expect(RESTORE_POINTS.schema.safeParse(text).error?.issues[0]?.message).toContain(words);
});

test("deleted guests are kept for at least a day", () => {
  const parsed = ["forever", "30d", "1d", "23h", "0", "30", "1M"].map(
    (text) => KEEP_DELETED.schema.safeParse(text).data,
  );
  expect(parsed).toEqual([Infinity, 30 * 86_400_000, 86_400_000, undefined, undefined, undefined, undefined]);
});

test.each([
  ["keep-hourly=1", "2026-01-05T09:45", "2026-01-05T10:44", "2026-01-05T10:45"],
  ["keep-daily=1", "2026-01-05T23:00", "2026-01-05T00:01", "2026-01-05T23:45"],
  ["keep-weekly=1", "2025-12-28T23:45", "2026-01-04T23:44", "2026-01-04T23:45"],
  ["keep-monthly=1", "2026-01-01T00:00", "2026-01-31T23:44", "2027-01-01T00:00"],
  ["keep-yearly=1", "2026-01-01T00:00", "2026-12-31T23:44", "2027-01-01T00:00"],
])("with %s, a point from %s counts at %s, but not at %s", (text, taken, same, next) => {
  expect(isDue(retention(text), [point(taken)], at(same))).toBe(false);
  expect(isDue(retention(text), [point(taken)], at(next))).toBe(true);
});

test("the options add up, and a week with a daily point does not count again", () => {
  // The 19th and the 26th are Mondays.
  expect(keptOf("keep-daily=3,keep-weekly=2", january(...range(1, 27)))).toEqual(january(11, 18, 25, 26, 27));
  expect(
    keptOf("keep-last=2,keep-daily=1", [...january(1, 2, 3), "2026-01-03T04:00", "2026-01-03T05:00"]),
  ).toEqual([...january(2), "2026-01-03T04:00", "2026-01-03T05:00"]);
});

test("pruning after every point still leaves the older weeks and months", () => {
  let times: string[] = [];
  for (let day = 0; day < 100; day++) {
    const time = `${new Date(Date.UTC(2026, 0, 1 + day)).toISOString().slice(0, 10)}T03:00`;
    times = keptOf("keep-daily=2,keep-weekly=2,keep-monthly=2", [...times, time]);
  }
  // Only Sundays outlast their week, so the last Sunday stands for a month.
  expect(times.map((time) => time.slice(5, 10))).toEqual([
    "01-25",
    "02-22",
    "03-29",
    "04-05",
    "04-09",
    "04-10",
  ]);
});

test("a clock that jumps ahead costs one point, and its own point stays when it is right again", () => {
  const ahead = keptOf("keep-daily=4", [...january(1, 2, 3, 4), "2036-01-01T03:00"]);
  expect(ahead).toEqual([...january(2, 3, 4), "2036-01-01T03:00"]);
  expect(keptOf("keep-daily=4", [...ahead, ...january(5)])).toEqual([...ahead, ...january(5)]);
});

test("the points of a clock that was behind go one by one", () => {
  const wrong = ["2020-01-01T03:00", "2020-01-02T03:00", "2020-01-03T03:00"];
  const before = [...january(1, 2, 3), ...wrong];
  expect(keptOf("keep-daily=3", before)).toEqual(before);
  expect(keptOf("keep-daily=3", [...before, ...january(7)])).toEqual([
    ...january(2, 3),
    ...wrong.slice(1),
    ...january(7),
  ]);
});

test.each([
  [
    "qm",
    "scsi0: zfs:vm-100-disk-0\nide2: local:iso/a.iso,media=cdrom\nunused0: lvm:vm-100-disk-1",
    undefined,
  ],
  ["pct", "rootfs: thick:vm-100-disk-0\nmp0: /tank,mp=/data", "rootfs is on the storage thick"],
  ["pct", "rootfs: lvm:vm-100-disk-0\nmp0: /tank,mp=/data", undefined],
  ["qm", "scsi0: lvm:vm-100-disk-0\nscsi1: zfs:vm-100-disk-1,replicate=0", undefined],
  ["pct", "rootfs: zfs:subvol-100-disk-0\nmp0: /nfs,mp=/data,shared=1", undefined],
  ["qm", "scsi0: zfs:vm-101-disk-0", "belongs to another guest"],
  ["pct", "rootfs: zfs:subvol-100-disk-0\nmp0: /dev/sdb1,mp=/data", "mp0 is the passed-through disk"],
  ["qm", "scsi0: zfs:vm-100-disk-0\nscsi1: /dev/sdb,backup=0", "scsi1 is the passed-through disk /dev/sdb"],
  ["qm", "scsi0: zfs:vm-100-disk-0\nefidisk0: lvm:vm-100-disk-1", "efidisk0 is on the storage lvm"],
  [
    "qm",
    "scsi0: thick:vm-100-disk-0\n[old]\nscsi0: thick:vm-100-disk-0",
    "get the command: tailmox replicate",
  ],
] as const)("whether a guest of %s with %j can have points", (tool, text, words) => {
  const storages = parseSections(
    "zfspool: zfs\n\tpool rpool/data\n\nlvmthin: lvm\n\tvgname pve\n\nlvm: thick\n\tvgname big\n",
  );
  const unfit = whyNoPoints(setupOf({ id: "100", home: "pve1", tool, ha: undefined }, text, storages));
  expect(unfit && `${unfit.why}; ${unfit.instead}`).toEqual(words && expect.stringContaining(words));
});
