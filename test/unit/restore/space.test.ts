import { expect, test } from "bun:test";
import { readSwitches } from "../../../src/state/records/switches.ts";
import { fillOfPool, livedInPair, overwrite, passDays } from "../../sim/churn.ts";
import { killAtSomeChanges, type Simulator } from "../../sim/simulator.ts";
import { lvsOn } from "../../sim/thin-pools.ts";
import { limitUplinks } from "../../sim/uplink.ts";
import { failover, records } from "../failover/on-simulator.ts";
import { follow, refusalOf, wayOn } from "../guests/follow-advice.ts";
import { byHand, dataOf, pointsOf, restoring } from "./with-points.ts";

const DISCARD = { acceptRisks: ["discard-present"] };

/** Guest 100 has more data than its pool has free. Returns its last point and that point's data. */
async function encrypt(sim: Simulator, steps: number) {
  await passDays(sim, 1.25);
  const point = (await pointsOf(sim)).find(({ kind }) => kind === "scheduled")?.name;
  const clean = dataOf(sim);
  for (let step = 1; step <= steps; step++) {
    overwrite(sim, "100", step / steps, { within: step / steps });
    await sim.wait(steps > 1 ? 70_000 : 0);
  }
  return { point, clean };
}

/** The guest runs on its clean data, nothing is left of the other state, and a failover would start the same. */
async function expectClean(sim: Simulator, clean: ReturnType<typeof dataOf>): Promise<void> {
  expect([sim.runningOn("100"), dataOf(sim), records(sim)]).toEqual([["pve1"], clean, []]);
  expect(fillOfPool(sim, "pve1")).toBeLessThan(0.75);
  expect(sim.warned).not.toContain("replication");
  await sim.crash("pve1");
  await sim.run("pve2", failover({ acceptRisks: ["alone"] }));
  expect(dataOf(sim)).toEqual(clean);
}

test("thin: a clean point that does not fit beside the encrypted disk starts at the other site, or replaces that disk", () =>
  livedInPair({ storage: "thin", guests: [60e9, 38e9] }, async (sim) => {
    const { point, clean } = await encrypt(sim, 20);
    await passDays(sim, 0.25);
    const encrypted = dataOf(sim);
    const { fix } = await refusalOf(sim.run("pve1", restoring(point)));
    expect([sim.runningOn("100"), dataOf(sim)]).toEqual([["pve1"], encrypted]);
    expect(await sim.run("pve1", ({ here }) => readSwitches(here))).toEqual([]);
    await follow(sim, wayOn(fix, /second guest/));
    expect([sim.runningOn("900"), dataOf(sim, "900")]).toEqual([["pve2"], clean]);
    await byHand(sim, "stop", "900");
    await byHand(sim, "destroy", "900");
    await follow(sim, wayOn(fix, /instead of saving it/));
    await expectClean(sim, clean);
  }));

test("thin: a restore that was cut off does not count what has arrived twice", () =>
  livedInPair({ storage: "thin", guests: [50e9], poolBytes: [120e9, 400e9] }, async (sim) => {
    const { point, clean } = await encrypt(sim, 1);
    const node = sim.node("pve1");
    await sim.exec(node, node.system, [
      "lvremove",
      "-f",
      ...lvsOn(node).filter((one) => one.includes("/tmx_")),
    ]);
    limitUplinks(sim, 1_000);
    const first = sim.run("pve1", restoring(point)).catch(() => undefined);
    for (let step = 0; step < 200 && fillOfPool(sim, "pve1") < 0.7; step++) await sim.wait(5_000);
    await sim.crash("pve1");
    await first;
    await sim.boot("pve1");
    await sim.wait(30_000);
    expect(lvsOn(node).join()).toContain("tmxpart_");

    await sim.run("pve1", restoring(point));

    expect(dataOf(sim)).toEqual(clean);
  }));

test("zfs: a guest whose encryption has filled the pool goes back without its present state", () =>
  livedInPair({ storage: "zfs", guests: [60e9, 38e9] }, async (sim) => {
    const { point, clean } = await encrypt(sim, 1);
    const { code, fix } = await refusalOf(sim.run("pve1", restoring(point)));
    expect(code).toBe("E_COPY_ROOM");
    await follow(sim, wayOn(fix, /instead of saving it/));
    await expectClean(sim, clean);
  }));

for (const storage of ["thin", "zfs"] as const)
  test(`${storage}: a restore that discards the present state can be killed anywhere`, async () => {
    await killAtSomeChanges({ storage, nodes: 2 }, async (sim, interrupted) => {
      await sim.addGuest("100", {
        replicas: ["pve2"],
        disks: storage === "thin" ? ["local-lvm", "local-lvm"] : ["local-zfs", "local-zfs"],
      });
      sim.write("100");
      await sim.runJob(storage === "thin" ? "100-thin0" : "100-0");
      const clean = dataOf(sim);
      const [damage] = sim.write("100");
      // The pool has given up its snapshot of the replica.
      const own = storage === "thin" ? lvsOn(sim.node("pve1")).filter((path) => path.includes("/tmx_")) : [];
      if (own.length > 0)
        await sim.exec(sim.node("pve1"), sim.node("pve1").system, ["lvremove", "-f", ...own]);
      await interrupted("pve1", restoring("replica", DISCARD));
      await sim.run("pve1", restoring("replica", DISCARD));
      expect([sim.runningOn("100"), dataOf(sim), sim.whereIs(damage)]).toEqual([["pve1"], clean, []]);
      expect(
        sim.nodes.flatMap((node) => [...node.volumes.keys()]).filter((name) => name.includes("restoring")),
      ).toEqual([]);
    });
  });
