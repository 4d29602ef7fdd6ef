import { expect, test } from "bun:test";
import { footprintLines, readFootprint } from "../../../src/health/footprint.ts";
import { readShortPools } from "../../../src/health/short-pools.ts";
import { fillOfPool, grow, livedInPair, passDays, setPoolSize } from "../../sim/churn.ts";
import type { Simulator } from "../../sim/simulator.ts";

const space = (sim: Simulator) =>
  sim.run("pve1", async (cluster) =>
    footprintLines("pve1", await readFootprint(cluster, "pve1"), await readShortPools(cluster, "pve1")),
  );

test.each(["thin", "zfs"] as const)(
  "on %s, doctor --space leads with the full pool, and with the guest that grows rather than the largest",
  (storage) =>
    livedInPair({ storage, guests: [50e9, 10e9] }, async (sim) => {
      for (const node of sim.nodes) setPoolSize(node, 100e9);
      await passDays(sim, 0.5);
      expect((await space(sim))[0]).toStartWith("tailmox keeps");
      grow(sim, "101", Math.round((0.84 - fillOfPool(sim, "pve1")) * 100) * 1e9);
      const stop = sim.clock.every(4_000, () => void grow(sim, "101", 1e8));
      const lines = await space(sim);
      stop();
      expect(lines[0]).toMatch(/^The pool (?:rpool|pve\/data) on pve1 is 8\d % full/);
      expect(lines.slice(1).join(" ").replace(/\s+/g, " ")).toMatch(
        /^ guest 101.* has grown by 2\d GB within \d+ h.*, and by \d+ MB within 10 s guest 100[^,]* tailmox keeps this in that pool:/,
      );
    }),
);

test("what tailmox keeps in other pools comes after the full one, which is said to have none of it", () => {
  const pool = { name: "rpool", parents: ["rpool/data"], freeBytes: 4e9, totalBytes: 100e9, guests: [] };
  const advice = { kind: "replica", what: "a replica", effect: "delete it", command: "true" } as const;
  const item = { ...advice, names: ["tank/vm-100-disk-0"], bytes: 1e9, isHeld: false };
  expect(footprintLines("pve1", [item], [pool]).join(" ")).toMatch(
    /^The pool rpool on pve1 is 96 % full.*keeps nothing in that pool.*elsewhere on pve1: +- A replica/,
  );
});
