import { expect, test } from "bun:test";
import { simulate } from "../../sim/simulator.ts";
import { failover } from "./on-simulator.ts";

test.each([
  [2, ["!! If the QDevice gives pve1 quorum while pve2 is offline, these guests start there a second time."]],
  [4, []],
])(
  "with %d nodes and a QDevice, the plan says whether the failed node could get quorum alone",
  (nodes, warnings) =>
    simulate({ nodes, qdevice: true }, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"] });
      await sim.crash("pve1");
      await sim.run("pve2", failover());

      expect(sim.output.filter((line) => line.includes("QDevice"))).toEqual(warnings);

      await sim.partition("pve2");
      await sim.boot("pve1");
      expect(sim.runningOn("100")).toEqual(warnings.length > 0 ? ["pve1", "pve2"] : ["pve2"]);
    }),
);
