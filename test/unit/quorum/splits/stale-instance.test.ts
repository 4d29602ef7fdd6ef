import { expect, test } from "bun:test";
import { readSetup } from "../../../../src/pve/guests/guest.ts";
import { recordStaleInstance } from "../../../../src/quorum/splits/stale-instance.ts";
import { readFailovers } from "../../../../src/state/records/failover-file.ts";
import { FAILOVERS_FILE } from "../../../../src/state/records/failover-format.ts";
import { simulate } from "../../../sim/simulator.ts";
import { failoverFrom } from "../../migrate/simulated.ts";

test("the one record that remains for a stale instance has the whole disks of all that it replaces", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { config: "scsi1: local-lvm:vm-100-disk-0,size=1G\n", running: false });
    const earlier = ["local:100/a.raw", "local:100/b.raw"];
    const records = earlier.flatMap(
      (volid, takenMs) =>
        JSON.parse(failoverFrom("pve1", { stage: "away", takenMs, disks: [volid] })).takeovers,
    );
    sim
      .node("pve2")
      .write(FAILOVERS_FILE, JSON.stringify({ schemaVersion: 1, takeovers: records, rehearsals: [] }));
    const left = await sim.run("pve2", async (cluster) => {
      const loser = await readSetup(await cluster.config(), "100");
      await recordStaleInstance(cluster, {
        winner: { ...loser, home: "pve2" },
        loser,
        mustStart: false,
        sinceMs: undefined,
      });
      return readFailovers(cluster.here);
    });
    expect(left.map(({ oldDisks }) => oldDisks)).toEqual([[...earlier, "local-lvm:vm-100-disk-0"]]);
  }));
