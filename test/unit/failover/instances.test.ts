import { describe, expect, test } from "bun:test";
import { bootIsolated, setStartMode } from "../../sim/isolated-boot.ts";
import { addBackupStorage, addThinGuest } from "../../sim/programs/backups.ts";
import { migrateGuest, moveConfig, startGuest } from "../../sim/programs/guests.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { eventsOf } from "../../sim/unattended.ts";
import { failback, it } from "./failback/simulated.ts";
import { disabledJobs, failing, failover, killBefore } from "./on-simulator.ts";
import { CONFIG, findings, meet } from "./with-router.ts";

const KEEP = failback({ node: "pve1", guests: ["100"], undo: true });
const MOVED = CONFIG.replace("pve1", "pve2");

/** Returns a write of the instance on pve1, which is cut off, and one of its copy on pve2. */
async function failOverWhileRunning(sim: Simulator): Promise<string[]> {
  await sim.addGuest("100", { replicas: ["pve2"], config: "name: web\n" });
  await sim.partition("pve1");
  await sim.run("pve2", failover());
  return sim.write("100");
}

async function shutCopyDown(sim: Simulator): Promise<string[]> {
  const writes = await failOverWhileRunning(sim);
  sim.node("pve2").running.delete("100");
  await meet(sim, 120_000);
  expect(sim.runningOn("100")).toEqual(["pve1"]);
  return writes;
}

/** Forces quorum on pve2, and starts the replica there, as HA or the owner would. */
async function startInMinority(sim: Simulator): Promise<string[]> {
  await sim.wait(40_000);
  await sim.partition("pve2");
  sim.node("pve2").expectedVotes = 1;
  await sim.wait(40_000);
  moveConfig(sim.node("pve2"), "100", "pve2");
  startGuest(sim.node("pve2"), "100");
  await sim.wait(4_000);
  return sim.write("100");
}

async function minoritySurvives(sim: Simulator): Promise<string[]> {
  if (!sim.node("pve1").db.guests.has("100")) await sim.addGuest("100", { replicas: ["pve2"] });
  const writes = await startInMinority(sim);
  sim.node("pve2").db.version += 100_000;
  await meet(sim, 120_000);
  expect(sim.runningOn("100")).toEqual(["pve1", "pve2"]);
  return writes;
}

async function expectContinues(sim: Simulator, node: string, live?: string, saved?: string): Promise<void> {
  await sim.wait(90_000);
  expect([sim.runningOn("100"), disabledJobs(sim), await findings(sim, "guest-stray")]).toEqual([
    [node],
    [],
    [],
  ]);
  await sim.runJob("100-0");
  expect(sim.whereIs(live)).toEqual(["pve1:vm-100-disk-0", "pve2:vm-100-disk-0"]);
  expect(sim.whereIs(saved)).toEqual([expect.stringContaining(":kept-100-")]);
}

describe.each([
  ["the owner has shut the copy down after a failover", shutCopyDown],
  ["the /etc/pve of a forced minority has survived", minoritySurvives],
])("when %s", (_, prepare) => {
  it("the original instance is safe from replication, and doctor offers both choices", async (sim) => {
    await prepare(sim);
    const [late] = sim.write("100");
    await expect(sim.runJob("100-0")).rejects.toThrow();
    await sim.wait(120_000);
    expect([sim.whereIs(late), disabledJobs(sim)]).toEqual([["pve1:vm-100-disk-0"], ["100-0"]]);
    expect(await findings(sim, "takeover-stalled")).toEqual([]);
    expect(await findings(sim, "guest-stray")).toMatchObject([
      { level: "danger", fix: expect.stringMatching(/tailmox failback pve1 100 --undo.*pkill -F/) },
    ]);
    const { left } = await sim.run("pve2", failback({ node: "pve1", guests: ["100"] }));
    expect(left).toMatchObject([{ fix: expect.stringContaining("--undo") }]);
  });

  it("the owner can keep it without a restart", async (sim) => {
    const [home, copy] = await prepare(sim);
    const instance = sim.node("pve1").running.get("100");
    expect(await sim.run("pve3", KEEP)).toMatchObject({ outcome: "undone", left: [] });
    await expectContinues(sim, "pve1", home, copy);
    expect(sim.node("pve1").running.get("100")).toBe(instance);
  });

  it("the owner can continue with the other one", async (sim) => {
    const [, copy] = await prepare(sim);
    const [late] = sim.write("100");
    sim.node("pve1").running.delete("100");
    if (sim.runningOn("100").length === 0) startGuest(sim.node("pve2"), "100");
    await expectContinues(sim, "pve2", copy, late);
  });
});

