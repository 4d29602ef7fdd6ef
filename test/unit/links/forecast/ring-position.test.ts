import { expect, test } from "bun:test";
import { idAtTheEnd, ringPosition } from "../../../../src/links/forecast/ring.ts";
import type { ClusterNode } from "../../../../src/pve/types.ts";

const member = (name: string, id: number): ClusterNode => ({
  name,
  id,
  link0: name,
  votes: 1,
  published: name,
  online: true,
});

/** Hosts of one site, by the first letter of their names, are 2 ms apart, others 100. */
const twoSites = (a: string, b: string) => (a[0] === b[0] ? 2 : 100);

test("a joining host gets a free ID at the position where it lengthens the ring least", () => {
  const members = [member("home1", 10), member("rented1", 20), member("home2", 30)];
  expect(ringPosition(members, "rented2", twoSites)).toEqual({
    nodeid: 15,
    why: "placed between home1 (10) and rented1 (20) for the shortest ring, 102 ms per token rotation",
  });
});

test("of two equal positions, the end is chosen, which saves the gaps", () => {
  const members = [member("home1", 10), member("home2", 20), member("home3", 30)];
  expect(ringPosition(members, "home4", twoSites).nodeid).toBe(40);
});

test("up to three hosts are one ring in any order, and nothing needs to be measured", () => {
  expect(ringPosition([member("a", 10)], "b", () => undefined).nodeid).toBe(20);
  expect(ringPosition([member("a", 10), member("b", 20)], "c", () => undefined).nodeid).toBe(30);
});

test("an unknown latency is reported and not guessed", () => {
  const members = [member("a", 10), member("b", 20), member("c", 30)];
  const place = ringPosition(members, "d", (a, b) => (a === "b" && b === "c" ? undefined : 20));
  expect(place).toEqual({
    nodeid: 40,
    why: "placed last in the ring, because the latency between b and c is unknown",
  });
});

test("an id is never below the lowest, and never one that is taken", () => {
  for (const ids of [[1], [1, 2, 3], [10, 20], [7, 65_535], [65_530]]) {
    const id = idAtTheEnd(ids.map((each) => member(`host${each}`, each)));
    expect(ids).not.toContain(id);
    if (!ids.includes(65_535)) expect(id).toBeGreaterThan(Math.min(...ids));
  }
});

test("in a cluster whose IDs Proxmox chose, the next host gets a higher ID", () => {
  const members = [member("home1", 1), member("rented1", 2), member("home2", 3)];
  expect(ringPosition(members, "rented2", twoSites).nodeid).toBe(10);
});
