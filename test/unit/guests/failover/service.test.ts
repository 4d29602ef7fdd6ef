import { expect, test } from "bun:test";
import { nextStream } from "../../../../src/guests/failover/save.ts";
import { findSaved } from "../../../../src/guests/failover/saved-data.ts";
import { resumableJobs } from "../../../../src/guests/failover/service.ts";
import { withNewRecords } from "../../../../src/guests/failover/steps.ts";
import { parseSections } from "../../../../src/pve/files/section-file.ts";
import { isFencing } from "../../../../src/pve/ha/memory.ts";
import { untriedJobs } from "../../../../src/pve/replication/state.ts";
import { type Failover, nameOf, parseFailovers } from "../../../../src/pve/state/failovers.ts";
import type { Dataset } from "../../../../src/pve/zfs/datasets.ts";

const TAKEOVER: Failover = {
  ...{ guest: "100", lost: "a", keeper: "b", takenMs: 1_798_000_000_000, copiedMs: 0, pools: ["p"] },
  ...{ jobs: ["100-0", "100-1"], mustStart: false, stage: "away", kept: [] },
};

/** As they are before Proxmox has turned them round. The owner has disabled the last one. */
const JOBS = ["b", "c", "d"]
  .map((to, n) => `local: 100-${n}\n\ttarget ${to}\n\tsource a\n\tdisable\n\n`)
  .join("");

test("a job is enabled only if tailmox disabled it, and it leads to no host that is awaited", () => {
  const cluster = { jobs: parseSections(JOBS), homes: new Map([["100", "b"]]) };
  const free = (...open: Failover[]) =>
    resumableJobs(cluster, TAKEOVER, open).map(({ id, target }) => `${id} to ${target}`);
  expect(free(TAKEOVER)).toEqual(["100-1 to c"]);
  expect(free()).toEqual(["100-0 to a", "100-1 to c"]);
  expect(free({ ...TAKEOVER, lost: "b" })).toEqual([]);
});

test("a member takes on the open takeovers of this lost host, and leaves all others as they are", () => {
  const others: Failover[] = [
    { ...TAKEOVER, stage: "kept" },
    { ...TAKEOVER, guest: "200", lost: "d" },
  ];
  const cluster = { here: { name: "c" }, jobs: [], homes: new Map(), storages: [] };
  const after = withNewRecords([...others, TAKEOVER], cluster, "a", { placed: [], byHa: [] });
  expect(after).toEqual([...others, { ...TAKEOVER, keeper: "c" }]);
});

test("a job that has not run from the guest's new home is going to roll the old one back", () => {
  const jobs = parseSections("local: 100-0\n\ttarget b\n\tsource a\n");
  const untried = (state: object) => untriedJobs("b", new Map([["100", "b"]]), jobs, JSON.stringify(state));
  expect(untried({})).toEqual([{ guest: "100", target: "a" }]);
  expect(untried({ 100: { "local/a": { fail_count: 2 } } })).toHaveLength(1);
  expect(untried({ 100: { "local/a": { last_sync: 5 } } })).toEqual([]);
});

test.each([
  ["online", "started", false],
  ["fence", "started", true],
  ["online", "fence", true],
  ["online", "recovery", true],
])("is HA about to take the guest of a host that is %s, in state %s?", (node, state, expected) => {
  const memory = { node_status: { a: node }, service_status: { "vm:100": { node: "a", state } } };
  expect(isFencing(JSON.stringify(memory), "a")).toBe(expected);
  expect(isFencing(JSON.stringify(memory), "b")).toBe(false);
});

/** Snapshots by what was written before each; a name is its guid. */
function volume(snapshots: Readonly<Record<string, number>>): Dataset {
  return {
    ...{ name: "p/v", written: 0, used: 0, available: 0, reserved: 0 },
    ...{ origin: undefined, key: undefined, token: undefined },
    snapshots: Object.entries(snapshots).map(([name, written]) => ({
      ...{ name, guid: name, written },
      ...{ referenced: 100, isHeld: false },
    })),
  };
}

test("the guest's own snapshots after the copy are saved, but none of a job; without a write nothing is", () => {
  const lost = volume({ __replicate_1: 9, __replicate_2: 1, own: 1, pin: 1 });
  expect(nextStream(lost, volume({ __replicate_1: 9 }))?.args).toEqual([
    "-c",
    "-i",
    "p/v@__replicate_1",
    "p/v@own",
  ]);
  expect(nextStream(lost, volume({ own: 2 }))?.args).toEqual(["-c", "-i", "p/v@own", "p/v@pin"]);
  expect(nextStream(volume({ __replicate_1: 9, pin: 0 }), volume({ __replicate_1: 9 }))).toBeUndefined();
});

test("what is kept of a guest that was taken over twice goes only by its whole name", () => {
  const first: Failover = { ...TAKEOVER, stage: "kept" };
  const second = { ...first, takenMs: first.takenMs + 1_000 };
  expect(findSaved([first], "100")).toBe(first);
  expect(() => findSaved([first, second], "100")).toThrow("has 2 saved sets of unreplicated changes");
  expect(findSaved([first, second], nameOf(second))).toBe(second);
  expect(() => findSaved([TAKEOVER], "100")).toThrow('no unreplicated changes have been saved for "100" yet');
});

test("a record cannot have --delete destroy a guest's disk", () => {
  const parse = (dataset: string) => {
    const takeovers = [{ ...TAKEOVER, kept: [{ node: "b", dataset, bytes: 1 }] }];
    return parseFailovers(JSON.stringify({ schemaVersion: 1, takeovers, rehearsals: [] }));
  };
  expect(parse("p/kept-100-vm-100-disk-0")).toBeDefined();
  expect(parse("p/vm-100-disk-0")).toBeUndefined();
});
