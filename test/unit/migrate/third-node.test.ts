/** An initial sync brings none of the snapshots on which a guest's other replicas build. */

import { expect, test } from "bun:test";
import { untilIdle } from "../../sim/days.ts";
import { simulate } from "../../sim/simulator.ts";
import { Owner } from "../directories/owner.ts";

test.each([
  ["right after its initial sync", true],
  ["that begins with the initial sync", false],
])("a migration to a third node %s leaves the other replica usable", (_, isReplicated) =>
  simulate({ storage: "zfs" }, async (sim) => {
    const owner = new Owner(sim);
    await sim.addGuest("100", { kind: "ct", replicas: ["pve2"], schedule: "*/15" });
    if (isReplicated) await owner.type("replicate 100 pve3 --rate 100mbit");
    await sim.wait(60_000);
    await untilIdle(sim);
    expect(await owner.type("migrate 100 pve3 --rate 100mbit")).toContain("Migrated to pve3");
    await owner.later();
    await owner.later();
    expect(await owner.type("doctor")).not.toContain("No common base snapshot");
  }),
);