it("a forced minority's instance that /etc/pve has forgotten waits for the decision about those changes", async (sim) => {
  await sim.addGuest("100", { replicas: ["pve2"] });
  await startInMinority(sim);
  sim.node("pve1").db.version += 100_000;
  await meet(sim);
  expect(await findings(sim, "guest-stray")).toMatchObject([
    { fix: expect.stringContaining("recover --put-back") },
  ]);
});

it("the original instance is stopped once the owner starts the copy again", async (sim) => {
  const [home, copy] = await shutCopyDown(sim);
  startGuest(sim.node("pve2"), "100");
  await sim.wait(20_000);
  expect(sim.runningOn("100")).toEqual(["pve2"]);
  expect(eventsOf(sim)).toContain(
    "Stopped guest 100 on pve1, because it belongs to pve2, and was seen running there",
  );
  await expectContinues(sim, "pve2", copy, home);
});

it("the owner can move the configuration back by hand", async (sim) => {
  const [home, copy] = await shutCopyDown(sim);
  moveConfig(sim.node("pve2"), "100", "pve1");
  await expectContinues(sim, "pve1", home, copy);
});

it("a failover of an earlier outage does not decide against the majority's instance", async (sim) => {
  await failOverWhileRunning(sim);
  await meet(sim, 90_000);
  await migrateGuest(sim.node("pve2"), "100", sim.node("pve1"), true);
  await minoritySurvives(sim);
});

test.each<[string, (sim: Simulator) => unknown]>([
  ["cannot be seen", (sim) => failing(sim, /^pve2: .*list-guest-processes/)],
  ["has been deleted", (sim) => sim.node("pve2").write(MOVED, undefined)],
  ["is another guest by now", (sim) => sim.node("pve2").write(MOVED, "name: mail\n")],
])("the original instance keeps running if the copy %s", (_, spoil) =>
  simulate({}, async (sim) => {
    const [home] = await failOverWhileRunning(sim);
    spoil(sim);
    await meet(sim, 120_000);
    expect([sim.runningOn("100")[0], sim.whereIs(home)]).toEqual(["pve1", ["pve1:vm-100-disk-0"]]);
  }),
);

it("the original instance keeps running if an interrupted failover cannot start the copy", async (sim) => {
  await sim.addGuest("100", { replicas: ["pve2"] });
  await sim.partition("pve1");
  failing(sim, /qm start/);
  await killBefore(sim, /zfs snapshot/);
  await meet(sim, 300_000);
  expect([sim.runningOn("100"), sim.node("pve1").db.guests.get("100")?.node]).toEqual([["pve1"], "pve2"]);
});

describe("a guest on LVM that tailmox has started without quorum, and that the owner has moved by hand,", () => {
  async function moveByHand(sim: Simulator): Promise<void> {
    addBackupStorage(sim);
    await addThinGuest(sim, "100");
    await setStartMode(sim, "all");
    await bootIsolated(sim, "pve1");
    moveConfig(sim.node("pve2"), "100", "pve2");
  }

  test.each(["before", "after"])("is stopped if its other instance starts %s the nodes meet", (when) =>
    simulate({}, async (sim) => {
      await moveByHand(sim);
      const [home] = sim.write("100");
      if (when === "after") await meet(sim, 120_000);
      expect(sim.runningOn("100")).toEqual(["pve1"]);
      sim.node("pve2").running.set("100", []);
      await meet(sim, 90_000);
      expect([sim.runningOn("100"), sim.whereIs(home).length]).toEqual([["pve2"], 1]);
      expect(await findings(sim, "ran-twice")).toHaveLength(1);
    }),
  );

  it("can be kept where its disk is", async (sim) => {
    await moveByHand(sim);
    const config = sim.node("pve1").read(CONFIG);
    await meet(sim);
    await sim.run("pve2", KEEP);
    await sim.wait(60_000);
    expect([sim.runningOn("100"), sim.node("pve1").read(CONFIG)]).toEqual([["pve1"], config]);
  });
});
