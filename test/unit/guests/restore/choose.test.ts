import { expect, test } from "bun:test";
import { choosePoint } from "../../../../src/guests/restore/choose.ts";
import { configAt } from "../../../../src/guests/restore/config-at.ts";
import type { Point } from "../../../../src/guests/restore/points.ts";

function point(name: string, daysAgo: number, hour: number): Point {
  const date = new Date();
  date.setDate(date.getDate() - daysAgo);
  const rest = { guest: "100", on: [], bytes: 0, text: "", disks: [], isOfDeleted: false };
  return { ...rest, name, kind: "snapshot", tool: "qm", timeMs: date.setHours(hour, 5) };
}

const old = { ...point("old", 0, 0), timeMs: new Date(2020, 11, 28, 3, 0).getTime() };
const POINTS = [point("late", 0, 14), point("early", 0, 8), point("night", 1, 3), old];

test.each([
  ["early", "early"],
  ["8:05", "early"],
  ["today 14:05", "late"],
  ["Yesterday", "night"],
  ["2020-12-28", "old"],
  ["2020-12-28T03:00", "old"],
])("%s chooses %s", (word, name) => {
  expect(choosePoint(POINTS, "100", word).name).toBe(name);
});

test.each([
  ["today", /could mean late \(.* 14:05\), early \(.* 08:05\)$/],
  ["2021-01-01", /the last one before that time is old \(2020-12-28 03:00\)/],
  ["2019-01-01", /none is that old/],
  ["12/28", /neither the name of a point nor a time/],
  ["", /neither the name of a point nor a time/],
])('"%s" is never guessed', (word, likely) => {
  expect(() => choosePoint(POINTS, "100", word)).toThrow(
    expect.objectContaining({ code: "E_NO_POINT", likely: expect.stringMatching(likely) }),
  );
});

test("the configuration of a snapshot loses its memory and the pending changes, and keeps what fits the node", () => {
  const section =
    "[a]\n#then\ncores: 1\nhostpci0: 01:00\nnet0: virtio=BC:24:11:00:00:01,bridge=vmbr0\nnet1: virtio=BC:24:11:00:00:02,bridge=vmbr0\n" +
    "runningmachine: pc\nscsi0: z:vm-1-disk-0\nsnaptime: 5\nvmstate: z:vm-1-state-a\n";
  const present =
    "#notes\ncores: 4\nnet0: virtio=BC:24:11:00:00:01,bridge=vmbr9\nnet1: virtio=BC:24:11:00:00:03,bridge=vmbr9\n" +
    `scsi0: z:vm-1-disk-0\nscsi1: z:vm-1-disk-1\n\n[PENDING]\ncores: 8\n\n${section}`;
  expect(configAt(present, "a", present, ["hostpci0"])).toBe(
    "#notes\ncores: 1\nnet0: virtio=BC:24:11:00:00:01,bridge=vmbr9\nnet1: virtio=BC:24:11:00:00:02,bridge=vmbr0\n" +
      `parent: a\nscsi0: z:vm-1-disk-0\nunused0: z:vm-1-disk-1\n\n${section}`,
  );
});
