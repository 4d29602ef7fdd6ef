import { expect, test } from "bun:test";
import { powerGuests } from "../../../src/start-guests/power.ts";
import { WAIT_TAG } from "../../../src/state/records/no-quorum.ts";
import { bootIsolated, setStartMode } from "../../sim/isolated-boot.ts";
import { disksOn, moveConfig, startGuest } from "../../sim/programs/guests.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { backedUp, KINDS, said } from "./backed-up.ts";
import { it } from "./failback/simulated.ts";
import { disabledJobs, failover, failPve1, records } from "./on-simulator.ts";
import { CONFIG, findings, meet, runTwice } from "./with-router.ts";

async function expectFailoverStands(sim: Simulator, writes: readonly (string | undefined)[]): Promise<void> {
  expect([sim.runningOn("100"), disabledJobs(sim)]).toEqual([["pve2"], []]);
  await sim.runJob("100-0");
  for (const write of writes) expect(sim.whereIs(write)).toEqual([expect.stringContaining(":kept-100-")]);
  expect(records(sim)).toMatchObject([{ stage: "kept", ranTwice: true }]);
}

function moveByHand(sim: Simulator): void {
  moveConfig(sim.node("pve2"), "100", "pve2");
  startGuest(sim.node("pve2"), "100");
}

it("the plan names the covered guests, and what they write in several isolated boots is saved", async (sim) => {
  await sim.addGuest("100", { replicas: ["pve2"] });
  await sim.addGuest("101", { replicas: ["pve2"], config: `tags: ${WAIT_TAG}\n` });
  await setStartMode(sim, "all");
  const [before] = sim.write("100");
  const [first, away] = await runTwice(sim, []);
  expect(said(sim)).toContain("Even if pve1 is powered off now, guest 100 can run twice");
  await bootIsolated(sim, "pve1");
  const [second] = sim.write("100");
  await meet(sim);
  await expectFailoverStands(sim, [before, first, second]);
  expect(sim.whereIs(away)).toContain("pve2:vm-100-disk-0");
});

test.each([...KINDS])("%s that was restored runs once, and its disk outside ZFS is kept", (_, kind, type) =>
  simulate({}, async (sim) => {
    await backedUp(sim, kind, type);
    await setStartMode(sim, "all");
    const [home] = await runTwice(sim);
    await meet(sim, 20_000);
    expect([sim.runningOn("100"), sim.whereIs(home).length]).toEqual([["pve2"], 1]);
    expect(records(sim)).toMatchObject([
      { stage: "kept", ranTwice: true, disks: [expect.stringContaining("local-lvm:")] },
    ]);
  }),
);

it("a guest that was started by hand is stopped and saved", async (sim) => {
  await failPve1(sim);
  await sim.run("pve2", failover());
  expect(said(sim)).not.toContain("without quorum");
  await bootIsolated(sim, "pve1", 10_000);
  await sim.run("pve1", (cluster, ui) =>
    powerGuests(cluster, { action: "start", guests: ["100"], yes: true, dryRun: false }, ui),
  );
  const [home] = sim.write("100");
  await meet(sim);
  await expectFailoverStands(sim, [home]);
});

test.each(["failed over", "moved by hand"])("a guest that was %s is stopped after a slow start", (how) =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    const disks = disksOn(sim.node("pve1"), "100");
    await bootIsolated(sim, "pve1", 10_000);
    if (how === "failed over") await sim.run("pve2", failover());
    else moveByHand(sim);
    sim.interceptors.push((line) =>
      line === "pve1: stop-instance.sh 100 spare" ? { exitCode: 0, stdout: "starting\n" } : undefined,
    );
    await meet(sim, 20_000);
    sim.interceptors.pop();
    sim.node("pve1").running.set("100", disks);
    const [home] = sim.write("100");
    await sim.wait(70_000);
    await expectFailoverStands(sim, [home]);
  }),
);

it("a replicated guest that was deleted meanwhile keeps running, and its disk is saved once it is off", async (sim) => {
  await sim.addGuest("100", { replicas: ["pve2"] });
  await setStartMode(sim, "all");
  await bootIsolated(sim, "pve1");
  const [home] = sim.write("100");
  sim.node("pve2").write(CONFIG, undefined);
  await meet(sim);
  expect([sim.runningOn("100"), (await findings(sim, "guest-stray")).length]).toEqual([["pve1"], 1]);
  sim.node("pve1").running.delete("100");
  await sim.wait(45_000);
  expect(sim.whereIs(home)).toEqual([expect.stringContaining(":kept-100-")]);
});

test.each(["deleted", "moved"])("a guest outside ZFS that was %s by hand is reported", (how) =>
  simulate({}, async (sim) => {
    await backedUp(sim);
    await setStartMode(sim, "all");
    await bootIsolated(sim, "pve1");
    if (how === "moved") moveConfig(sim.node("pve2"), "100", "pve2");
    else sim.node("pve2").write(CONFIG, undefined);
    await meet(sim, 10_000);
    expect(await findings(sim, "guest-stray")).toMatchObject([
      { fix: expect.stringContaining("on pve1: pkill -F /run/qemu-server/100.pid") },
    ]);
  }),
);
