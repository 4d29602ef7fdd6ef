import { expect, test } from "bun:test";
import { REPLICATION_STATE } from "../../../../src/pve/replication/state.ts";
import { readStatus } from "../../../../src/status/overview.ts";
import { typeCommand } from "../../../released/command-line.ts";
import {
  alertsOf,
  failedWrites,
  grow,
  livedInPair,
  overwrite,
  passDays,
  peakFill,
} from "../../../sim/churn.ts";
import { untilIdle } from "../../../sim/days.ts";
import { play } from "../../../sim/histories/play.ts";
import { historyOf } from "../../../sim/histories/seeds.ts";
import { pidOf } from "../../../sim/processes.ts";
import { pause, withGuestLock } from "../../../sim/programs/replication.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { failover } from "../../failover/on-simulator.ts";
import { dataOf } from "../../restore/with-points.ts";
import { owner } from "../thin/syncing.ts";

const DISK = "rpool/data/vm-100-disk-0";
const HOME = { storage: "zfs", guests: [98e9] } as const;

/** Guest 100 rewrites 60 % of its data, at about 2 % of the pool between two runs of the timer. */
async function rewrite(sim: Simulator): Promise<void> {
  for (let step = 0; step < 20; step++) {
    overwrite(sim, "100", 0.03, { from: 0.03 * step, within: 0.03 * (step + 1) });
    await sim.applySettings();
    await sim.wait(60_000);
  }
}

async function finding(sim: Simulator, node: string, wanted: string) {
  const { cluster } = await sim.run(node, (one) => readStatus(one, 2_000), { isService: true });
  return cluster?.findings.find(({ id }) => id === wanted);
}

async function deleteSavedData(sim: Simulator, node: string): Promise<void> {
  const { fix = "" } = (await finding(sim, node, "saved-data-costly")) ?? {};
  const [command] = /(?<=tailmox )restore .*?(?= --keep-files)/.exec(fix) ?? [];
  expect(await typeCommand(sim, node, `${command} --yes`)).toMatchObject({ exitCode: 0 });
}

async function expectReplicated(sim: Simulator, target: string): Promise<void> {
  await passDays(sim, 0.5);
  expect([sim.node(target).volumes.get(DISK)?.data]).toEqual(dataOf(sim) as never);
  for (const node of ["pve1", "pve2"])
    expect([failedWrites(sim, node), peakFill(sim, node) < 0.99]).toEqual([0, true]);
}

test("a job that waits gives up its snapshot for the guest, and the old replica stays until the owner deletes it", () =>
  livedInPair(HOME, async (sim) => {
    await passDays(sim, 2.25);
    const point = sim
      .node("pve2")
      .volumes.get(DISK)
      ?.snapshots.find(({ name }) => name.includes("point"));

    await rewrite(sim);
    await passDays(sim, 2);

    expect(failedWrites(sim, "pve1")).toBe(0);
    const kept = [...sim.node("pve2").volumes].filter(([name]) => name.includes("kept-100"));
    expect(kept.flatMap(([, { snapshots }]) => snapshots.map(({ data }) => data))).toContainEqual(
      point?.data ?? [],
    );
    expect(alertsOf(sim).join()).toContain("saved data takes");
    await deleteSavedData(sim, "pve1");
    await expectReplicated(sim, "pve2");
  }));

test("a guest that has been failed over does not fill its pool, and the old disk stays until the owner deletes it", () =>
  livedInPair(HOME, async (sim) => {
    await passDays(sim, 0.25);
    const [write] = sim.write("100");
    await sim.crash("pve1");
    await sim.run("pve2", failover({ acceptRisks: ["alone"] }));

    await rewrite(sim);

    expect(failedWrites(sim, "pve2")).toBe(0);
    await sim.boot("pve1");
    await sim.wait(150_000);
    await untilIdle(sim);
    await passDays(sim, 1);
    expect(sim.whereIs(write).join()).toContain("kept-100");
    await deleteSavedData(sim, "pve2");
    await expectReplicated(sim, "pve1");
  }));

