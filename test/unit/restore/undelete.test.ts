import { expect, test } from "bun:test";
import { assertHasOrigins } from "../../../src/migrate/refusals.ts";
import { snapshotNames } from "../../../src/pve/guests/config.ts";
import { readSetup } from "../../../src/pve/guests/guest.ts";
import { type GuestSpec, killAtSomeChanges, type Simulator } from "../../sim/simulator.ts";
import { errorOf, expectRefusal, records } from "../failover/on-simulator.ts";
import { addHistory, byHand, configOf, dataOf, it, namesOf, pointsOf, restoring } from "./with-points.ts";

async function deleteGuest(sim: Simulator, spec?: GuestSpec) {
  const states = await addHistory(sim, spec);
  await byHand(sim, "stop", "100");
  await byHand(sim, "destroy", "100", "--purge");
  return states;
}

for (const kind of ["vm", "ct"] as const) {
  it(`a deleted ${kind} comes back with its cards and snapshots, and stays off`, async (sim) => {
    const states = await deleteGuest(sim, { kind });
    expect(await namesOf(sim)).toEqual(["deleted", "three", "two", "one"]);
    expect(await sim.run("pve1", restoring(undefined))).toMatchObject({ outcome: "undeleted", node: "pve2" });
    expect([dataOf(sim), sim.runningOn("100"), records(sim)]).toEqual([states.replica, [], []]);
    expect([configOf(sim).settings.has("net0"), snapshotNames(configOf(sim))]).toEqual([
      true,
      ["one", "two", "three"],
    ]);
    await byHand(sim, "start", "100");
    expect(sim.node("pve2").find("/etc/pve/priv/tailmox-saved")).toEqual([]);
  });
}

for (const point of [undefined, "two"]) {
  it(`a guest that is back from ${point ?? "its last sync"} stays off after a boot`, async (sim) => {
    await deleteGuest(sim);
    await sim.run("pve1", restoring(point));
    await sim.crash("pve2");
    await sim.boot("pve2");
    await sim.wait(60_000);
    expect([configOf(sim).settings.get("onboot"), sim.runningOn("100")]).toEqual([undefined, []]);
  });
}

test("with its VMID reused, it comes back under another one at an older point, wherever that is killed", async () => {
  const kills = await killAtSomeChanges({}, async (sim, interrupted) => {
    const states = await deleteGuest(sim);
    await sim.addGuest("100", { replicas: ["pve2"], config: "name: new\n" });
    sim.write("100");
    const other = dataOf(sim);
    expect(await errorOf(sim.run("pve1", restoring("two")))).toMatchObject({
      message: "the VMID 100 is not free",
    });
    await interrupted("pve1", restoring("two", { as: "200" }));
    const isDone =
      sim.node("pve2").db.guests.has("200") && !sim.node("pve2").read("/etc/pve/tailmox-restoring.json");
    if (!isDone) await sim.run("pve1", restoring("two", { as: "200" }));
    expect([dataOf(sim, "200"), dataOf(sim)]).toEqual([states.two, other]);
    await byHand(sim, "start", "200");
    await sim.run("pve1", restoring("three", { guest: "200" }));
    expect(dataOf(sim, "200")).toEqual(states.three);
    await sim.runJob("100-0");
  });
  expect(kills).toBeGreaterThan(8);
});

it("it gets its disks although its new configuration is read without the lock", async (sim) => {
  const states = await deleteGuest(sim);
  sim.onChange.push(() => {
    const node = sim.node("pve2");
    const path = "/etc/pve/nodes/pve2/qemu-server/100.conf";
    if (node.read(path)?.includes("lock: create"))
      node.write(path, node.read(path)?.replace("lock: create\n", ""));
  });
  await sim.run("pve1", restoring(undefined));
  expect([dataOf(sim), records(sim)]).toEqual([states.replica, []]);
});

it("a disk that had no replica needs consent, and is not confused with a new guest's", async (sim) => {
  await sim.addGuest("100", { replicas: ["pve2"], disks: ["local-zfs", "shared"], running: false });
  await byHand(sim, "destroy", "100", "--purge");
  await expectRefusal(sim, "E_RISK", "pve1", restoring(undefined));
  await sim.run("pve1", restoring(undefined, { acceptRisks: ["missing-data"] }));
  expect(configOf(sim).settings.has("scsi1")).toBe(false);
});

it("what a restore has saved of the deleted guest does not keep a new one from migrating", async (sim) => {
  const states = await addHistory(sim);
  await sim.run("pve1", restoring("one"));
  await byHand(sim, "stop", "100");
  await byHand(sim, "destroy", "100", "--purge");
  await sim.addGuest("100", { replicas: ["pve2"], config: "name: new\n" });
  await sim.run("pve1", async (cluster) =>
    assertHasOrigins(cluster, await readSetup(await cluster.config(), "100"), await cluster.node("pve2")),
  );
  await sim.run("pve1", restoring("three", { as: "900" }));
  expect(dataOf(sim, "900")).toEqual(states.three);
});

it("its disks are destroyed only with their own consent", async (sim) => {
  await deleteGuest(sim);
  const name = (await pointsOf(sim))[0]?.name;
  await expectRefusal(sim, "E_RISK", "pve1", restoring(name, { action: "delete" }));
  await sim.run("pve1", restoring(name, { action: "delete", acceptRisks: ["whole-disk"] }));
  expect([sim.node("pve2").volumes.size, records(sim), await namesOf(sim)]).toEqual([0, [], []]);
  await expectRefusal(sim, "E_NO_POINT", "pve1", restoring(undefined));
});
