/* The times in the records of failovers are from the clocks of different nodes, so they say nothing about their order. */

import { expect, test } from "bun:test";
import { failbackNodeOf } from "../../../src/cluster/guests/left-out.ts";
import { findStuckGuests } from "../../../src/failover/plan/moved.ts";
import { readSetup } from "../../../src/pve/guests/guest.ts";
import { recordAdjustments } from "../../../src/state/records/adjustments.ts";
import type { Failover } from "../../../src/state/records/failovers.ts";
import { simulate } from "../../sim/simulator.ts";

const HOUR_MS = 3_600_000;

function failoverFrom(fromNode: string, takenMs: number): Failover {
  return {
    ...{ guest: "100", fromNode, serviceNode: "pve2", takenMs, copiedMs: takenMs, pools: [], jobs: [] },
    ...{ cause: "failover", stage: "away", savedDisks: [], haState: "started", start: { state: "pending" } },
  };
}

test("a guest belongs on the node of its first failover, even if the second one has an earlier time", () => {
  const failovers = [failoverFrom("pve1", 2 * HOUR_MS), failoverFrom("pve2", HOUR_MS)];
  const guest = { id: "100", tool: "qm", home: "pve3", settings: new Map(), sections: new Map() } as const;
  expect(failbackNodeOf({ adjustments: [], failovers }, guest)).toBe("pve1");
});

test.each([
  ["by itself", 1_000, []],
  ["by an earlier failover with a faster clock", HOUR_MS, ["100"]],
])("an interrupted failover whose guest has settings that were recorded %s", (_, aheadMs, planned) =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { on: "pve2", running: false });
    const takenMs = sim.clock.now();
    const stuck = await sim.run("pve2", async ({ here, config }) => {
      const guest = { ...(await readSetup(await config(), "100")), home: "pve1" };
      await recordAdjustments(here, [{ guest, owner: "pve2", adjustments: [], atMs: takenMs + aheadMs }]);
      const known = { moved: [], earlier: [failoverFrom("pve1", takenMs)], ha: undefined };
      return findStuckGuests(await config(), [here], [], known);
    });
    expect(stuck.map(({ guest }) => guest.id)).toEqual(planned);
  }),
);
