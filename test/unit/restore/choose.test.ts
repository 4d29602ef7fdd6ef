import { afterAll, beforeAll, expect, setSystemTime, test } from "bun:test";
import { localTime } from "../../../src/format.ts";
import { choosePoint, explainChoice } from "../../../src/versions/choose.ts";
import { configAt } from "../../../src/versions/config-at.ts";
import { parseTime } from "../../../src/versions/times.ts";
import type { Version } from "../../../src/versions/version.ts";

// It is a Wednesday.
beforeAll(() => setSystemTime(new Date("2026-01-07T20:10")));
afterAll(() => setSystemTime());

test.each([
  ["Yesterday", "2026-01-06 23:59"],
  ["8:05", "2026-01-07 08:05"],
  ["23:00", "2026-01-06 23:00"],
  ["yesterday at 2pm", "2026-01-06 14:00"],
  ["12:30 am yesterday", "2026-01-06 00:30"],
  ["mon noon", "2026-01-05 12:00"],
  ["last wednesday", "2025-12-31 23:59"],
  ["2h", "2026-01-07 18:10"],
  ["an hour ago", "2026-01-07 19:10"],
  ["3 days ago", "2026-01-04 20:10"],
  ["90 min", "2026-01-07 18:40"],
  ["2025-12-28T03:00", "2025-12-28 03:00"],
  ["2025-12-28 03:00:15", "2025-12-28 03:00"],
  ["28.12.", "2025-12-28 23:59"],
  ["Dec 28, 2024 9am", "2024-12-28 09:00"],
  ["2nd january", "2026-01-02 23:59"],
])('"%s" ends at %s', (words, until) => {
  expect(localTime(parseTime(words)?.untilMs ?? 0)).toBe(until);
});

test.each(["", "3/4", "2025-02-30", "24:00", "13pm", "9:5", "5", "2 months ago", "before-monday"])(
  '"%s" is no time',
  (words) => {
    expect(parseTime(words)).toBeUndefined();
  },
);

function point(name: string, time: string, isOfDeleted = false): Version {
  const rest = { guest: "100", on: [], bytes: 0, text: "", disks: [], isOfDeleted };
  return { ...rest, name, snapshot: name, kind: "snapshot", tool: "qm", timeMs: new Date(time).getTime() };
}

const POINTS = [
  point("late", "2026-01-07T14:05:30"),
  point("monday", "2026-01-07T08:05"),
  point("night", "2026-01-06T23:47"),
  point("old", "2020-12-28T03:00"),
  point("deleted", "2018-01-01T03:00", true),
];

test.each([
  ["monday", "monday"],
  ["14:04", "monday"],
  ["today 14:05", "late"],
  ["today", "late"],
  ["yesterday", "night"],
  ["2021-01-01", "old"],
  ["2018-01-01", "deleted"],
])("%s chooses %s", (word, name) => {
  expect(choosePoint(POINTS, "100", word).name).toBe(name);
});

test.each([
  ["today", true, /could mean late \(.* 14:05\), monday \(.* 08:05\)$/],
  ["2021-01-01", true, /the last one before that time is old \(2020-12-28 03:00\)/],
  ["2019-01-01", false, /2019-01-01 23:59, and none is that old/],
  ["2026-12-28", false, /in the future/],
  ["12/28", false, /neither the name of a point nor a time/],
])('"%s" is refused (for a deletion: %p)', (word, isExact, likely) => {
  expect(() => choosePoint(POINTS, "100", word, isExact)).toThrow(
    expect.objectContaining({ code: "E_NO_POINT", likely: expect.stringMatching(likely) }),
  );
});

test("a time is explained, and a name is not", () => {
  expect(
    ["yesterday", "monday"].flatMap((word) => explainChoice(word, choosePoint(POINTS, "100", word))),
  ).toEqual(['"yesterday" means the newest point up to 2026-01-06 23:59, which is night, from 20 h ago']);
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
