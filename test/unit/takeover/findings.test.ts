import { expect, test } from "bun:test";
import { diagnose } from "../../../src/health/diagnose.ts";
import type { MemberFacts } from "../../../src/health/facts.ts";
import type { Takeover } from "../../../src/health/takeovers.ts";
import { clusterOf, OFF, votes } from "../health/cluster-of.ts";

const TAKEOVER: Takeover = {
  ...{ guest: "104", lost: "pve3", keeper: "pve2", takenMs: 9e6, copiedMs: 0, endedMs: 720_000, pools: [] },
  ...{ jobs: [], mustStart: false, stage: "away", kept: [] },
};

/** On pve1, while pve3 is off. */
function said(more: Partial<Takeover> | undefined, keeper: Partial<MemberFacts> = {}): string[] {
  const rest = { quorum: votes([1, 2]), group: [1, 2] };
  const takeovers = {
    schemaVersion: 1 as const,
    takeovers: more ? [{ ...TAKEOVER, ...more }] : [],
    rehearsals: [],
  };
  return diagnose(clusterOf({ pve1: { ...rest, takeovers }, pve2: { ...rest, ...keeper }, pve3: OFF }))
    .filter(({ id }) => id !== "member-away")
    .map(({ level, what, fix }) => `${level}: ${what}. ${fix}`);
}

test("a guest that HA has taken is a danger until somebody looks after its last writes", () => {
  expect(said(undefined, { untriedJobs: [{ guest: "104", target: "pve3" }] })).toEqual([
    "danger: when pve3 is back, Proxmox overwrites what it has of guest 104. before you switch it on: tailmox takeover pve3",
  ]);
  expect(said(undefined, { untriedJobs: [{ guest: "104", target: "pve1" }] })).toEqual([]);
});

test("waiting is no alarm, unless the service is gone or fails", () => {
  expect(said({}, { awaitsLostHosts: true }).join()).toStartWith("advice: what guest 104 last wrote on pve3");
  expect(said({}, { awaitsLostHosts: false }).join()).toStartWith("danger: no member is going to save");
  expect(said({ trouble: "the pool is full" }).join()).toMatch(
    /^danger: .* cannot be saved: the pool is full/,
  );
});

test("what is kept alarms until somebody has looked at it", () => {
  expect(said({ stage: "kept" })).toEqual([
    "danger: 12 min of guest 104 are kept. tailmox takeover --kept 104",
  ]);
  expect(said({ stage: "shown" }).join()).toStartWith("advice: ");
});
