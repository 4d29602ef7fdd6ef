/* The guards before the disks that a guest has left on a node are deleted or saved. */

import { expect, test } from "bun:test";
import type { Cluster } from "../../../../src/cluster/cluster.ts";
import { editFailovers } from "../../../../src/state/records/failover-file.ts";
import { migrationState, writeMigrationRecord } from "../../../../src/state/records/migration.ts";
import { versionsIn } from "../../../../src/storage/thin/layout.ts";
import { deleteVersion, readStore } from "../../../../src/storage/thin/store.ts";
import { compare, findLeftOver, isReplaced, saveChanges } from "../../../../src/storage/thin/unreplicated.ts";
import { meters } from "../../../sim/meter.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { createLv, fillThinPool, lvOn, lvsOn, snapshotLv } from "../../../sim/thin-pools.ts";
import { before, errorOf } from "../../failover/on-simulator.ts";
import { reassign } from "../../replication/simulated.ts";
import { add, drop, it, namesOn, open, sync, THIN } from "./syncing.ts";

const SCOPE = { guest: "100", pools: ["lvmthin:local-lvm"] };
const FAILOVER: Parameters<typeof saveChanges>[1] = {
  ...{ ...SCOPE, takenMs: Date.UTC(2026, 0, 2), copiedMs: 0, fromNode: "pve2", serviceNode: "pve2" },
  ...{ cause: "detected", stage: "saving", jobs: [], savedDisks: [] },
};

async function sidesOf(cluster: Cluster) {
  return { cluster, config: await cluster.config(), failed: await cluster.node("pve2"), home: cluster.here };
}
const save = (sim: Simulator) =>
  sim.run("pve1", async (cluster) => saveChanges(await sidesOf(cluster), FAILOVER));

const note = (sim: Simulator, record: typeof FAILOVER) =>
  sim.run("pve1", ({ here }) => editFailovers(here, "note a failover", () => [record]));

/** The guest is on pve1, and pve2 has unchanged disks that were made from its replica. */
async function leave(sim: Simulator): Promise<void> {
  await add(sim, { running: false });
  for (const [disk, path] of namesOn(sim, "pve2").entries())
    snapshotLv(sim.node("pve2"), path, `pve/vm-100-disk-${disk}`);
}

it("unchanged disks are deleted", async (sim) => {
  await leave(sim);
  expect([await save(sim), namesOn(sim, "pve2", /^vm-|^kept/)]).toEqual([true, []]);
});

test.each<[string, (sim: Simulator) => unknown]>([
  ["one is open", (sim) => open(sim, "pve2", /^vm-100-disk-1/)],
  ["their pool is read-only", (sim) => fillThinPool(sim.node("pve2"), { metadata: 1 })],
  [
    "a failover is about to start the guest from them",
    (sim) => {
      const confirmed = { on: "pve2", changes: [], risks: [], changeHardware: false, bridges: [] };
      return note(sim, {
        ...FAILOVER,
        fromNode: "pve1",
        cause: "failover",
        stage: "away",
        start: { state: "pending", confirmed },
      });
    },
  ],
  [
    "a record lists them as saved under their own names",
    (sim) => {
      const oldDisks = [0, 1].map((disk) => `local-lvm:vm-100-disk-${disk}`);
      return note(sim, { ...FAILOVER, takenMs: sim.clock.now(), stage: "saved", oldDisks });
    },
  ],
  ["the guest is changing nodes", (sim) => reassign(sim, "pve3")],
  [
    "its configuration is being moved",
    (sim) => sim.node("pve1").write("/etc/pve/nodes/pve1/qemu-server/100.conf", ""),
  ],
  [
    "the guest comes back during the comparison",
    (sim) => before(sim, /volumes\.pl differ/, () => reassign(sim, "pve2")),
  ],
  [
    "another guest uses them",
    (sim) =>
      sim
        .node("pve2")
        .write(
          "/etc/pve/nodes/pve2/qemu-server/200.conf",
          "scsi0: local-lvm:vm-100-disk-0\nscsi1: local-lvm:vm-100-disk-1\n",
        ),
  ],
])("they are neither deleted nor saved if %s", (_, change) =>
  simulate(THIN, async (sim) => {
    await leave(sim);
    await change(sim);
    const volumes = lvsOn(sim.node("pve2"));
    await errorOf(save(sim));
    expect(lvsOn(sim.node("pve2"))).toEqual(volumes);
  }),
);

