import { expect, test } from "bun:test";
import { diagnoseCluster, repairCluster } from "../../../src/health/doctor.ts";
import { GIVE_WAY_SCRIPT, REPLICATED_FILE, SCRIPT_PATH } from "../../../src/state/records/hold-units.ts";
import { giveWayLoop } from "../../sim/programs/protect.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";

async function stoppedOn(sim: Simulator): Promise<string[]> {
  const { findings } = await sim.run("pve1", (cluster) => diagnoseCluster(cluster, 8_000));
  return findings.flatMap(({ id, members }) => (id === "give-way-stopped" ? members : []));
}

const CAUSES: Record<string, (sim: Simulator) => void> = {
  "was deleted": (sim) => sim.node("pve2").write(GIVE_WAY_SCRIPT, undefined),
  "has ended": (sim) => Object.assign(sim.node("pve2").remember(giveWayLoop), { isKilled: true }),
};

test.each(Object.entries(CAUSES))("doctor notices and repairs a give-way.pl that %s", (_, cause) =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    expect(await stoppedOn(sim)).toEqual([]);
    cause(sim);
    expect(await stoppedOn(sim)).toEqual(["pve2"]);
    await sim.run("pve1", (cluster, ui) =>
      repairCluster(cluster, { withinMs: 8_000, yes: true, dryRun: false }, ui),
    );
    expect(await stoppedOn(sim)).toEqual([]);
  }),
);

test("a release without the script is not reported", () =>
  simulate({}, async (sim) => {
    sim.node("pve2").write(GIVE_WAY_SCRIPT, undefined);
    sim.node("pve2").write(SCRIPT_PATH, "#!/bin/sh\n");
    expect(await stoppedOn(sim)).toEqual([]);
  }));

test("a node that has never had a ZFS storage is not reported", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    await sim.wait(10_000);
    sim.node("pve2").remember(giveWayLoop).isKilled = true;
    expect(await stoppedOn(sim)).toEqual(["pve2"]);
    sim.node("pve2").write(REPLICATED_FILE, "thin\n");
    expect(await stoppedOn(sim)).toEqual([]);
  }));
