import { expect, test } from "bun:test";
import { readSelection } from "../../../../src/commands/failback.ts";
import { killAtEachChange } from "../../../sim/simulator.ts";
import {
  addEquipped,
  bringBack,
  CONTAINER,
  configOf,
  failOverFrom,
  hasRecords,
  VM,
} from "../../migrate/failed-over.ts";
import { editConfig, migrate, stateOf } from "../../migrate/simulated.ts";
import { backedUp } from "../backed-up.ts";
import { failover, records } from "../on-simulator.ts";
import { failback, it } from "./simulated.ts";

it("guests return to their own nodes in start order, after their failover records have ended", async (sim) => {
  await sim.addGuest("100", { replicas: ["pve3"], config: "startup: order=3\n" });
  await sim.addGuest("101", { on: "pve2", replicas: ["pve3"], config: "startup: order=2\n" });
  await sim.addGuest("102", { replicas: ["pve3"], config: "startup: order=1\n" });
  for (const node of ["pve1", "pve2"]) {
    await failOverFrom(sim, node);
    await bringBack(sim, node);
  }
  expect(records(sim)).toEqual([]);
  const [write] = sim.write("100");
  await sim.run("pve3", async (cluster, ui) => {
    const { guests } = await failback({ node: "pve2", dryRun: true })(cluster, ui);
    expect([guests.map(({ guest }) => guest), ui.gate.passed]).toEqual([["101"], 0]);
  });
  sim.log.length = 0;
  await sim.run("pve3", failback());
  expect(sim.logged(/qm start/)).toEqual(["pve1: qm start 102", "pve2: qm start 101", "pve1: qm start 100"]);
  expect(sim.whereIs(write)).toContain("pve1:vm-100-disk-0");
  expect(await sim.run("pve3", failback())).toEqual({ outcome: "nothing to do", guests: [], left: [] });
});

it("it names a node that is still offline, and waits for one that has only just returned", async (sim) => {
  const [write] = await addEquipped(sim, VM);
  await failOverFrom(sim);
  expect((await sim.run("pve3", failback())).left).toMatchObject([{ why: "pve1 is offline" }]);
  await sim.boot("pve1");
  await sim.run("pve3", failback());
  expect([stateOf(sim), configOf(sim)]).toEqual(["running on pve1", VM]);
  expect(sim.whereIs(write)).toEqual([expect.stringContaining("kept-100")]);
});

it("a guest that was moved on purpose after its failback stays there", async (sim) => {
  await sim.addGuest("100", { replicas: ["pve2"] });
  sim.write("100");
  await failOverFrom(sim);
  await bringBack(sim);
  await sim.run("pve3", failback());
  await migrate(sim);
  expect((await sim.run("pve3", failback())).outcome).toBe("nothing to do");
  const { left } = await sim.run("pve3", failback({ node: "pve1", guests: ["100"] }));
  expect(left[0]?.fix).toEndWith("tailmox migrate 100 pve1");
});

it("a guest that cannot return does not hold the others back", async (sim) => {
  for (const id of ["100", "101"]) await sim.addGuest(id, { replicas: ["pve2"] });
  await failOverFrom(sim);
  await bringBack(sim);
  editConfig(sim, (text) => `lock: backup\n${text}`);
  expect(await sim.run("pve3", failback())).toMatchObject({
    guests: [{ guest: "101" }],
    left: [{ guest: "100" }],
  });
});

it("after two failovers a guest returns to the first node", async (sim) => {
  await sim.addGuest("100", { replicas: ["pve2", "pve3"] });
  await failOverFrom(sim);
  await bringBack(sim);
  const [second] = sim.runningOn("100");
  sim.node("pve1").write("/proc/meminfo", "MemAvailable: 1 kB\n");
  await failOverFrom(sim, second, "pve1");
  await bringBack(sim, second);
  expect((await sim.run("pve3", failback({ node: second }))).outcome).toBe("nothing to do");
  expect((await sim.run("pve3", failback())).left[0]?.why).toContain("memory");
  await sim.run("pve3", failback({ overcommit: true }));
  expect([stateOf(sim), hasRecords(sim)]).toEqual(["running on pve1", false]);
});

for (const [text, heading, line] of [
  [VM, "PENDING", "serial1: /dev/ttyUSB0"],
  [VM, "PENDING", "usb0: host=1a86:0001"],
  [CONTAINER, "pve:pending", "dev0: /dev/ttyUSB0"],
]) {
  it(`the pending change "${line}" comes back`, async (sim) => {
    await addEquipped(sim, `${text}\n[${heading}]\n${line}\n`);
    await failOverFrom(sim);
    await bringBack(sim);
    expect(configOf(sim)).not.toContain(`${line}\n`);
    await sim.run("pve3", failback());
    expect(configOf(sim)).toContain(`${line}\n`);
    expect(hasRecords(sim)).toBe(false);
  });
}

it("a guest that was restored from a backup onto ZFS returns after an initial sync, but not with --undo", async (sim) => {
  const { unsaved } = await backedUp(sim);
  await sim.crash("pve1");
  await sim.run("pve2", failover({ restoreTo: "local-zfs" }));
  await bringBack(sim);
  expect((await sim.run("pve3", failback({ undo: true }))).left[0]?.why).toContain("restore from a backup");
  expect((await sim.run("pve3", failback())).left[0]?.fix).toContain("--rate");
  await sim.run("pve3", failback({ limitMbit: 100 }));
  expect([stateOf(sim), sim.whereIs(unsaved).length]).toEqual(["running on pve1", 1]);
});

it("the first argument is a node or a guest", async (sim) => {
  await sim.addGuest("100", { config: "name: web\n" });
  const read = (...args: string[]) => sim.run("pve3", (cluster) => readSelection(cluster, args));
  expect(await read("pve1", "web")).toEqual({ node: "pve1", guests: ["100"] });
  expect(await read("web", "101")).toEqual({ guests: ["100", "101"] });
  expect(await read("pve9")).toEqual({ node: "pve9", guests: [] });
  expect(await read("").catch((error: unknown) => error)).toMatchObject({ code: "E_USAGE" });
});

test("a failback that is killed at any change is finished by the same command", async () => {
  await killAtEachChange({}, async (sim, interrupted) => {
    await addEquipped(sim, VM);
    await failOverFrom(sim);
    await bringBack(sim);
    await interrupted("pve3", failback());
    await sim.run("pve2", failback());
    expect([stateOf(sim), configOf(sim), hasRecords(sim)]).toEqual(["running on pve1", VM, false]);
  });
});
