import { expect, test } from "bun:test";
import {
  type InitialSync,
  initialSyncs,
  isWithin,
  timeWindow,
} from "../../../src/state/records/initial-syncs.ts";

const NOW = 1_800_000_000_000;
const HOUR = 3_600_000;

function queue(...copies: Partial<InitialSync>[]): string {
  const one = { guest: "101", target: "pve2", askedMs: 0, stage: "sending", datasets: [], sent: [] };
  const figures = { totalBytes: 200e9, leftBytes: 120e9, mbit: 10 };
  return JSON.stringify({
    schemaVersion: 1,
    writtenMs: NOW,
    copies: copies.map((more) => ({ ...one, ...figures, ...more })),
  });
}

test("the time that a sync needs includes the syncs before it, and its time window", () => {
  const only = "23:00-07:00";
  expect(initialSyncs(queue({ only }, { only, stage: "queued" }), NOW).map(({ words }) => words)).toEqual([
    "40 % of 200 GB, needs about 4 days, sending only during 23:00-07:00",
    "40 % of 200 GB, queued, needs about 7 days, sending only during 23:00-07:00",
  ]);
});

test("a link that is down for a night needs no fix, but one that is down for a day, a full pool and a dead service do", () => {
  const fixOf = (copy: Partial<InitialSync>, nowMs = NOW) => initialSyncs(queue(copy), nowMs)[0]?.fix;
  expect(fixOf({ trouble: { sinceMs: NOW - 9 * HOUR, what: "off" } })).toBeNull();
  expect(fixOf({ trouble: { sinceMs: NOW - 24 * HOUR, what: "off" } })).toBe("tailmox check pve2");
  expect(fixOf({ trouble: { sinceMs: NOW, what: "full", fix: "make room" } })).toBe("make room");
  expect(fixOf({ limitMbit: 5, schedule: "*/5" }, NOW + HOUR)).toBe(
    "tailmox replicate 101 pve2 --rate 5mbit --schedule '*/5'",
  );
});

test("a node that was off for a day has time to start its service", () => {
  expect(initialSyncs(queue({}), NOW + 24 * HOUR, 60_000)[0]?.fix).toBeNull();
});

test("a time window may cross midnight, and excludes its end", () => {
  const at = (time: string) => isWithin("23:00-07:00", new Date(`2026-01-01T${time}`));
  expect(["22:59", "23:00", "00:00", "06:59", "07:00"].map(at)).toEqual([false, true, true, true, false]);
  for (const text of ["23-7", "25:00-07:00", "7:00-07:00"])
    expect(timeWindow.safeParse(text).success).toBe(false);
});
