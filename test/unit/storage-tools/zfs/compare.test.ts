import { expect, test } from "bun:test";
import { assertCapacity } from "../../../../src/cluster/storages/space.ts";
import { isUnchangedReplica, missingStreams } from "../../../../src/storage-tools/zfs/compare.ts";
import { type Dataset, readDatasets } from "../../../../src/storage-tools/zfs/datasets.ts";
import { fakeHost } from "../../fake-host.ts";

/** `snapshots` maps each name, which is also the GUID, to what was written before that snapshot. */
function dataset(snapshots: Readonly<Record<string, number>>, more: Partial<Dataset> = {}): Dataset {
  return {
    ...{ name: "p/v", written: 0, used: 0, available: 0, reserved: 0 },
    ...{ origin: undefined, key: undefined, token: undefined },
    snapshots: Object.entries(snapshots).map(([name, written]) => ({
      name,
      guid: name,
      written,
      referenced: 100,
      isHeld: false,
    })),
    ...more,
  };
}

const HERE = dataset({ a: 50, hourly: 5, b: 7 });

test.each([
  ["a part of the first stream", dataset({}, { token: "1-a", written: 9 }), true],
  ["an older state", dataset({ a: 50 }), true],
  ["with an empty snapshot of the target's own", dataset({ a: 50, auto: 0 }), true],
  ["a snapshot that we sent, and the source has lost", dataset({ sent: 50 }), true],
  ["a disk of the same name", dataset({}, { written: 9 }), false],
  ["one with other snapshots", dataset({ x: 0 }), false],
  ["written to", dataset({ a: 50 }, { written: 1 }), false],
  ["written to, with a stream on top", dataset({ a: 50 }, { written: 1, token: "1-a" }), false],
  ["written to before a snapshot", dataset({ a: 50, x: 1 }), false],
])("whether a dataset is an unchanged replica: %s", (_, there, expected) => {
  expect(isUnchangedReplica(HERE, there, ({ guid }) => guid === "sent")).toBe(expected);
});

test("streams lead from the common snapshot through the wanted ones, and a clone begins at its origin", () => {
  const streams = (here: Dataset, there?: Dataset) =>
    missingStreams(here, there, ({ name }) => name !== "hourly").map(
      ({ args, bytes }) => `${args.join(" ")}: ${bytes}`,
    );
  expect(streams(HERE)).toEqual(["-c p/v@a: 50", "-c -i p/v@a p/v@b: 12"]);
  expect(streams(HERE, dataset({ hourly: 55 }))).toEqual(["-c -i p/v@hourly p/v@b: 7"]);
  expect(streams(HERE, HERE)).toEqual([]);
  expect(streams(dataset({ a: 3 }, { origin: "p/base@__base__" }))).toEqual([
    "-c -i p/base@__base__ p/v@a: 3",
  ]);
});

test("storages of one pool share its free space, and a margin stays free", () => {
  const pools = new Map(["p/a", "p/b", "q"].map((name) => [name, dataset({}, { available: 100e9 })]));
  const need =
    (...names: string[]) =>
    () =>
      assertCapacity(
        "pve2",
        pools,
        names.map((name) => ({ dataset: name, bytes: 49e9 })),
      );
  expect(need("p/a/v", "q/v")).not.toThrow();
  expect(need("p/a/v", "p/b/v")).toThrow("p/a on pve2 has 100 GB free, but 103 GB is needed");
});

test("the margin is a share of the whole pool, as it is for the upkeep, unless the storage has a quota", () => {
  const pool = dataset({}, { used: 960e9, available: 40e9 });
  const need = (available: number) => () =>
    assertCapacity(
      "pve2",
      new Map([
        ["p", pool],
        ["p/a", dataset({}, { used: 0, available })],
      ]),
      [{ dataset: "p/a/v", bytes: 10e9 }],
    );
  expect(need(40e9)).toThrow("p/a on pve2 has 40 GB free, but 60 GB is needed");
  expect(need(20e9)).not.toThrow();
});

test.each([
  [255, "Connection timed out", "E_MEMBER_UNREACHED"],
  [1, "cannot open 'p': pool I/O is currently suspended", "E_COPY_FAILED"],
])(
  "a node on which zfs exits with %i is not taken for one without the replica",
  async (exitCode, stderr, code) => {
    const { transport } = fakeHost({}, { "zfs list": { exitCode, stderr } });
    await expect(readDatasets(transport, ["p/v"])).rejects.toMatchObject({ code });
  },
);
