/* Work that needs a masked unit is refused or left out before it changes anything. */

import { expect, test } from "bun:test";
import { replacedDisksPart } from "../../../src/failover/unreplicated/deleted/part.ts";
import { comparePass } from "../../../src/failover/unreplicated/holds.ts";
import { unitPath } from "../../../src/host/unit.ts";
import { shapeNodes } from "../../../src/links/bandwidth/apply.ts";
import { SHAPER_SERVICE, SHAPER_WATCH } from "../../../src/links/bandwidth/shaper.ts";
import { armGuard } from "../../../src/membership/rollback/arm.ts";
import { withHaDisarmed } from "../../../src/pve/ha/disarm.ts";
import { COMPARE_UNIT } from "../../../src/state/records/hold-units.ts";
import { BOOT_TIMER, GUARD_SERVICE, GUARD_TIMER } from "../../../src/state/records/join-guard.ts";
import { readSettings } from "../../../src/state/settings/settings.ts";
import { simulateJoins } from "../../sim/programs/join.ts";
import { isActive, isMasked, maskUnit } from "../../sim/programs/systemd.ts";
import { POOL } from "../../sim/programs/zfs.ts";
import { simulate } from "../../sim/simulator.ts";
import { errorOf, failover, failPve1 } from "../failover/on-simulator.ts";

test.each([GUARD_SERVICE, GUARD_TIMER, BOOT_TIMER])("the join guard is not armed over a mask of %s", (unit) =>
  simulate({ nodes: 2, standalone: 1 }, async (sim) => {
    simulateJoins(sim);
    maskUnit(sim.node("pve3"), unit);
    const spec = { node: "pve3", cluster: "home", unit: "tailmox-join", joinTimeoutMs: 60_000 };
    const arming = sim.run("pve3", ({ here }) =>
      here.change({ what: "arm", undo: "nothing" }, (writer) =>
        armGuard(writer, { ...spec, program: ["/usr/bin/tailmox"] }),
      ),
    );
    expect(await arming.then(() => "armed", String)).toContain(`${unit} is masked`);
    expect(isMasked(sim.node("pve3"), unit)).toBe(true);
  }),
);

test("HA is not touched while the unit that would arm it again is masked", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { ha: true });
    maskUnit(sim.node("pve1"), "tailmox-arm-ha.service");
    const work = sim.run("pve1", ({ here }) =>
      withHaDisarmed(
        here,
        () => undefined,
        async () => "done",
      ),
    );
    expect(await work.catch(String)).toContain("tailmox-arm-ha.service is masked");
    expect(sim.logged(/ha-disarmed|crm-command/)).toEqual([]);
  }));

test.each([SHAPER_SERVICE.name, SHAPER_WATCH.name])(
  "a mask of %s on one node changes the shaping of none",
  (unit) =>
    simulate({}, async (sim) => {
      maskUnit(sim.node("pve2"), unit);
      await sim.run("pve1", async (cluster, { progress, gate }) => {
        const wanted = [cluster.here, await cluster.node("pve2")].map((host) => ({
          node: { host },
          shaper: "",
        }));
        expect(await shapeNodes(wanted, progress).catch(String)).toContain(`${unit} is masked on pve2`);
        expect(gate.passed).toBe(0);
      });
    }),
);

test("the comparison works without a masked failover service, and starts it once the mask is gone", () =>
  simulate({}, async (sim) => {
    const [node, unit] = [sim.node("pve2"), "tailmox-takeover.service"];
    await failPve1(sim);
    await sim.run("pve2", failover());
    maskUnit(node, unit);
    await sim.run("pve2", comparePass);
    expect(isActive(node, unit)).toBe(false);
    node.write(unitPath(unit), undefined);
    await sim.run("pve2", comparePass);
    expect(isActive(node, unit)).toBe(true);
  }));

test("the replica of a replaced disk gets no hold that a masked comparison would never release", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"], disks: ["local-zfs", "local-zfs"] });
    sim.node("pve1").volumes.set(`${POOL}/vm-100-disk-1`, { data: ["new"], snapshots: [] });
    await errorOf(sim.runJob("100-0"));
    const plan = () =>
      sim.run("pve1", async (cluster) =>
        replacedDisksPart.plan({ cluster, node: "pve1", settings: await readSettings(cluster.here) }),
      );
    expect((await plan()).steps).toHaveLength(1);
    maskUnit(sim.node("pve2"), COMPARE_UNIT);
    expect((await plan()).steps).toEqual([]);
  }));
