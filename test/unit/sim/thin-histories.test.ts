/* Histories that have found a fault on LVM-thin. */

import { expect, test } from "bun:test";
import type { History } from "../../sim/histories/history.ts";
import { play } from "../../sim/histories/play.ts";
import { historyOf } from "../../sim/histories/seeds.ts";

const FOUND: Record<string, History> = {
  "a guest that was moved to its replica by hand runs again after the advice of doctor": {
    nodes: 3,
    guests: [{ kind: "ct", replicas: 1 }],
    events: ["crash", { kind: "move by hand", node: 1 }],
  },
  "no snapshot keeps growing after the failed node has been removed": historyOf(22),
  "no base stays for a node that HA has taken out of the job": historyOf(102),
  "an interrupted migration and the record about a third node do not wait for each other": historyOf(1044),
};

test.each(Object.entries(FOUND))("%s", async (_, history) => {
  expect((await play({ ...history, storage: "thin" })).failure).toBeUndefined();
});
