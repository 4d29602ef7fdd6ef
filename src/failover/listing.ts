/** What `tailmox failover --json` prints of the records. Scripts read these fields, so they do not follow the stored ones. */

import {
  describeObstacle,
  type FailoverRecord,
  isOfOutage,
  isOpen,
  isWholeDisk,
  nameOf,
  oldDisksOf,
} from "../state/records/failovers.ts";
import type { TestFailover } from "../state/records/scheduled-tests.ts";

const STATES = {
  away: "waiting",
  saving: "saving",
  saved: "saved",
  closed: "finished",
  inspected: "finished",
} as const;

/** An entry of `failovers`. Its times are in seconds since 1970. */
export function listedFailover(record: FailoverRecord) {
  const start = isOfOutage(record) ? record.start : undefined;
  return {
    name: nameOf(record),
    guest: record.guest,
    node: record.fromNode,
    cause: record.cause,
    state: STATES[record.stage],
    time: record.takenMs / 1000,
    dataTime: record.copiedMs / 1000,
    backup: record.backup ?? null,
    start: start ? { state: start.state, error: start.error ?? null } : null,
    obstacle: isOpen(record) && record.obstacle ? describeObstacle(record.obstacle) : null,
    failedBack: isOfOutage(record) && record.failedBack === true,
    savedDisks: record.savedDisks.map((disk) => ({
      node: disk.node,
      volume: disk.dataset,
      bytes: disk.bytes,
      isWholeDisk: isWholeDisk(disk),
    })),
    originalDisks: oldDisksOf(record),
  };
}

/** An entry of `testFailovers`, and the result of `failover --test`. */
export function listedTest({ node, atMs, guests }: TestFailover) {
  return {
    node,
    atMs,
    guests: guests.map(({ guest, on, ok, words, startMs, ageMs }) => ({
      guest,
      on,
      ok,
      message: words,
      startMs,
      ageMs,
    })),
  };
}
