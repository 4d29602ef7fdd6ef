/** The package is updated on nodes that have what an earlier release has left. monitor/part.test.ts has more monitors. */

import { describe, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { unitPath } from "../../../src/host/unit.ts";
import { HEARTBEAT_FILE, MONITOR_UNIT, WEBHOOKS_FILE } from "../../../src/monitor/installed.ts";
import { startAfterUpdate } from "../../../src/parts/timer.ts";
import { applySettings } from "../../../src/settings/apply.ts";
import { localMigrationPart, migrationPart } from "../../../src/settings/migration.ts";
import { FAILOVERS_FILE } from "../../../src/state/records/failover-format.ts";
import { QUEUE_STATE } from "../../../src/state/records/initial-syncs.ts";
import { SETTINGS_STATE } from "../../../src/state/records/settings.ts";
import { parseSettings } from "../../../src/state/settings/settings.ts";
import { loadMoment } from "../../released/moments.ts";
import { MINUTE, TWO_ZFS_SITES } from "../../released/pool-stories.ts";
import { samplePath, zfsMomentsOf } from "../../released/recordings.ts";
import { isActive } from "../../sim/programs/systemd.ts";
import { POOL, takeSnapshot } from "../../sim/programs/zfs.ts";
import { killAtEachChange, type Simulator, simulate, type Work } from "../../sim/simulator.ts";

/** Returns the results of the steps that ran. */
const migration: Work<string[]> = async (cluster) => {
  const options = { caller: cluster.here.name };
  const { parts } = await applySettings(cluster, options, [localMigrationPart, migrationPart]);
  expect(parts.flatMap(({ error, waiting }) => error ?? waiting ?? [])).toEqual([]);
  return parts.flatMap(({ done }) => done);
};

const migrate = (sim: Simulator, node = "pve1") => sim.run(node, migration, { isService: true });

async function updatePackage(sim: Simulator, node: string): Promise<void> {
  await sim.run(node, startAfterUpdate, { isService: true });
  await sim.wait(MINUTE);
}

describe("the monitors and the snippet timers of e4c9c5b4", () => {
  async function load(sim: Simulator): Promise<void> {
    const moment = zfsMomentsOf("e4c9c5b4")["monitors and snippets"];
    if (!moment) throw new Error("the scene was not recorded");
    await loadMoment(sim, moment);
    expect(timerFiles(sim)).toHaveLength(6);
  }

  const timerFiles = ({ nodes }: Simulator) =>
    nodes.flatMap(({ files }) => [...files.keys()].filter((path) => path.includes("/tailmox-snippets.")));

  function expectMigrated(sim: Simulator): void {
    const { texts } = parseSettings(sim.node("pve1").read(SETTINGS_STATE.path));
    const ofMonitor = [...texts].filter(([key]) => /^(?:monitor|alert-after)/.test(key));
    expect(Object.fromEntries(ofMonitor)).toEqual({ monitor: "on", "alert-after": "10m" });
    expect(timerFiles(sim)).toEqual([]);
  }

  test("become the cluster's settings, and lose no URL", () =>
    simulate(TWO_ZFS_SITES, async (sim) => {
      await load(sim);
      for (const { name } of sim.nodes) await updatePackage(sim, name);
      expectMigrated(sim);
      await sim.applySettings();
      for (const node of sim.nodes) {
        expect(node.read(WEBHOOKS_FILE)).toBe("https://a.test/hook\nhttps://b.test/hook\n");
        expect(node.read(HEARTBEAT_FILE)).toBe("https://beat.test/ping");
        expect(node.read(unitPath(MONITOR_UNIT))).toContain("ALERT_AFTER=600 ");
        expect(isActive(node, MONITOR_UNIT)).toBe(true);
        expect(await migrate(sim, node.name)).toEqual([]);
      }
    }));

  test("are migrated by the next run, wherever one is killed", async () => {
    const kills = await killAtEachChange(TWO_ZFS_SITES, async (sim, interrupted) => {
      await load(sim);
      await migrate(sim);
      await interrupted("pve2", migration);
      await migrate(sim, "pve2");
      expectMigrated(sim);
    });
    expect(kills).toBeGreaterThan(3);
  });
});

describe("the holds of an initial sync of 890053c", () => {
  const sample = (path: string) => readFileSync(samplePath("890053c", { path }), "utf8");

  /** The recorded queue names both disks. That release held each snapshot that it took of them. */
  async function load(sim: Simulator): Promise<void> {
    await sim.addGuest("100", { running: false, disks: ["local-zfs", "local-zfs"] });
    const node = sim.node("pve1");
    for (const name of [
      "vm-100-disk-0@__replicate_tailmox_pve2_1767614406100__",
      "vm-100-disk-1@__replicate_tailmox_pve2_1767614406200__",
      "vm-100-disk-1@mine",
    ])
      takeSnapshot(node, `${POOL}/${name}`).holds.add("tailmox");
    node.write(QUEUE_STATE.path, sample(QUEUE_STATE.path));
  }

  const snapshots = (sim: Simulator) =>
    [...sim.node("pve1").volumes.values()].flatMap((volume) => volume.snapshots);
  const held = (sim: Simulator) => snapshots(sim).flatMap(({ name, holds }) => (holds.size > 0 ? name : []));

  test("are released, while its snapshots and all other holds stay", () =>
    simulate(TWO_ZFS_SITES, async (sim) => {
      await load(sim);
      await updatePackage(sim, "pve1");
      expect([held(sim), snapshots(sim).length]).toEqual([["mine"], 3]);
      expect(await migrate(sim)).toEqual([]);
    }));

  test("stay if they may protect the saved data of a failover", () =>
    simulate(TWO_ZFS_SITES, async (sim) => {
      await load(sim);
      sim.node("pve1").write(FAILOVERS_FILE, sample(FAILOVERS_FILE));
      expect([await migrate(sim), held(sim).length]).toEqual([[], 3]);
    }));
});
