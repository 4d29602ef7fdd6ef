import { expect, test } from "bun:test";
import { resumableJobs } from "../../../src/activity/pauses.ts";
import { withNewRecords } from "../../../src/failover/steps.ts";
import { findSaved } from "../../../src/failover/unreplicated/saved-data.ts";
import { usableState } from "../../../src/host/state-file.ts";
import { parseSections } from "../../../src/pve/files/section-file.ts";
import { isFencing } from "../../../src/pve/ha/memory.ts";
import { untriedJobs } from "../../../src/pve/replication/state.ts";
import { encodeFailover, FAILOVERS_STATE } from "../../../src/state/records/failover-format.ts";
import {
  closeFailover,
  type Failover,
  type FailoverRecord,
  nameOf,
} from "../../../src/state/records/failovers.ts";
import { nextStream } from "../../../src/storage/zfs/save.ts";
import type { Dataset } from "../../../src/storage-tools/zfs/datasets.ts";

const FAILOVER: Failover = {
  ...{ guest: "100", fromNode: "a", serviceNode: "b", takenMs: 1_798_000_000_000, copiedMs: 0, pools: ["p"] },
  ...{ jobs: ["100-0", "100-1"], cause: "failover", stage: "away", savedDisks: [] },
};

/** Proxmox has not reversed these jobs yet. The user has disabled the last one. */
const JOBS = ["b", "c", "d"]
  .map((to, n) => `local: 100-${n}\n\ttarget ${to}\n\tsource a\n\tdisable\n\n`)
  .join("");

test("a job is enabled only if tailmox disabled it, and no record is waiting for its target", () => {
  const cluster = { jobs: parseSections(JOBS), homes: new Map([["100", "b"]]) };
  const free = (...open: FailoverRecord[]) =>
    resumableJobs(cluster, FAILOVER, open).map(({ id, target }) => `${id} to ${target}`);
  expect(free(FAILOVER)).toEqual(["100-1 to c"]);
  expect(free()).toEqual(["100-0 to a", "100-1 to c"]);
  expect(free({ ...FAILOVER, fromNode: "b" })).toEqual([]);
});

test("a node takes over the open records of this failed node, and leaves all others unchanged", () => {
  const others: FailoverRecord[] = [closeFailover(FAILOVER), { ...FAILOVER, guest: "200", fromNode: "d" }];
  const cluster = { here: { name: "c" }, jobs: [], homes: new Map(), storages: [] };
  const after = withNewRecords([...others, FAILOVER], cluster, "a", { placed: [], byHa: [] });
  expect(after).toEqual([...others, { ...FAILOVER, serviceNode: "c" }]);
});

test("a job that has not run from the guest's new node is going to roll the old node back", () => {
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
])("whether HA is fencing a node that is %s, with a guest in state %s", (node, state, expected) => {
  const memory = { node_status: { a: node }, service_status: { "vm:100": { node: "a", state } } };
  expect(isFencing(JSON.stringify(memory), "a")).toBe(expected);
  expect(isFencing(JSON.stringify(memory), "b")).toBe(false);
});

/** Each snapshot is given with the bytes written before it. Its name is also its guid. */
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

test("the guest's own snapshots since the last sync are saved, but not those of a job, and nothing without a write", () => {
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

test("the saved data of a guest that was failed over twice is found only by its full name", () => {
  const first: FailoverRecord = closeFailover(FAILOVER);
  const second = { ...first, takenMs: first.takenMs + 1_000 };
  expect(findSaved([first], "100")).toBe(first);
  expect(() => findSaved([first, second], "100")).toThrow("has 2 saved sets of unreplicated changes");
  expect(findSaved([first, second], nameOf(second))).toBe(second);
  expect(() => findSaved([FAILOVER], "100")).toThrow('no unreplicated changes have been saved for "100" yet');
});

test("a record cannot make --delete destroy a guest's disk", () => {
  const parse = (dataset: string) => {
    const takeovers = [{ ...encodeFailover(FAILOVER), kept: [{ node: "b", dataset, bytes: 1 }] }];
    return usableState(FAILOVERS_STATE, JSON.stringify({ schemaVersion: 1, takeovers, rehearsals: [] }));
  };
  expect(parse("p/kept-100-vm-100-disk-0")).toBeDefined();
  expect(parse("p/vm-100-disk-0")).toBeUndefined();
});
