import { expect, test } from "bun:test";
import { formatMayFail, formatSpare, spareOf, spareSentence } from "../../../src/cluster/votes.ts";
import { majorityOf } from "../../../src/pve/quorum.ts";

/** Hosts a, b, c ... with these votes, all of them present. */
function spare(...votes: readonly number[]) {
  const voters = votes.map((count, place) => ({
    name: String.fromCharCode("a".charCodeAt(0) + place),
    votes: count,
  }));
  return spareOf(voters, majorityOf(votes.reduce((sum, count) => sum + count, 0)));
}

test("of hosts with one vote each so many may fail, whichever they are", () => {
  expect([1, 2, 3, 4, 5].map((count) => spare(...Array(count).fill(1)).count)).toEqual([0, 0, 1, 1, 2]);
  expect(spare(1, 1, 1).needed).toEqual([]);
});

test("a host with more votes is named, and not counted as one of many", () => {
  expect(formatSpare(spare(3, 1, 1))).toBe("a must stay online, any other node may fail");
  expect(formatMayFail(spare(3, 1, 1))).toBe("a must stay online, any other node may fail");
  expect(spareSentence(spare(2, 2, 1, 0))).toBe("One more node may fail.");
  expect(spareSentence(spare(1, 1, 0))).toBe("a and b must stay online, any other node may fail.");
  // Three votes more than are needed, and still of two hosts one may be too many.
  expect(spare(3, 2, 1, 1)).toEqual({ count: 1, needed: [] });
});

test("with two_node one vote is enough", () => {
  const two = [
    { name: "a", votes: 1 },
    { name: "b", votes: 1 },
  ];
  expect(spareOf(two, 1).count).toBe(1);
  expect(spareOf(two.slice(1), 1)).toEqual({ count: 0, needed: [] });
});
