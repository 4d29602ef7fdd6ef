import { expect, test } from "bun:test";
import { longestPauseMs, scheduleError } from "../../../../src/pve/replication/schedule.ts";

const NOW = Date.UTC(2027, 0, 1);
const [HOUR, DAY] = [60, 24 * 60];

test.each([
  ["*/15", 15],
  ["0/20", 20],
  ["30", HOUR],
  ["5/0", HOUR],
  ["*:0/5", 5],
  ["*:*:0/30", 0.5],
  ["22:30", DAY],
  ["2,14:00 UTC", 12 * HOUR],
  ["mon..fri 8..17/2:00", 3 * DAY - 8 * HOUR],
  ["Fri..Monday", 4 * DAY],
  [" sat3:15 ", 7 * DAY],
  ["minutely", 1],
  ["hourly", HOUR],
  ["daily UTC", DAY],
  ["weekly", 7 * DAY],
  ["monthly", 31 * DAY],
  ["quarterly", 92 * DAY],
  ["semi-annually", 184 * DAY],
  ["yearly", 366 * DAY],
  ["sat *-1..7 15:00", 35 * DAY],
  ["*-02-29", 1461 * DAY],
  // Proxmox skips the start of an hour or a day if a step jumps over it.
  ["*/7", 11],
  ["*/5:00", 9 * HOUR],
  ["0..23/5:00", 5 * HOUR],
])("%p is accepted, and pauses for up to %p minutes", (schedule, minutes) => {
  expect(scheduleError(schedule, NOW)).toBeUndefined();
  expect(longestPauseMs(schedule, NOW)).toBe(minutes * 60_000);
});

test.each([
  "",
  "UTC",
  "*/0",
  "61",
  "*/75",
  "thurs",
  "mon 0 0",
  "13-1",
  "25:00:00",
  "*/5 * * * *",
  `${"1,".repeat(64)}1`,
])("%p is refused with examples", (schedule) => {
  expect(longestPauseMs(schedule, NOW)).toBeUndefined();
  expect(scheduleError(schedule, NOW)).toContain("Valid examples");
});

test.each([
  ["*/60", "*:00"],
  ["0/180", "*/3:00"],
  ["sat */1440", "sat 0:00"],
  ["21..5:30", "21..23,0..5:30"],
  ["*/10,5", "0/10,5"],
  ["mon-fri 9-18:00", "mon..fri 9..18:00"],
  ["Daily", "daily"],
])("%p is refused, and %p is suggested", (schedule, meant) => {
  expect(longestPauseMs(schedule, NOW)).toBeUndefined();
  expect(scheduleError(schedule, NOW)).toEndWith(`You may mean "${meant}"`);
});

test("an hour that is too large is refused, although Proxmox would run the job and read it as minutes", () => {
  expect(longestPauseMs("24:00", NOW)).toBe(HOUR * 60_000);
  expect(scheduleError("24:00", NOW)).toMatch(/MINUTE:SECOND.*"0:00"$/);
  expect(scheduleError("*/24:15", NOW)).toEndWith('"0:15"');
});

test.each(["2-30", "2024-*-1 3:00", "2027-6-1"])("%p is refused because it does not repeat", (schedule) => {
  expect(scheduleError(schedule, NOW)).toContain("does not repeat");
});