test.each([
  ["another node's", { fromNode: "pve3", takenMs: 4e12 }],
  ["from before they existed", { takenMs: 1e12 }],
])("a record of old disks that is %s does not protect them", (_, fields) =>
  simulate(THIN, async (sim) => {
    await leave(sim);
    await note(sim, { ...FAILOVER, stage: "saved", oldDisks: ["local-lvm:vm-100-disk-0"], ...fields });
    await save(sim);
    expect(namesOn(sim, "pve2", /^vm-/)).toEqual([]);
  }),
);

it("a volume that merely has a disk's name and content is saved whole", async (sim) => {
  await add(sim, { running: false, disks: ["local-lvm"] });
  createLv(sim.node("pve2"), "pve/vm-100-disk-0", { data: lvOn(sim.node("pve1"), "pve/vm-100-disk-0").data });
  await save(sim);
  expect(namesOn(sim, "pve2", /^kept/)).toHaveLength(1);
});

it("a volume that was never replicated, or a cloud-init drive, is no reason for a comparison", async (sim) => {
  await add(sim, { running: false, config: "ide2: local-lvm:vm-100-cloudinit,media=cdrom\n" });
  for (const name of ["disk-7", "cloudinit"]) createLv(sim.node("pve2"), `pve/vm-100-${name}`);
  await sim.run("pve1", async (cluster) => {
    const sides = await sidesOf(cluster);
    expect([...(await findLeftOver(sides.config, sides.failed))]).toEqual([]);
    expect(await compare(sides, SCOPE, undefined)).toMatchObject({ hasData: false });
  });
});

it("the disks that a migration has made are not compared while it hands the guest over", async (sim) => {
  await leave(sim);
  const [nodes, nowMs] = [{ from: "pve1", to: "pve2" }, sim.clock.now()];
  await sim.run("pve1", async (cluster) => {
    const record = { schemaVersion: 1, ...nodes, way: "off", startedMs: nowMs } as const;
    await writeMigrationRecord(cluster.here, "100", { ...record, handover: { ...nodes, savedMs: nowMs } });
    const lines: string[] = [];
    meters.set(sim, (line) => void lines.push(line));
    expect(await compare(await sidesOf(cluster), SCOPE, undefined)).toBe("the guest is migrating");
    expect(lines.filter((line) => /\blvs\b/.test(line))).toEqual([]);
    expect([await sync()(cluster), sim.logged(/systemctl start .*compare/)]).toEqual(["busy", []]);
  });
});

it("disks are not compared if a handover begins while they are being listed", async (sim) => {
  await leave(sim);
  const [nodes, nowMs] = [{ from: "pve1", to: "pve2" }, sim.clock.now()];
  const record = {
    schemaVersion: 1,
    ...nodes,
    way: "off",
    startedMs: nowMs,
    handover: { ...nodes, savedMs: nowMs },
  };
  await sim.run("pve1", async (cluster) => {
    const sides = await sidesOf(cluster);
    meters.set(sim, (line) => {
      if (/\blvs\b/.test(line)) sim.node("pve1").write(migrationState("100").path, JSON.stringify(record));
    });
    expect(await compare(sides, SCOPE, undefined)).toBe("the guest is migrating");
  });
});

it("a guest has not replaced a replica that does not exist", async (sim) => {
  await add(sim);
  expect(await sim.run("pve3", (cluster) => isReplaced(cluster, cluster.here, "100"))).toBe(false);
});

it("a version whose volume group has vanished does not count as deleted", async (sim) => {
  await add(sim);
  const deletion = sim.run("pve2", async ({ here }) => {
    const versions = versionsIn((await readStore(here)).lvs);
    drop(sim, "pve2", /^tmx/);
    sim.node("pve2").thinPools.clear();
    await deleteVersion(here, ...versions);
  });
  expect(await errorOf(deletion)).toMatchObject({ code: "E_COPY_FAILED" });
});
