import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { formatState, parseState } from "../../../../src/host/state-file.ts";
import {
  decodeFailover,
  encodeFailover,
  FAILOVERS_STATE,
  type StoredFailover,
} from "../../../../src/state/records/failover-format.ts";
import { isOpen, waitsForSpace } from "../../../../src/state/records/failovers.ts";

const { constant, constantFrom: oneOf } = fc;
const some = (fields: Record<string, fc.Arbitrary<unknown>>) => fc.record(fields, { requiredKeys: [] });
const merged = (...parts: fc.Arbitrary<object>[]) =>
  fc.tuple(...parts).map((all): object => Object.assign({}, ...all));

const DISK = { node: "pve2", dataset: "tank/kept-100-20270101-000000-vm-100-disk-0", bytes: 5 };
const CONFIRMED = {
  on: "pve2",
  changes: ["usb0"],
  risks: ["alive"],
  changeHardware: true,
  bridges: [["a", "b"]],
};
const [OPEN, CLOSED] = [oneOf("away", "saving", "saved"), oneOf("kept", "shown")];

const data = merged(
  constant({ guest: "100", lost: "pve1", keeper: "pve2", pools: ["tank"], jobs: [], mustStart: false }),
  fc.record({
    takenMs: fc.nat(),
    copiedMs: fc.nat(),
    kept: fc.subarray([DISK, { ...DISK, origin: "7", snapshot: "a" }]),
  }),
  some({
    endedMs: fc.nat(),
    otherPools: constant(["b"]),
    backup: constant("pbs:1"),
    disks: constant(["lvm:vm-100-disk-0"]),
  }),
);
const outage = some({
  ...{ jobs: constant(["100-0"]), haState: constant("started"), shortage: constant("full") },
  ...{ detected: constant(true), ranTwice: constant(true), failedBack: constant(true) },
});
const plan = some({
  confirmed: constant(CONFIRMED),
  fromPoint: constant("a"),
  lastTask: oneOf("", "UPID"),
  attempts: fc.nat(3),
  notStarted: constant("no"),
});
const due = merged(plan, constant({ mustStart: true }));
const abandoned = constant({ isGivenUp: true, notStarted: "never" });
const trouble = some({
  trouble: oneOf(
    "it still runs there",
    "it is that node's router, and still runs there",
    "tank on pve1 has no space left: 1 MB",
    "boom",
  ),
});

/** The combinations that the features of 4a6c74f8 write. */
const written = fc.oneof(
  merged(
    data,
    outage,
    fc.record({ stage: OPEN }),
    trouble,
    fc.oneof(constant({}), due, abandoned, merged(due, abandoned)),
  ),
  merged(data, outage, fc.record({ stage: CLOSED }), fc.oneof(constant({}), merged(due, abandoned))),
  merged(
    data,
    fc.record({ stage: CLOSED }),
    constant({ failedBack: true, isUndone: true }),
    oneOf(
      {},
      { reason: "restore" },
      { reason: "restore", detected: true },
      { reason: "deleted", detected: true },
    ),
  ),
);

/** The merge after a split goes field by field, so it may produce any combination. */
const anything = merged(
  data,
  outage,
  plan,
  trouble,
  fc.record({ stage: fc.oneof(OPEN, CLOSED), mustStart: fc.boolean() }),
  some({ isGivenUp: fc.boolean(), isUndone: fc.boolean(), reason: oneOf("restore", "deleted") }),
);

const asStored = (record: object): StoredFailover => JSON.parse(JSON.stringify(record));

function rewritten(record: object): StoredFailover {
  const file = parseState(
    FAILOVERS_STATE,
    JSON.stringify({ schemaVersion: 1, takeovers: [record], rehearsals: [] }),
  );
  return file && JSON.parse(formatState(FAILOVERS_STATE, file)).takeovers[0];
}

test("each record of 4a6c74f8 is unchanged after this release has rewritten it", async () => {
  await fc.assert(
    fc.property(written, (record) => {
      expect<object>(rewritten(record)).toEqual(record);
    }),
    { numRuns: 1_000 },
  );
});

test("any record that 4a6c74f8 accepts keeps its data, its remaining work and its expiry", async () => {
  const meaningOf = ({
    stage,
    kept,
    disks,
    jobs,
    haState,
    mustStart,
    isGivenUp,
    trouble,
    reason,
    detected,
  }: StoredFailover) => ({
    ...{ stage, kept, disks },
    ...(stage === "kept" || stage === "shown"
      ? { expires: kept.length > 0 && (reason === "deleted" || Boolean(reason && detected)) }
      : { jobs, haState, mustStart, trouble, detected, willStart: mustStart && !isGivenUp }),
  });
  await fc.assert(
    fc.property(anything, (record) => {
      const once = rewritten(record);
      expect(meaningOf(once)).toEqual(meaningOf(asStored(record)));
      expect(rewritten(once)).toEqual(once);
    }),
    { numRuns: 1_000 },
  );
});

test("a lack of space is stored as one, whatever its message says", async () => {
  const records = (await fc.sample(data, { numRuns: 1 })).map((one) =>
    decodeFailover(asStored({ ...one, stage: "saving" })),
  );
  const obstacle = { kind: "no space", message: "the thin pool is full" } as const;
  const stored = records.filter(isOpen).map((one) => encodeFailover({ ...one, obstacle }));
  expect(stored.map(decodeFailover).map(waitsForSpace)).toEqual([true]);
});

test("every stored field of a failover in progress survives the translation", () => {
  // The type makes a new field of the schema a part of this test.
  const stored: Required<Omit<StoredFailover, "isUndone" | "reason" | "isOfMigration" | "hasDiffered">> = {
    isPartialSync: true,
    guest: "100",
    lost: "pve1",
    keeper: "pve2",
    takenMs: 3,
    copiedMs: 1,
    endedMs: 2,
    pools: ["a"],
    otherPools: ["b"],
    jobs: ["100-0"],
    mustStart: true,
    fromPoint: "point",
    confirmed: { ...CONFIRMED, bridges: [] },
    lastTask: "UPID",
    notStarted: "never",
    attempts: 3,
    isGivenUp: true,
    stage: "saving",
    kept: [DISK],
    backup: "pbs:1",
    disks: ["lvm:vm-100-disk-0"],
    failedBack: true,
    trouble: "boom",
    shortage: "full",
    detected: true,
    isChosen: true,
    isBeingUndone: true,
    ranTwice: true,
    haState: "started",
  };
  expect(encodeFailover(decodeFailover(stored))).toEqual(stored);
});
