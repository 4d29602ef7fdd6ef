import { describe, expect, test } from "bun:test";
import { closing } from "../../../../src/commands/failback.ts";
import { diagnoseCluster } from "../../../../src/health/doctor.ts";
import { ADJUSTMENTS_FILE } from "../../../../src/state/records/adjustments.ts";
import { readFailovers } from "../../../../src/state/records/failover-file.ts";
import { FAILOVER_UNIT, isOpen } from "../../../../src/state/records/failovers.ts";
import { NETWORK_FILE } from "../../../../src/state/records/network.ts";
import { migrateGuest } from "../../../sim/programs/guests.ts";
import { HA_RESOURCES } from "../../../sim/programs/ha.ts";
import { maskUnit } from "../../../sim/programs/systemd.ts";
import { type GuestSpec, killAtSomeChanges, type Simulator, simulate } from "../../../sim/simulator.ts";
import { killAt } from "../../activity/simulated.ts";
import { shell } from "../../replication/auto/simulated.ts";
import { backedUp } from "../backed-up.ts";
import { before, disabledJobs, errorOf, failing, failover, failPve1 } from "../on-simulator.ts";
import { CONFIG, findings, LAYOUT, meet } from "../with-router.ts";
import { failback, it } from "./simulated.ts";

const UNDO = failback({ guests: ["100"], undo: true });
const FORCED = failover({ acceptRisks: ["alone", "alive"] });
const MOVED = CONFIG.replace("pve1", "pve2");

/** Cuts one node off, and fails guest 100 over to pve2 while it runs on pve1. */
async function mistake(sim: Simulator, cutOff = "pve1", spec: GuestSpec = {}) {
  if (!sim.node("pve1").db.guests.has("100"))
    await sim.addGuest("100", { replicas: ["pve2"], config: "usb0: host=1234:5678\n", ...spec });
  const config = sim.node("pve1").read(CONFIG);
  await sim.partition(cutOff);
  await sim.run("pve2", FORCED);
  const [home, copy] = sim.write("100");
  return { config, home, copy };
}

async function expectUndone(sim: Simulator, { config, home, copy }: Awaited<ReturnType<typeof mistake>>) {
  expect([sim.runningOn("100"), disabledJobs(sim)]).toEqual([["pve1"], []]);
  expect(sim.logged(/^pve1: stop-instance.sh 100$/)).toEqual([]);
  expect(sim.node("pve2").read(CONFIG)?.split("\n").sort()).toEqual(config?.split("\n").sort());
  expect(sim.node("pve2").read(ADJUSTMENTS_FILE)).toBeUndefined();
  await sim.runJob("100-0");
  expect(sim.whereIs(home).slice(0, 2)).toEqual(["pve1:vm-100-disk-0", "pve2:vm-100-disk-0"]);
  expect(sim.whereIs(copy).join()).toMatch(/^(?:pve\d:kept-100-[^,]+,?)+$/);
}

describe.each(["pve1", "pve2"])("when the database of %s survives", (winner) => {
  test.each(["kept running", "rebooted", "was off"])("the undo stands if the original node %s", (fate) =>
    simulate({}, async (sim) => {
      const state = await mistake(sim, "pve2");
      if (fate !== "kept running") await sim.crash("pve1");
      expect(await sim.run("pve2", UNDO)).toMatchObject({ outcome: "undone", left: [] });
      expect(sim.runningOn("100")).not.toContain("pve2");
      if (fate === "rebooted") await sim.boot("pve1");
      sim.node(winner === "pve1" ? "pve3" : winner).db.version += 100_000;
      await meet(sim);
      if (fate === "was off") await sim.boot("pve1");
      await sim.wait(60_000);
      await expectUndone(sim, state);
    }),
  );
});

test.each(["pve1", "pve2"])("a migration at home stands when the database of %s survives", (winner) =>
  simulate({}, async (sim) => {
    const { home, copy } = await mistake(sim, "pve2", { replicas: ["pve2", "pve3"], config: "" });
    await sim.run("pve2", UNDO);
    await migrateGuest(sim.node("pve1"), "100", sim.node("pve3"), true);
    await sim.wait(4_000);
    sim.node(winner).db.version += 100_000;
    await meet(sim, 120_000);
    expect([sim.runningOn("100"), sim.node("pve1").db.guests.get("100")?.node, disabledJobs(sim)]).toEqual([
      ["pve3"],
      "pve3",
      [],
    ]);
    expect(sim.whereIs(home)).toContain("pve3:vm-100-disk-0");
    expect(sim.whereIs(copy).join()).toContain(":kept-100-");
  }),
);

