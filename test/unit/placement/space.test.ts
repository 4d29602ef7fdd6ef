import { expect, test } from "bun:test";
import { describeSpace } from "../../../src/cluster/storages/space.ts";
import { assessGuest } from "../../../src/placement/assess.ts";
import { parseNodeFacts } from "../../../src/placement/node-facts.ts";
import { fillOf } from "../../../src/space/limits.ts";
import { parseSpace } from "../../../src/storage-tools/zfs/probes.ts";
import { clusterOf, guestOf, nodeOf, outcome } from "./assessed.ts";

/** Each pair is a dataset's `used` and `available`. */
function spaceOf(pool: readonly number[], storage: readonly number[]) {
  const text = `p\t${pool.join("\t")}\np/data\t${storage.join("\t")}\np/data/vm-1-disk-0\t1\t0\n`;
  return [...parseSpace(text).values()].map((one) => `${fillOf(one)}: ${describeSpace("b", one)}`).join();
}

test.each([
  ["other data fills the pool", [97e9, 3e9], [1e9, 3e9], "low: the ZFS pool p on b has only 3 GB free (3 %)"],
  ["a quota is reached", [10e9, 90e9], [10e9, 0], "full: the ZFS dataset p/data on b has reached its quota"],
  ["a small quota is hardly used", [1e9, 999e9], [1e9, 9e9], "ok:"],
  ["a large pool has terabytes left", [95e12, 5e12], [95e12, 5e12], "ok:"],
])("the limit is found when %s", (_, pool, storage, expected) => {
  expect(spaceOf(pool, storage)).toStartWith(expected);
});

const outcomeWith = (space: ReturnType<typeof nodeOf>["space"]) =>
  outcome(assessGuest(clusterOf(), guestOf(""), { ...nodeOf("b"), space }));

test("a quota stops only a guest whose disk has no reservation", () => {
  const quota = { name: "tank/p", freeBytes: 0, totalBytes: 1e9, guests: ["1"] };
  expect(outcomeWith(new Map([["p", { ...quota, fullVolumes: [] }]]))).toStartWith("starts; unknown");
  expect(outcomeWith(new Map([["p", { ...quota, fullVolumes: ["p/vm-1-disk-0"] }]]))).toStartWith("blocked");
});

test("space that cannot be read is unknown, and does not prevent a failover", () => {
  const { space } = parseNodeFacts("b", new Map([["poolSpace", { exitCode: 1, stdout: "" }]]));
  expect(outcomeWith(space)).toBe("starts; unknown: the free space on b could not be read");
});

test("space that is not listed in time is unknown too", () => {
  expect(outcomeWith(nodeOf("b", { silent: ["poolSpace"] }).space)).toStartWith("starts; unknown");
});
