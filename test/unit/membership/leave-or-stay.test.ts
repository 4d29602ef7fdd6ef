import { expect, test } from "bun:test";
import { formatVoters, votesNow } from "../../../src/cluster/votes.ts";
import { canGoOn } from "../../../src/membership/leave/facts.ts";
import type { ClusterStatus } from "../../../src/pve/types.ts";

test("a host may leave only where the others have a majority without it, or are the last one of two", () => {
  expect(canGoOn(cluster("pve1", "pve2", "pve3"), "pve3")).toBe(true);
  expect(canGoOn(cluster("pve1", "pve3"), "pve3")).toBe(true);
  expect(canGoOn(cluster("pve1", "-pve2", "pve3"), "pve3")).toBe(false);
  expect(canGoOn(cluster("pve1", "pve2", "-pve4", "-pve5", "pve3"), "pve3")).toBe(false);
  expect(canGoOn(cluster("pve1", "pve2", "pve4", "-pve5", "pve3"), "pve3")).toBe(true);
});

test("the votes after a removal say how many more hosts may fail", () => {
  const words = (...names: string[]) => {
    const { members, ...rest } = cluster(...names);
    const after = members.slice(0, -1);
    return [votesNow({ members, ...rest }).quorum, formatVoters(after)];
  };
  expect(words("a", "b", "c", "-d", "-e")).toEqual([3, "3 of 4 votes, 3 needed; no further node may fail"]);
  expect(words("a", "b", "c", "-d")).toEqual([3, "3 of 3 votes, 2 needed; one more node may fail"]);
  expect(words("a", "b", "-c")).toEqual([2, "2 of 2 votes, 2 needed; no further node may fail"]);
  const heavy = cluster("a", "b", "c").members.map((node, index) => ({
    ...node,
    votes: index === 0 ? 3 : 1,
  }));
  expect(formatVoters(heavy)).toBe("5 of 5 votes, 3 needed; a must stay online, any other node may fail");
});

/** Members by name; one with a hyphen before it is off. */
function cluster(...names: string[]): ClusterStatus {
  const members = names.map((name, index) => ({
    name: name.replace("-", ""),
    id: index + 1,
    link0: `100.64.0.${index + 1}`,
    votes: 1,
    published: undefined,
    online: !name.startsWith("-"),
  }));
  const presentVotes = members.filter(({ online }) => online).length;
  return {
    name: "tailmox",
    quorate: true,
    expectedVotes: members.length,
    presentVotes,
    members,
    qdevice: false,
  };
}
