import { expect, test } from "bun:test";
import {
  type Demand,
  hasSlot,
  type Link,
  rateOf,
  spaceRivals,
} from "../../../../src/storage/admission/decide.ts";

const OPEN: Link = { limitMbit: undefined, proxmoxMbit: 0, linkMbit: 20 };
const LIMITED: Link = { ...OPEN, limitMbit: 10 };

let count = 0;
function demand(leftBytes: number, more: Partial<Demand> = {}): Demand {
  const guest = String(100 + count++);
  return { id: guest, guest, to: "pve2", kind: "current", leftBytes, ...more };
}

const ratesOf = (all: readonly Demand[], link: Link) =>
  all.map((own) =>
    rateOf(
      own,
      all.filter((one) => one !== own),
      link,
    ),
  );

test.each<[string, Demand, Demand, boolean]>([
  ["a small one beside a large one", demand(30e6), demand(30e9), true],
  ["a small one beside another", demand(30e6), demand(40e6), true],
  ["a medium one beside a large one", demand(500e6), demand(30e9), true],
  ["a large one beside a medium one", demand(30e9), demand(500e6), true],
  ["a large one beside one that is alike", demand(10e9), demand(30e9), false],
  ["the same, to another node", demand(10e9), demand(30e9, { to: "pve3" }), true],
  ["the same, if that cannot fill the link", demand(10e9), demand(30e9, { ownMbit: 1 }), true],
  ["the same, if that is history", demand(10e9), demand(30e9, { kind: "history" }), true],
  [
    "the same, if that is its own killed run",
    demand(10e9, { guest: "1" }),
    demand(30e9, { guest: "1" }),
    true,
  ],
  ["a command", demand(10e9, { kind: "command" }), demand(10e9, { kind: "command" }), true],
  ["a second large point", demand(1e9, { kind: "history" }), demand(30e9, { kind: "history" }), false],
])("the slot of %s", (_, own, other, expected) => {
  expect(hasSlot(own, [other], OPEN)).toBe(expected);
});

test("the transfer that is nearest to its end gets most of the limit, and history least", () => {
  const all = [demand(1e6), demand(30e9), demand(1e3, { kind: "history" })];
  expect(ratesOf(all, LIMITED).map((mbit) => mbit?.toFixed(1))).toEqual(["7.9", "2.0", "0.1"]);
});

test("what a guest's own rate or an idle stream leaves goes to the others", () => {
  expect(ratesOf([demand(1e6, { ownMbit: 2 }), demand(30e9)], LIMITED)).toEqual([2, 8]);
  expect(ratesOf([demand(1e6, { needsMbit: 1 }), demand(30e9)], LIMITED)).toEqual([1, 9]);
  expect(ratesOf([demand(1e6, { needsMbit: 1 })], LIMITED)).toEqual([10]);
});

test("without a limit, the first is not slowed down, and only those on its link make room", () => {
  const all = [demand(1e6), demand(30e9), demand(30e9, { to: "pve3" })];
  expect(ratesOf(all, OPEN)).toEqual([undefined, 4, undefined]);
  expect(ratesOf(all, { ...OPEN, linkMbit: undefined })).toEqual([undefined, undefined, undefined]);
});

test("without a limit, the guests' own rates do not add up", () => {
  expect(ratesOf([demand(1e6, { ownMbit: 10 }), demand(30e9, { ownMbit: 10 })], OPEN)).toEqual([8, 2]);
});

test("a run of Proxmox counts towards the limit, but stops nothing", () => {
  expect(rateOf(demand(1e9), [], { ...LIMITED, proxmoxMbit: 8 })).toBe(2);
  expect(rateOf(demand(1e9), [], { ...LIMITED, proxmoxMbit: Infinity })).toBe(1);
});

test("any transfers together use the whole limit if they can, and never more", () => {
  let rolls = 0;
  const pick = <T>(...all: T[]) => all[Bun.hash.xxHash32(String(++rolls)) % all.length] as T;
  for (let round = 0; round < 500; round++) {
    const all = Array.from({ length: pick(1, 2, 3, 8) }, () =>
      demand(pick(0, 1e6, 1e9, 30e9), {
        kind: pick("command", "current", "history"),
        to: pick("pve2", "pve3"),
        ownMbit: pick(undefined, 1, 4, 50),
      }),
    );
    const rates = ratesOf(all, LIMITED).map((mbit) => mbit ?? Infinity);
    const most = all.reduce((sum, { ownMbit = Infinity }) => sum + ownMbit, 0);
    expect(rates.reduce((sum, mbit) => sum + mbit)).toBeCloseTo(Math.min(10, most));
    expect(rates.filter((mbit, index) => !(mbit > 0) || mbit > (all[index]?.ownMbit ?? 10))).toEqual([]);
  }
});

test("a point heeds every claim on its target, and no current data heeds a point's", () => {
  const [sync, point] = [demand(1e9), demand(1e9, { kind: "history" })];
  const others = [sync, point, demand(1e9, { to: "pve3" })];
  expect(spaceRivals(demand(1e9), others)).toEqual([sync]);
  expect(spaceRivals(demand(1e9, { kind: "history" }), others)).toEqual([sync, point]);
});