test("of two nodes, the copy's node may reboot before they meet", () =>
  simulate({ nodes: 2 }, async (sim) => {
    const state = await mistake(sim);
    await sim.run("pve2", UNDO);
    expect(await findings(sim, "takeover")).toMatchObject([
      { what: expect.stringContaining("on pve2 will be saved when pve1 returns") },
    ]);
    await sim.crash("pve2");
    await sim.boot("pve2");
    await meet(sim, 90_000);
    await expectUndone(sim, state);
  }));

it("a third replica that has followed the copy follows the original again", async (sim) => {
  await sim.addGuest("100", { replicas: ["pve2", "pve3"] });
  await sim.runJob("100-0");
  const state = await mistake(sim);
  await sim.wait(70_000);
  await sim.runJob("100-1");
  await sim.run("pve3", UNDO);
  await meet(sim, 120_000);
  await expectUndone(sim, state);
  await sim.runJob("100-1");
  expect(sim.whereIs(state.home)).toHaveLength(3);
});

test("the guest's address, settings and snapshots are those of the original again", () =>
  simulate(LAYOUT, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"], address: "192.168.1.50" });
    await sim.enableNetwork();
    const state = await mistake(sim);
    const node = sim.node("pve2");
    node.write(MOVED, `cores: 4\nparent: late\n${node.read(MOVED)}\n[late]\nsnaptime: ${sim.seconds + 1}\n`);
    expect(node.read(NETWORK_FILE)).toContain("offsite");
    await sim.run("pve2", UNDO);
    expect(node.read(NETWORK_FILE)).not.toContain("offsite");
    await meet(sim, 90_000);
    await expectUndone(sim, state);
  }));

it("HA leaves the guest alone until its node is back", async (sim) => {
  const home = await failPve1(sim, { ha: true });
  const config = sim.node("pve2").read(CONFIG);
  await sim.run("pve2", failover());
  const [copy] = sim.write("100");
  await sim.run("pve2", UNDO);
  await sim.wait(300_000);
  expect(sim.runningOn("100")).toEqual([]);
  await sim.boot("pve1");
  await sim.wait(90_000);
  await expectUndone(sim, { config, home, copy });
  expect(sim.node("pve1").read(HA_RESOURCES)).toContain("state started");
});

it("a guest that was restored from a backup returns to its own disk, and the restored one is kept", async (sim) => {
  await backedUp(sim);
  const { config, home, copy } = await mistake(sim);
  await sim.run("pve2", UNDO);
  await meet(sim, 90_000);
  expect(sim.node("pve1").read(CONFIG)?.split("\n").sort()).toEqual(config?.split("\n").sort());
  expect([sim.runningOn("100"), sim.whereIs(home).length, sim.whereIs(copy).length]).toEqual([
    ["pve1"],
    1,
    1,
  ]);
  expect(await findings(sim, "kept")).toMatchObject([
    { what: expect.stringMatching(/: 1 whole disk from guest 100$/) },
  ]);
});

it("another failover continues with the copy's data", async (sim) => {
  const { home, copy } = await mistake(sim);
  await sim.run("pve2", UNDO);
  await sim.wait(70_000);
  await sim.run("pve2", FORCED);
  await meet(sim, 90_000);
  expect([sim.runningOn("100"), disabledJobs(sim)]).toEqual([["pve2"], []]);
  expect(sim.whereIs(copy)).toContain("pve2:vm-100-disk-0");
  expect(sim.whereIs(home).join()).toContain(":kept-100-");
});

test.each<[string, (sim: Simulator) => unknown]>([
  ["no quorum", (sim) => sim.crash("pve3")],
  ["lock", (sim) => sim.node("pve2").write(MOVED, `lock: backup\n${sim.node("pve2").read(MOVED)}`)],
  ["shared storage", (sim) => sim.node("pve2").write(MOVED, "scsi0: shared:vm-100-disk-0\n")],
  [
    "pve1 is offline",
    async (sim) => {
      // Its volumes have been rolled back, but its record is still open.
      failing(sim, /zfs rollback/);
      await meet(sim);
      await sim.crash("pve1");
    },
  ],
])("it refuses with: %s", (why, spoil) =>
  simulate({}, async (sim) => {
    await mistake(sim);
    await spoil(sim);
    expect((await sim.run("pve2", UNDO)).left).toMatchObject([{ why: expect.stringContaining(why) }]);
    expect(sim.runningOn("100")).toContain("pve2");
  }),
);

