import { expect, test } from "bun:test";
import { countUnrest } from "../../../../src/cluster/unrest.ts";

// These logs have no "is up", as when data brings a link up (docs/dev/facts/corosync.md#tools-and-log-lines).
const at = (s: number, text: string) => `${s}.000001 pve1 corosync[9]:   ${text}\n`;
const downs = (...times: number[]) =>
  times.map((s) => at(s, "[KNET  ] link: host: 30 link: 0 is down")).join("");
const ring = (s: number, change: string) =>
  at(s, `[TOTEM ] A new membership (a.15) was formed. Members ${change}`);
const counted = (log: string, rings: string) => countUnrest(log, 3_600_000, rings).linksDown.get(30) ?? 0;

test("link failures just after a node's return do not count", () => {
  const rings = ring(120, "left: 20 30") + ring(900, "joined: 20 30");
  expect(counted(downs(100, 910, 930, 950, 970), rings)).toBe(0);
});

test("nor do those of a first connection", () => {
  expect(counted(downs(3500, 3510, 3520, 3530), ring(3490, "joined: 30"))).toBe(0);
  const start = at(3480, "[MAIN  ] Corosync Cluster Engine 3.1.9 starting up");
  expect(counted(start + downs(3500, 3510, 3520, 3530), ring(3490, "joined: 30"))).toBe(0);
});

test("a link that fails without its node leaving is no outage", () => {
  expect(counted(downs(100, 130, 900, 1500), "")).toBe(4);
});

test("a node that keeps dropping out for moments counts each time", () => {
  const times = [500, 1000, 1500, 2000];
  const rings = times.map((s) => ring(s + 20, "left: 30") + ring(s + 30, "joined: 30 left: 30"));
  expect(counted(downs(...times), rings.join(""))).toBe(4);
});
