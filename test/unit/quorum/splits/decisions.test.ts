import { expect, test } from "bun:test";
import { isLater, readDecision, storeDecisions } from "../../../../src/quorum/splits/decisions.ts";
import type { Decision } from "../../../../src/state/records/decisions.ts";
import { simulate } from "../../../sim/simulator.ts";

/** It was made on a node that is offline, so only its time can say how old it is. */
function decision(id: string, timeMs: number, replaces: string[] = []): Decision {
  return {
    guest: "100",
    node: "pve2",
    id,
    replaces,
    madeOn: { node: "pve9", boot: "", uptimeMs: 0, timeMs },
  };
}

test("a decision is later than all that it has replaced, even if the clocks say the opposite", () =>
  simulate({ isProtected: false }, (sim) =>
    sim.run("pve1", async (cluster) => {
      const earlier = [decision("first", 4_000), decision("second", 3_000)];
      const elsewhere = decision("elsewhere", 2_000);
      for (const one of [...earlier, decision("last", 1_000, ["elsewhere"])])
        await storeDecisions(cluster, [one]);
      const last = await readDecision(cluster.here, "100");
      if (!last) throw new Error("no decision was stored");
      for (const old of [...earlier, elsewhere])
        expect([await isLater(cluster, last, old), await isLater(cluster, old, last)]).toEqual([true, false]);
    }),
  ));