it("a masked failover service is refused before the copy is shut down", async (sim) => {
  await mistake(sim);
  maskUnit(sim.node("pve3"), FAILOVER_UNIT);
  expect(await errorOf(sim.run("pve3", UNDO))).toMatchObject({ message: expect.stringContaining("masked") });
  expect(sim.runningOn("100")).toContain("pve2");
});

it("if the node returns during the shutdown, a second run keeps its instance", async (sim) => {
  const state = await mistake(sim);
  before(sim, /qm shutdown/, () => {
    sim.node("pve2").running.delete("100");
    sim.node("pve1").island = 0;
    sim.formRings();
  });
  expect(await errorOf(sim.run("pve2", UNDO))).toMatchObject({ likely: "pve1 has just returned" });
  await sim.run("pve2", UNDO);
  await sim.wait(90_000);
  await expectUndone(sim, state);
});

it("doctor names the command that was killed after the shutdown", async (sim) => {
  await mistake(sim);
  const ofGuest = async () =>
    (await sim.run("pve2", (cluster) => diagnoseCluster(cluster, 8_000))).findings.filter(({ id }) =>
      /^(?:undo-unfinished|guest-off)$/.test(id),
    );
  await killAt(sim, /^pve2: zfs snapshot|^pve2: systemctl (?:enable|restart) .*takeover/, UNDO);
  expect(await ofGuest()).toMatchObject([
    { id: "undo-unfinished", fix: expect.stringContaining("failback pve1 100 --undo") },
  ]);
  await sim.run("pve2", UNDO);
  expect(await ofGuest()).toEqual([]);
});

it("a shutdown after the owner has given an undo up is not taken for that undo", async (sim) => {
  await mistake(sim);
  const afterTimer = async () => {
    await sim.applySettings("pve2");
    return (await sim.run("pve2", (cluster) => diagnoseCluster(cluster, 8_000))).findings.map(({ id }) => id);
  };
  await killAt(sim, /^pve2: zfs snapshot|^pve2: systemctl (?:enable|restart) .*takeover/, UNDO);
  expect(await afterTimer()).toContain("undo-unfinished");
  await shell(sim, "pve2", "qm start 100");
  await sim.applySettings("pve2");
  await shell(sim, "pve2", "qm shutdown 100");
  expect(await afterTimer()).not.toContain("undo-unfinished");
});

it("the lock of a migration that has died does not keep the running instance from being chosen", async (sim) => {
  await mistake(sim);
  const pve2 = sim.node("pve2");
  pve2.running.delete("100");
  pve2.write(MOVED, `lock: migrate\n${pve2.read(MOVED)}`);
  await meet(sim);
  expect(await sim.run("pve2", UNDO)).toMatchObject({ outcome: "undone", left: [] });
  expect(sim.runningOn("100")).toEqual(["pve1"]);
  expect(pve2.read(CONFIG)).not.toContain("lock:");
});

test("a run that is killed is finished by the next one", async () => {
  const kills = await killAtSomeChanges({ nodes: 2 }, async (sim, interrupted) => {
    const state = await mistake(sim);
    await interrupted("pve2", UNDO);
    await sim.wait(15_000);
    expect((await sim.run("pve2", UNDO)).left).toEqual([]);
    await meet(sim);
    await expectUndone(sim, state);
  });
  expect(kills).toBeGreaterThan(3);
});

it("the last line does not say that the guest is back on a node that is offline", async (sim) => {
  await mistake(sim);
  expect(closing(await sim.run("pve2", UNDO), []).join()).toStartWith(
    "Reassigned to pve1, which is offline: guest 100.",
  );
});

it("the last line leads to the failover's data, and not to what an earlier restore has saved", async (sim) => {
  await mistake(sim);
  const result = await sim.run("pve2", UNDO);
  await meet(sim);
  const saved = await sim.run("pve2", ({ here }) => readFailovers(here));
  const earlier = saved.flatMap((one) => (isOpen(one) ? [] : { ...one, cause: "restore" as const }));
  expect(earlier).toHaveLength(1);
  expect(closing(result, [...earlier, ...saved]).at(-1)).toEndWith("--unreplicated 100");
});
