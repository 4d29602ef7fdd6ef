import { expect, test } from "bun:test";
import { watchActions } from "../../../src/monitor/actions.ts";
import { openHistory } from "../../../src/monitor/history.ts";

/** Returns a function that plays one round with each node's journal, and returns the new events. */
function monitor() {
  const history = openHistory(":memory:", () => undefined);
  const watch = watchActions(history);
  return (journals: Record<string, string>) => {
    const reports = Object.entries(journals).map(
      ([node, stdout]) => [node, { answers: new Map([["actions", { exitCode: 0, stdout }]]) }] as const,
    );
    const events = watch(new Map(reports), 1_000);
    for (const event of events) history.addEvent(event);
    return events.map(({ time, text }) => `${time} ${text}`);
  };
}

const entry = (time: number, text: string) => `${time}.000000 host tailmox[12]: ${text}\n`;

test("each node's actions appear once, also if it was silent in between", () => {
  const round = monitor();
  const journals = {
    pve1: entry(7, "Stopped a"),
    pve2: `${entry(7, "Started b")}-- Boot 1f --\n${entry(3, "Moved b")}`,
  };
  expect(round(journals)).toEqual(["3 Moved b", "7 Stopped a", "7 Started b"]);
  expect(round({ pve1: "" })).toEqual([]);
  expect(round({ ...journals, pve1: entry(9, "Stopped a") + journals.pve1 })).toEqual(["9 Stopped a"]);
  expect(round({ pve1: entry(9, "Stopped c") + entry(9, "Stopped a") })).toEqual(["9 Stopped c"]);
});

test("a clock that was ahead neither pins an event to the top nor hides later ones", () => {
  const round = monitor();
  expect(round({ pve1: entry(5_000, "Started a") })).toEqual(["1000 Started a"]);
  expect(round({ pve1: entry(900, "Stopped a") + entry(5_000, "Started a") })).toEqual(["900 Stopped a"]);
});

test("many actions with one verb and one reason become one event", () => {
  const starts = [9, 8, 7, 6, 5, 4].map((id) => entry(id, `Started guest ${id}, because x`));
  expect(monitor()({ pve1: starts.join("") + entry(1, "Stopped guest 1, because x") })).toEqual([
    "1 Stopped guest 1, because x",
    "9 Started guest 9, because x (and 5 more like it)",
  ]);
});

test("a failure that repeats is listed once", () => {
  const round = monitor();
  expect(round({ pve1: entry(2, "Tried to stop a") + entry(1, "Tried to stop a") })).toHaveLength(1);
  expect(round({ pve1: entry(3, "Tried to stop a") })).toEqual([]);
});
