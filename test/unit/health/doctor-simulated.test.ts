import { expect, test } from "bun:test";
import type { Cluster } from "../../../src/cluster/cluster.ts";
import { repairCluster } from "../../../src/health/doctor.ts";
import type { Ui } from "../../../src/host/ui.ts";
import { HA_NOTE } from "../../../src/pve/ha/disarm.ts";
import { readHaStatus } from "../../../src/pve/ha/status.ts";
import { PROTECT_UNIT } from "../../../src/state/records/hold-units.ts";
import { isActive } from "../../sim/programs/systemd.ts";
import { killAtEachChange, type Simulator, simulate } from "../../sim/simulator.ts";

const UNPROTECTED = { isProtected: false };

function fix(cluster: Cluster, ui: Ui) {
  return repairCluster(cluster, { withinMs: 8_000, yes: true, dryRun: false }, ui);
}

/** pve1 and pve2 each need a repair, because they replicate a guest without protection. */
function addReplicatedGuest(sim: Simulator, ha: boolean): Promise<void> {
  return sim.addGuest("100", { replicas: ["pve2"], ha });
}

test("--fix keeps HA disarmed for the whole of each repair", () =>
  simulate(UNPROTECTED, async (sim) => {
    await addReplicatedGuest(sim, true);
    await sim.run("pve3", fix);
    const events = {
      disarm: /: ha-manager crm-command disarm-ha/,
      repair: /: systemctl enable .*tailmox-protect/,
      arm: /: ha-manager crm-command arm-ha/,
    };
    const order = sim.log.flatMap(
      (line) => Object.entries(events).find(([, pattern]) => pattern.test(line))?.[0] ?? [],
    );
    expect(order.join(" ")).toBe("disarm repair arm disarm repair arm");
  }));

test.each([
  { ha: false, again: "pve3" },
  { ha: true, again: "pve3" },
  { ha: true, again: "pve1" },
])(
  "--fix on pve3 that is killed after any change is finished by a second run (%j)",
  async ({ ha, again }) => {
    const kills = await killAtEachChange(UNPROTECTED, async (sim, interrupted) => {
      await addReplicatedGuest(sim, ha);
      await interrupted("pve3", fix);
      const { diagnosis } = await sim.run(again, fix);
      expect(diagnosis.findings.filter(({ repair }) => repair)).toEqual([]);
      const { fencing } = await sim.run(again, ({ here }) => readHaStatus(here));
      expect({
        protectedNodes: sim.nodes.filter((node) => isActive(node, PROTECT_UNIT)).map(({ name }) => name),
        fencing,
        note: sim.node(again).read(HA_NOTE),
        running: sim.runningOn("100"),
      }).toEqual({
        protectedNodes: ["pve1", "pve2"],
        fencing: ha ? "armed" : "standby",
        note: undefined,
        running: ["pve1"],
      });
      // The protection has to return after a reboot as well.
      await sim.crash("pve2");
      await sim.boot("pve2");
      expect(isActive(sim.node("pve2"), PROTECT_UNIT)).toBe(true);
    });
    expect(kills).toBeGreaterThan(5);
  },
);
