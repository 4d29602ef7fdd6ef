/** Points whose disks are not those that the guest replicates now. */

import { expect, test } from "bun:test";
import { RESTORE_POINTS } from "../../../src/state/settings/keys.ts";
import { ownVolumes } from "../../../src/storage/names.ts";
import { readPair } from "../../../src/storage/thin/pair.ts";
import { takeVersion } from "../../../src/storage/thin/take.ts";
import { typeCommand } from "../../released/command-line.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { expectRefusal, failover } from "../failover/on-simulator.ts";
import { DAY_MS, editConfig, set, skip, timer } from "./scheduled/on-simulator.ts";
import { named, nameOfKind } from "./thin/history.ts";
import { byHand, configOf, dataOf, restoring } from "./with-points.ts";

const KINDS = {
  thin: { storage: "local-lvm", job: "100-thin0", layout: { storage: "thin" } },
  zfs: { storage: "local-zfs", job: "100-0", layout: {} },
} as const;
type Kind = keyof typeof KINDS;

/** Guest 100 has two disks and a point with both, which no sync has sent yet. */
function withPoint(
  kind: Kind,
  body: (sim: Simulator, point: string, then: ReturnType<typeof dataOf>) => Promise<void>,
) {
  const { storage, layout } = KINDS[kind];
  return simulate(layout, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"], disks: [storage, storage] });
    await set(sim, RESTORE_POINTS, "keep-daily=2");
    sim.write("100");
    await timer(sim);
    const then = dataOf(sim);
    await body(sim, await nameOfKind(sim, "scheduled"), then);
  });
}

const skipSecond = (sim: Simulator) =>
  editConfig(sim, (text) => text.replace(/^scsi1: .*/m, "$&,replicate=0"));
const onPve2 = (sim: Simulator, write: string | undefined) =>
  sim.whereIs(write).filter((place) => place.startsWith("pve2"));

test.each(["thin", "zfs"] as const)("%s: no point brings a disk with replicate=0 to the other site", (kind) =>
  withPoint(kind, async (sim, point, then) => {
    skipSecond(sim);
    await sim.runJob(KINDS[kind].job);
    expect(onPve2(sim, then[1]?.at(-1))).toEqual([]);
    sim.write("100");
    await sim.run("pve1", restoring(point));
    expect(dataOf(sim)).toEqual(then);
    await sim.runJob(KINDS[kind].job);
    expect(onPve2(sim, then[1]?.at(-1))).toEqual([]);
  }),
);

test.each(["thin", "zfs"] as const)(
  "%s: a failover from a point leaves a skipped disk at home for the failback",
  (kind) =>
    withPoint(kind, async (sim, point, then) => {
      await sim.runJob(KINDS[kind].job);
      skipSecond(sim);
      sim.write("100");
      await sim.runJob(KINDS[kind].job);
      const [, skipped = []] = dataOf(sim);
      await sim.crash("pve1");
      await sim.run("pve2", failover({ from: point, acceptRisks: ["missing-data"] }));
      expect(dataOf(sim)).toEqual(then.slice(0, 1));
      expect([...sim.node("pve2").volumes.keys()].filter((name) => name.endsWith("/vm-100-disk-1"))).toEqual(
        [],
      );
      await sim.boot("pve1");
      await sim.wait(120_000);
      expect(await typeCommand(sim, "pve2", "failback --yes")).toMatchObject({ exitCode: 0 });
      expect(dataOf(sim)).toEqual([then[0] ?? [], skipped]);
    }),
);

async function removeSecond(sim: Simulator): Promise<void> {
  await byHand(sim, "stop", "100");
  await byHand(sim, "set", "100", "--delete", "scsi1");
  await byHand(sim, "set", "100", "--delete", "unused0");
  await byHand(sim, "start", "100");
}

async function expectBack(sim: Simulator, kind: Kind, data: ReturnType<typeof dataOf>): Promise<void> {
  expect(sim.output.join("\n")).toMatch(/scsi1 \(.*vm-100-disk-1\) .* comes back/);
  expect([dataOf(sim), configOf(sim).settings.has("scsi1"), sim.runningOn("100")]).toEqual([
    data,
    true,
    ["pve1"],
  ]);
  const writes = sim.write("100");
  await sim.runJob(KINDS[kind].job);
  for (const write of writes) expect(onPve2(sim, write)).not.toBeEmpty();
}

test.each(["both nodes", "the other site"])(
  "thin: a removed disk comes back with a point that is on %s",
  (where) =>
    withPoint("thin", async (sim, point, then) => {
      await sim.runJob("100-thin0");
      await removeSecond(sim);
      sim.write("100");
      await sim.runJob("100-thin0");
      const { volumes } = sim.node("pve1");
      if (where === "the other site")
        for (const name of [...volumes.keys()]) if (name.includes(point)) volumes.delete(name);
      await sim.run("pve1", restoring(point));
      await expectBack(sim, "thin", then);
    }),
);

test("zfs: a removed disk takes its snapshots along, and a restore asks before it goes on without that disk", () =>
  withPoint("zfs", async (sim, point, then) => {
    await sim.runJob("100-0");
    await removeSecond(sim);
    await sim.runJob("100-0");
    expect(sim.whereIs(then[1]?.at(-1))).toEqual([]);
    sim.write("100");
    await expectRefusal(sim, "E_RISK", "pve1", restoring(point));
    await sim.run("pve1", restoring(point, { acceptRisks: ["missing-data"] }));
    expect(dataOf(sim)).toEqual(then.slice(0, 1));
  }));

test("thin: a point that an earlier release has taken with a skipped disk is not sent", () =>
  simulate(KINDS.thin.layout, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"], disks: ["local-lvm", "local-lvm"] });
    skipSecond(sim);
    const [, skipped] = sim.write("100");
    await sim.run("pve1", async (cluster) => {
      const { guest } = await readPair(cluster, { guest: "100", target: "pve2" });
      await takeVersion(cluster, guest, ownVolumes(await cluster.config(), guest), {
        point: "auto-20260105-0100",
      });
    });
    await set(sim, RESTORE_POINTS, "keep-daily=2");
    skip(sim, DAY_MS);
    await timer(sim);
    await sim.runJob("100-thin0");
    expect([onPve2(sim, skipped), named(sim, "pve2", /auto/).length]).toEqual([[], 1]);
  }));
