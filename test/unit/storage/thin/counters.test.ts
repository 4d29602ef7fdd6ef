import { expect, test } from "bun:test";
import { syncOnce } from "../../../../src/storage/thin/run.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { addThinStorage, thinPoolOn } from "../../../sim/thin-pools.ts";
import { errorOf, failing } from "../../failover/on-simulator.ts";
import { findings, hasReached, MINUTE, withReplica } from "./service/simulated.ts";
import { expectCurrent, owner, pointsOn, sync, takePoint, versionsOn } from "./syncing.ts";

const OFTEN = { schedule: "*/15" };
const counts = (sim: Simulator) => sim.nodes.map((node) => thinPoolOn(node).snapshotCount);
const newest = (sim: Simulator) => versionsOn(sim, "pve2").at(-1);

test("a running guest that writes nothing gets no snapshot, and its replica stays current", () =>
  withReplica(OFTEN, async (sim) => {
    const before = counts(sim);
    await sim.wait(120 * MINUTE);
    expect(counts(sim)).toEqual(before);
    expect(sim.clock.now() - (newest(sim)?.timeMs ?? 0)).toBeLessThan(16 * MINUTE);
    expect(await findings(sim, /^replica/)).toEqual([]);

    const config = newest(sim)?.config;
    await owner(sim, "qm set 100 --memory 768");
    await sim.wait(16 * MINUTE);
    expect(sim.node("pve2").read(`/var/lib/tailmox/thin-configs/${newest(sim)?.config}.conf`)).toContain(
      "768",
    );
    expect(sim.node("pve2").read(`/var/lib/tailmox/thin-configs/${config}.conf`)).toBeUndefined();

    const [write] = sim.write("100");
    await sim.wait(16 * MINUTE);
    expect(hasReached(sim, write)).toBe(true);
  }));

test.each<[string, (sim: Simulator) => Promise<unknown>]>([
  ["a command asks for the sync", (sim) => sim.runJob("100-thin0")],
  [
    "an earlier run has left it frozen",
    (sim) => {
      sim.node("pve1").write("/run/tailmox/quiesce-100.unthawed", "7\n");
      return sim.wait(16 * MINUTE);
    },
  ],
])("such a guest does get a snapshot if %s", (_, act) =>
  withReplica(OFTEN, async (sim) => {
    const id = newest(sim)?.id ?? "";
    await act(sim);
    expect(newest(sim)?.id).not.toBe(id);
  }),
);

test.each(["pve1", "pve2"])("the owner is warned twice before the counter of %s ends the syncs", (name) =>
  withReplica(OFTEN, async (sim) => {
    const pool = thinPoolOn(sim.node(name));
    const at = async (count: number) => {
      pool.snapshotCount = count;
      const [write] = sim.write("100");
      await sim.wait(17 * MINUTE);
      const found = await findings(sim, /^thin-pool/);
      return [hasReached(sim, write), ...found.map(({ id, members }) => `${id} ${members}`)];
    };
    expect(await at(5e6)).toEqual([true]);
    expect(sim.logged(/counters\.pl/)).toEqual([]);
    expect(await at(11e6)).toEqual([true]);
    expect(await at(12e6)).toEqual([true, `thin-pool-aging ${name}`]);
    expect(await at(15.9e6)).toEqual([true, `thin-pool-worn-out ${name}`]);
    expect(await at(16e6)).toEqual([false, `thin-pool-worn-out ${name}`]);
    expect(pool.snapshotCount).toBe(16e6);

    const forMove = () =>
      sim.run("pve1", (cluster) =>
        syncOnce(cluster, { guest: "100", target: "pve2" }, { purpose: "command" }),
      );
    await forMove();
    expectCurrent(sim);
    pool.snapshotCount = 16.5e6;
    expect(await errorOf(forMove())).toMatchObject({ code: "E_COPY_STORAGE" });
  }),
);

test("restore points end too, and a counter that cannot be read allows nothing", () =>
  withReplica(OFTEN, async (sim) => {
    thinPoolOn(sim.node("pve1")).snapshotCount = 16e6;
    expect(await errorOf(takePoint(sim, "0100"))).toMatchObject({ code: "E_COPY_STORAGE" });
    thinPoolOn(sim.node("pve1")).snapshotCount = 9e6;
    failing(sim, /counters\.pl/);
    expect(await errorOf(sim.run("pve1", sync()))).toMatchObject({ code: "E_COPY_FAILED" });
  }));

test("a worn target gets no points of an unchanged guest, and a worn pool without its disks stops nothing", () =>
  withReplica({ running: false }, async (sim) => {
    addThinStorage(sim, { id: "other", group: "other" });
    for (const node of sim.nodes) thinPoolOn(node, "other/data").snapshotCount = 16e6;
    await takePoint(sim, "0100");
    thinPoolOn(sim.node("pve2")).snapshotCount = 16e6;
    await sim.runJob("100-thin0");
    expect([pointsOn(sim, "pve1"), pointsOn(sim, "pve2")]).toEqual([["0100"], []]);
  }));
