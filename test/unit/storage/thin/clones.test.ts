import { expectOrder } from "../../failover/on-simulator.ts";
import { restoring } from "../../restore/with-points.ts";
import { add, it } from "./syncing.ts";

for (const action of ["mount", undefined] as const)
  it(`a pool is repaired before the clone for a ${action ?? "restore"} is made`, async (sim) => {
    await add(sim);
    await sim.wait(61_000);
    sim.log.length = 0;
    await sim.run("pve1", restoring("replica", { action }));
    expectOrder(sim, /pool\.pl/, /lvcreate .*-n (?:mounted|restoring)-/);
  });
