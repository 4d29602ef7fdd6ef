import { expect, test } from "bun:test";
import { listedFailover } from "../../../src/failover/listing.ts";
import { closeFailover, type Failover } from "../../../src/state/records/failovers.ts";

const FAILOVER: Failover = {
  guest: "100",
  fromNode: "pve1",
  serviceNode: "pve2",
  takenMs: Date.UTC(2026, 11, 25, 17, 12, 3),
  copiedMs: Date.UTC(2026, 11, 25, 17),
  pools: ["rpool/data"],
  jobs: ["100-0"],
  cause: "failover",
  stage: "saving",
  start: { state: "pending", attempts: 2 },
  obstacle: { kind: "no space", message: "rpool has no space left" },
  savedDisks: [{ node: "pve1", dataset: "rpool/data/kept-100-disk-0", bytes: 5, origin: "7" }],
  oldDisks: ["local:100/vm-100-disk-1.raw"],
};

test("a failover has the fields that the page on scripting lists, and none of the record's own", () => {
  expect(listedFailover(FAILOVER)).toEqual({
    name: "100-20261225-171203",
    guest: "100",
    node: "pve1",
    cause: "failover",
    state: "saving",
    time: 1_798_218_723,
    dataTime: 1_798_218_000,
    backup: null,
    start: { state: "pending", error: null },
    obstacle: "rpool has no space left",
    failedBack: false,
    savedDisks: [{ node: "pve1", volume: "rpool/data/kept-100-disk-0", bytes: 5, isWholeDisk: false }],
    originalDisks: [],
  });
});

test("a finished failover lists the disks that stay on the node, and a start that was given up", () => {
  expect(listedFailover(closeFailover(FAILOVER))).toMatchObject({
    state: "finished",
    start: { state: "given up", error: expect.any(String) },
    obstacle: null,
    originalDisks: ["local:100/vm-100-disk-1.raw"],
  });
});
