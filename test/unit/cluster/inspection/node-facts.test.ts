import { expect, spyOn, test } from "bun:test";
import { factsOf } from "../../../../src/cluster/inspection/node-facts.ts";

test("an unchanged network table is not parsed again, although the other monitors' reports lack it", () => {
  const stdout = '{"schemaVersion":1,"nodes":{"pve1":"100.64.0.1"},"lans":[],"cards":[]}';
  const node = { name: "pve1", id: 1, address: "100.64.0.1", here: true };
  const rest = { late: new Set<string>(), clockMs: 0, clock: { aheadMs: 0, accuracyMs: 0 } };
  const parse = spyOn(JSON, "parse");
  const parsesInRound = () => {
    parse.mockClear();
    factsOf(node, { ...rest, answers: new Map([["networkTable", { exitCode: 0, stdout }]]) });
    factsOf({ ...node, here: false }, { ...rest, answers: new Map() });
    return parse.mock.calls.filter(([text]) => text === stdout).length;
  };
  try {
    expect(parsesInRound()).toBeGreaterThan(0);
    expect(parsesInRound()).toBe(0);
  } finally {
    parse.mockRestore();
  }
});
