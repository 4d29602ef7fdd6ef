import { expect, test } from "bun:test";
import { livedInPair, passDays } from "../../../sim/churn.ts";
import { fillThinPool, lvsOn } from "../../../sim/thin-pools.ts";
import { isCurrent } from "./lived-in.ts";

test("a sync that does not fit is measured once and leaves no snapshot, also if the replica is gone", () =>
  livedInPair({ storage: "thin", guests: [40e9] }, async (sim) => {
    const [home, away] = [sim.node("pve1"), sim.node("pve2")];
    away.volumes.clear();
    fillThinPool(away, { data: 0.8 });
    sim.log.length = 0;
    for (let run = 0; run < 3; run++) {
      sim.write("100");
      await sim.runJob("100-thin0").catch(() => undefined);
    }
    expect(sim.log.filter((line) => line.includes("--unit=tailmox-snapshot-100"))).toHaveLength(1);
    expect(lvsOn(home).filter((name) => name.includes("_sync-"))).toEqual([]);
    fillThinPool(away, {});
    await passDays(sim, 0.25);
    expect(isCurrent(sim, "100")).toBe(true);
  }));