test.each([
  ["the primary site", "pve1", "pve2"],
  ["a node without quorum", "pve2", "pve1"],
])("%s gives up the snapshot while the other node is off", (_, home, other) =>
  livedInPair(HOME, async (sim) => {
    if (home !== "pve1") await typeCommand(sim, "pve1", `migrate 100 ${home} --yes`);
    await passDays(sim, 0.25);
    await sim.crash(other);
    await sim.wait(60_000);

    await rewrite(sim);

    expect([sim.runningOn("100"), failedWrites(sim, home)]).toEqual([[home], 0]);
    if (sim.node(home).isQuorate)
      expect((await finding(sim, home, "replication-no-base"))?.fix).toContain(`bring ${other} online`);
    await sim.boot(other);
    await sim.wait(150_000);
    await passDays(sim, 1);
    await deleteSavedData(sim, home);
    await expectReplicated(sim, other);
  }),
);

test("a job that the owner has disabled gives up its snapshot too, stays disabled, and continues when it is enabled", () =>
  livedInPair(HOME, async (sim) => {
    await passDays(sim, 0.25);
    await owner(sim, "pvesr disable 100-0");

    await rewrite(sim);
    await passDays(sim, 1);

    expect(failedWrites(sim, "pve1")).toBe(0);
    expect(sim.logged(/pvesr enable|--disable 0/)).toEqual([]);
    await owner(sim, "pvesr enable 100-0");
    await passDays(sim, 1);
    await deleteSavedData(sim, "pve1");
    await expectReplicated(sim, "pve2");
  }));

test("a run that hangs on its dead target is no failure of the timer, and the snapshot gives way after it", () =>
  livedInPair(HOME, async (sim) => {
    await typeCommand(sim, "pve1", "migrate 100 pve2 --yes");
    await passDays(sim, 0.25);
    await sim.crash("pve1");
    await sim.wait(60_000);
    const node = sim.node("pve2");
    const idle = node.read(REPLICATION_STATE) ?? "";
    const run = `"pid":${pidOf(node, node.system)},"ptime":0,"last_sync"`;
    node.write(REPLICATION_STATE, idle.replace('"last_sync"', run));
    const hanging = withGuestLock(node, "100", () => pause(node, 20 * 60_000));

    overwrite(sim, "100", 0.38);
    await sim.applySettings();

    expect(node.read("/run/tailmox/config.json") ?? "").not.toContain("still needed");
    await Promise.all([hanging, sim.wait(20 * 60_000)]);
    node.write(REPLICATION_STATE, idle);
    await sim.applySettings();
    expect(sim.logged(/zfs destroy -d .*@__replicate_100-0_/)).toHaveLength(1);
  }));

test("a job that runs keeps its snapshot in a pool that the guests have filled", () =>
  livedInPair({ storage: "zfs", guests: [120e9], poolBytes: [140e9, 400e9] }, async (sim) => {
    await passDays(sim, 0.25);
    overwrite(sim, "100", 0.12);
    await sim.applySettings();
    await sim.wait(60_000);

    expect(sim.logged(/zfs destroy -d .*@__replicate_100-0_/)).toEqual([]);
    await expectReplicated(sim, "pve2");
  }));

test("a small snapshot stays in a pool that the guests have filled, because it would cost a full transfer", () =>
  livedInPair({ storage: "zfs", guests: [120e9], poolBytes: [140e9, 400e9] }, async (sim) => {
    grow(sim, "100", 13e9);
    await passDays(sim, 0.25);
    await sim.crash("pve2");
    overwrite(sim, "100", 0.015);
    for (let round = 0; round < 5; round++) {
      await sim.wait(60_000);
      await sim.applySettings();
    }

    expect(peakFill(sim, "pve1")).toBeGreaterThan(0.95);
    expect(sim.logged(/zfs destroy -d .*__replicate_100-0_/)).toEqual([]);
  }));

test.each([1000003, 1000005, 1000009, 1000027, 1000032, 1000035, 1000096])(
  "no pool fills in the history %d",
  async (seed) => expect((await play(await historyOf(seed))).failure).toBeUndefined(),
);
