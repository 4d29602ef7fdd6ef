import { describe, expect, test } from "bun:test";
import { RESTORE_POINTS } from "../../../../src/state/settings/keys.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { addThinStorage, lvsOn } from "../../../sim/thin-pools.ts";
import { failback } from "../../failover/failback/simulated.ts";
import { OPTIONS } from "../../failover/on-simulator.ts";
import { testFailover } from "../../failover/test-one-node.ts";
import { bringBack, failOverFrom } from "../../migrate/failed-over.ts";
import { disksOf } from "../../migrate/on-thin.ts";
import { migrate } from "../../migrate/simulated.ts";
import { remove } from "../../replication/simulated.ts";
import { set, timer } from "../../restore/scheduled/on-simulator.ts";
import { nameOfKind } from "../../restore/thin/history.ts";
import { byHand, dataOf, pointsOf, restoring } from "../../restore/with-points.ts";
import { addSsd, addTwin, expectOn, JOB, replicateTo, THIN, volidsOf, write } from "./twins.ts";

/** The join has renamed both storages of pve2, whose names were the other way round. */
function addSwapped(sim: Simulator): void {
  addSsd(sim);
  addThinStorage(sim, { nodes: ["pve1", "pve3"] });
  addThinStorage(sim, { id: "ssd-pve2", nodes: ["pve2"] });
  addThinStorage(sim, { id: "local-lvm-pve2", group: "ssd", nodes: ["pve2"] });
}

function addSsdToBoth(sim: Simulator): void {
  addThinStorage(sim, { id: "ssd", group: "ssd", nodes: ["pve1", "pve2"] });
}

describe.each([
  ["a VM with a twin on a second SSD", addSsd, "vm", "local-lvm", "ssd", false],
  ["a container on a second SSD with a twin", addSsd, "ct", "ssd", "local-lvm", false],
  ["a replicated container that gets a twin", addSsd, "ct", "local-lvm", "ssd", true],
  ["a replicated VM that gets a twin under the ID of its replica", addSsd, "vm", "ssd", "local-lvm", true],
  ["a VM with twins, between swapped storages,", addSwapped, "vm", "local-lvm", "ssd", false],
  ["a replicated VM that gets a twin, between swapped storages,", addSwapped, "vm", "ssd", "local-lvm", true],
  ["a VM with twins in storages that both nodes have", addSsdToBoth, "vm", "local-lvm", "ssd", false],
] as const)("%s", (_, arrange, kind, first, second, isAddedLater) => {
  const [system, other] = kind === "vm" ? ["scsi0", "scsi1"] : ["rootfs", "mp0"];
  const AT_HOME = { [system]: `${first}:vm-100-disk-0`, [other]: `${second}:vm-100-disk-0` };
  type Data = ReturnType<typeof dataOf>;
  const it = (title: string, body: (sim: Simulator, synced: Data) => Promise<void>) =>
    test(title, () =>
      simulate(THIN, async (sim) => {
        arrange(sim);
        await sim.addGuest("100", { kind, disks: [first], address: "192.168.1.50" });
        if (isAddedLater) await replicateTo(sim);
        await addTwin(sim, second, other);
        const synced = write(sim);
        sim.log.length = 0;
        await (isAddedLater ? sim.runJob(JOB) : replicateTo(sim));
        expect([volidsOf(sim), sim.logged(/(?:qm|pct) (?:stop|shutdown)/)]).toEqual([AT_HOME, []]);
        await body(sim, synced);
      }),
    );

  it("is tested, fails over, and fails back to its own volumes", async (sim, synced) => {
    await sim.run("pve2", (cluster, ui) => testFailover(cluster, { ...OPTIONS, waitMs: 60_000 }, ui));
    expect([sim.logged(/^pve2: (?:qm|pct) start/).length, disksOf(sim, "pve2")]).toEqual([1, []]);
    const lost = sim.write("100");
    await failOverFrom(sim);
    expectOn(sim, "pve2", synced);
    const away = write(sim);
    sim.log.length = 0;
    await bringBack(sim);
    expect(await sim.run("pve3", failback())).toMatchObject({ outcome: "failed back", left: [] });
    expectOn(sim, "pve1", away);
    expect([volidsOf(sim), sim.logged(/send .* (?:empty|unknown)/)]).toEqual([AT_HOME, []]);
    for (const one of lost) expect(sim.whereIs(one).join()).toContain("pve1:kept-");
  });

  it("has its failover undone", async (sim) => {
    const before = write(sim);
    await failOverFrom(sim);
    write(sim);
    await bringBack(sim);
    expect(await sim.run("pve3", failback({ undo: true }))).toMatchObject({ outcome: "undone", left: [] });
    expectOn(sim, "pve1", before);
    expect(volidsOf(sim)).toEqual(AT_HOME);
  });

  it("migrates, uses its points on both nodes, and loses its replica when asked", async (sim) => {
    await set(sim, RESTORE_POINTS, "keep-daily=2");
    const atPoint = write(sim);
    await timer(sim);
    const point = await nameOfKind(sim, "scheduled");
    const { volumes = [] } = await sim.run("pve3", restoring(point, { action: "mount" }));
    expect(new Set(volumes.flatMap(({ folders }) => folders)).size).toBe(2);
    await sim.run("pve3", restoring(undefined, { action: "unmount" }));
    const later = write(sim);
    await migrate(sim);
    expectOn(sim, "pve2", later);
    await sim.run("pve3", restoring(point, { as: "900" }));
    expect(dataOf(sim, "900")).toEqual(atPoint);
    for (const verb of ["stop", "destroy"]) await byHand(sim, verb, "900");
    await sim.run("pve3", restoring(point));
    expectOn(sim, "pve2", atPoint);
    const saved = (await pointsOf(sim)).find((one) => one.name.startsWith("saved"))?.name;
    await migrate(sim, { target: "pve1" });
    expectOn(sim, "pve1", atPoint);
    await sim.run("pve3", restoring(saved));
    expectOn(sim, "pve1", later);
    expect(volidsOf(sim)).toEqual(AT_HOME);
    await sim.run("pve1", remove());
    expect(lvsOn(sim.node("pve2"))).toEqual([]);
  });

  it("comes back under another VMID after its deletion", async (sim, synced) => {
    await sim.wait(10_000);
    for (const verb of ["stop", "destroy"]) await byHand(sim, verb, "100");
    await sim.wait(300_000);
    const [point] = await pointsOf(sim);
    await sim.run("pve3", restoring(point?.name, { as: "200" }));
    expect(dataOf(sim, "200")).toEqual(synced);
  });
});
