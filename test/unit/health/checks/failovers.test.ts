import { expect, test } from "bun:test";
import type { InspectedNode } from "../../../../src/cluster/inspection/inspected.ts";
import { diagnose } from "../../../../src/health/diagnose.ts";
import { decodeFailover, type StoredFailover } from "../../../../src/state/records/failover-format.ts";
import { clusterOf, OFF, votes } from "../cluster-of.ts";

const FAILOVER: StoredFailover = {
  ...{ guest: "104", lost: "pve3", keeper: "pve2", takenMs: 9e6, copiedMs: 0, endedMs: 720_000, pools: [] },
  ...{ jobs: [], mustStart: false, stage: "away", kept: [] },
};

/** On pve1, while pve3 is off. */
function said(more: Partial<StoredFailover> | undefined, keeper: Partial<InspectedNode> = {}): string[] {
  const rest = { quorum: votes([1, 2]), group: [1, 2] };
  const failovers = { records: more ? [decodeFailover({ ...FAILOVER, ...more })] : [], tests: [] };
  return diagnose(clusterOf({ pve1: { ...rest, failovers }, pve2: { ...rest, ...keeper }, pve3: OFF }))
    .filter(({ id }) => id !== "member-away")
    .map(({ level, what, fix }) => `${level}: ${what}. ${fix}`);
}

test("a guest that HA has recovered is a danger until its unreplicated changes are protected", () => {
  expect(said(undefined, { untriedJobs: [{ guest: "104", target: "pve3" }] })).toEqual([
    "danger: pve3 may have changes to guest 104 that were never replicated. before you power on pve3, run on another node: tailmox failover pve3",
  ]);
  expect(said(undefined, { untriedJobs: [{ guest: "104", target: "pve1" }] })).toEqual([]);
});

test("waiting for a failed node raises no alarm, unless the service is missing or fails", () => {
  expect(said({}, { hasFailoverService: true }).join()).toStartWith(
    "advice: the unreplicated changes of guest 104 on pve3",
  );
  expect(said({}, { hasFailoverService: false }).join()).toStartWith("danger: no node is set up to save");
  expect(said({ trouble: "the pool is full" }).join()).toMatch(
    /^danger: .* cannot be saved: the pool is full/,
  );
});

test("saved data raises an alarm until the user has inspected it", () => {
  expect(said({ stage: "kept" })).toEqual([
    "danger: unreplicated data has been saved: changes from guest 104 since 1970-01-01 00:00 UTC. inspect it: tailmox failover --unreplicated 104",
  ]);
  expect(said({ stage: "shown" }).join()).toStartWith("advice: ");
});

test("a guest that ran twice is a danger until the user has inspected the other instance's data", () => {
  expect(said({ stage: "kept", ranTwice: true })[0]).toStartWith(
    "danger: guest 104 ran on two nodes at once",
  );
  expect(said({ stage: "shown", ranTwice: true }).join()).not.toContain("danger");
});

const PROTECTED = {
  isNeeded: true,
  isRunning: true,
  isComparisonBroken: false,
  holdErrors: "",
  copyErrors: "",
  held: [],
};

test("a node without the protection is a danger also when it is back, and the advice to replicate names the loss", () => {
  const failedCopies = [{ guest: "104", target: "pve3", times: 1, error: "", lastMs: 0 }];
  const findings = (isRunning: boolean) =>
    diagnose(
      clusterOf({
        pve2: { failedCopies, untriedJobs: [{ guest: "104", target: "pve3" }] },
        pve3: { protection: { ...PROTECTED, isRunning } },
      }),
    );
  expect(findings(false).map(({ id }) => id)).toEqual(["rollback-ahead", "unprotected", "replication"]);
  expect(findings(false).at(-1)?.fix).toContain("erases any changes that exist only on pve3");
  expect(findings(true).map(({ id }) => id)).toEqual(["replication"]);
});

test.each([
  [
    { held: [{ guest: "104", isOwn: true, state: "waiting", reason: "pve3 is offline" }] },
    "advice hold-waiting",
  ],
  [
    { held: [{ guest: "104", isOwn: false, state: "failed", reason: "it is locked" }] },
    "danger hold-stalled",
  ],
  [{ copyErrors: "No space left on device" }, "danger changes-unprotected"],
  [{ isComparisonBroken: true }, "danger hold-stalled"],
  [{ holdErrors: "out of space" }, "danger hold-failed"],
] as const)("holds that are not released are reported: %j", (more, expected) => {
  const findings = diagnose(clusterOf({ pve2: { protection: { ...PROTECTED, ...more } } }));
  expect(findings.map(({ level, id }) => `${level} ${id}`)).toEqual([expected]);
});

test.each([
  ["deleted", "the disks of the deleted guest 104 take space on pve2"],
  ["restore", "the state of guest 104 from before a restore takes space on pve2"],
] as const)("data that is kept with the reason %p is only advice about its space", (reason, what) => {
  const kept = [1e9, 2e9].map((bytes) => ({ node: "pve2", dataset: `rpool/kept-${bytes}`, bytes }));
  for (const stage of ["kept", "shown"] as const)
    expect(said({ stage, reason, kept })).toEqual([`advice: ${what}. tailmox restore 104 --list`]);
});
