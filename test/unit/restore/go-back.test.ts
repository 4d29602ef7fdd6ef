import { expect, test } from "bun:test";
import { snapshotNames } from "../../../src/pve/guests/config.ts";
import { replicateGuests } from "../../../src/replication/replicate.ts";
import { fillPool } from "../../sim/pool-space.ts";
import { setOption } from "../../sim/programs/guests.ts";
import { HA_RESOURCES } from "../../sim/programs/ha.ts";
import { POOL } from "../../sim/programs/zfs.ts";
import { killAtSomeChanges } from "../../sim/simulator.ts";
import { failback } from "../failover/failback/simulated.ts";
import { before, disabledJobs, errorOf, expectRefusal, failing, failover } from "../failover/on-simulator.ts";
import { migrate } from "../migrate/simulated.ts";
import {
  addHistory,
  byHand,
  configOf,
  dataOf,
  expectAt,
  expectKept,
  it,
  namesOf,
  pointsOf,
  restoring,
} from "./with-points.ts";

for (const kind of ["vm", "ct"] as const) {
  it(`a ${kind} goes back two points and forward again, and its replica is never sent in full`, async (sim) => {
    const states = await addHistory(sim, { kind });
    const replicas = new Map(sim.node("pve2").volumes);
    expect(await namesOf(sim)).toEqual(["replica", "three", "two", "one"]);

    const { saved } = await sim.run("pve3", restoring("one"));
    await expectAt(sim, states.one);
    expect(Object.fromEntries(configOf(sim).settings)).toMatchObject({ cores: "1", parent: "one" });
    expect(snapshotNames(configOf(sim))).toEqual(["one"]);
    expect(await namesOf(sim)).toEqual(["replica", "saved", "three", "two", "one"]);

    await sim.run("pve1", restoring(saved));
    await expectAt(sim, states.now);
    expect(Object.fromEntries(configOf(sim).settings)).toMatchObject({ cores: "4", parent: "three" });
    expect(snapshotNames(configOf(sim))).toEqual(["one", "two", "three"]);
    for (const [name, volume] of replicas) expect(sim.node("pve2").volumes.get(name)).toBe(volume);
    expect(sim.warned).toEqual([]);
    expect(sim.node("pve1").find("/etc/pve/priv/tailmox-saved")).toHaveLength(1);
  });
}

it("a job that tailmox holds back goes on waiting after a restore, until the timer has measured it", async (sim) => {
  const states = await addHistory(sim);
  await sim.run("pve1", ({ here, replication }) =>
    replication.postpone(here, { guest: "100", target: "pve2" }, sim.clock.now() + 3_600_000),
  );
  const runs = () => sim.logged(/replication job 100-0 runs/).length;
  const earlier = runs();

  await sim.run("pve1", restoring("one"));
  await sim.wait(1_800_000);

  expect([dataOf(sim), runs()]).toEqual([states.one, earlier]);
  expect(sim.warned).toEqual(["replication"]);

  await sim.applySettings();
  await sim.wait(300_000);
  expect(runs()).toBeGreaterThan(earlier);
  await expectAt(sim, states.one);
});

it("every point stays reachable while restores branch the history, and while other branches are deleted", async (sim) => {
  const states = await addHistory(sim);
  const go = async (point: string | undefined) => {
    sim.write("100");
    const left = dataOf(sim);
    return { left, name: (await sim.run("pve1", restoring(point))).saved };
  };
  const first = await go("one");
  const second = await go("two");
  await expectAt(sim, states.two);
  const third = await go("one");
  // The first saved state is now a clone of the third.
  await sim.run("pve1", restoring(third.name, { action: "delete", withSnapshots: ["two"] }));
  await go("three");
  await expectAt(sim, states.three);
  expect(snapshotNames(configOf(sim))).toEqual(["one", "two", "three"]);
  for (const { name, left } of [second, first]) {
    await go(name);
    await expectAt(sim, left);
  }
  for (const { name, saved, snapshot } of await pointsOf(sim))
    if (saved && !snapshot) await sim.run("pve1", restoring(name, { action: "delete" }));
  expect(await namesOf(sim)).toEqual(["replica", "three", "two", "one"]);
  const volumes = sim.nodes.flatMap((node) => [...node.volumes.values()]);
  expect(volumes).toHaveLength(4);
  expect(volumes.flatMap(({ snapshots }) => snapshots.filter(({ holds }) => holds.size > 0))).toEqual([]);
  expect(sim.node("pve1").find("/etc/pve/priv/tailmox-saved")).toEqual([]);
});

it("a guest without snapshots goes back to its last sync, and forward after later syncs", async (sim) => {
  await sim.addGuest("100", { replicas: ["pve2"] });
  const synced = dataOf(sim);
  sim.write("100");
  const now = dataOf(sim);
  const { saved } = await sim.run("pve1", restoring("replica"));
  await expectAt(sim, synced);
  await expectAt(sim, synced);
  await sim.run("pve1", restoring(saved));
  await expectAt(sim, now);
});

it("a point that a sync replaces during the question leaves the guest running and replicating", async (sim) => {
  const { now } = await addHistory(sim);
  const goOn = () => sim.runJob("100-0").then(() => true);
  const ask = { goOn, typedYes: goOn, choose: async () => undefined, password: async () => undefined };
  expect(await errorOf(sim.run("pve1", restoring("replica", { yes: false }), { ask }))).toMatchObject({
    message: expect.stringContaining("replica is no longer on the node"),
  });
  await expectAt(sim, now);
});

it("the saved state follows a guest that has migrated", async (sim) => {
  const states = await addHistory(sim);
  const { saved } = await sim.run("pve1", restoring("one"));
  await byHand(sim, "migrate", "100", "pve2", "--online");
  await sim.run("pve1", restoring("three"));
  await expectAt(sim, states.three, "pve1");
  await sim.run("pve1", restoring(saved));
  await expectAt(sim, states.now, "pve1");
});

it("a disk that was added later becomes unused, and returns with the content that it had", async (sim) => {
  const states = await addHistory(sim);
  const volume = { data: ["added"], snapshots: [] };
  sim.node("pve1").volumes.set(`${POOL}/vm-100-disk-2`, volume);
  await byHand(sim, "set", "100", "--scsi2", "local-zfs:vm-100-disk-2,size=1G");
  const { saved } = await sim.run("pve1", restoring("two"));
  await expectAt(sim, states.two);
  expect(configOf(sim).settings.get("unused0")).toBe("local-zfs:vm-100-disk-2");
  volume.data = [...volume.data, "changed while it was unused"];
  await sim.run("pve1", restoring(saved));
  await expectAt(sim, [...states.now, ["added"]]);
  expect(configOf(sim).settings.has("unused0")).toBe(false);
});

it("the guest keeps its cards, tags and description, and gets everything else from that time", async (sim) => {
  await addHistory(sim);
  const card = configOf(sim).settings.get("net0")?.concat(",firewall=1") ?? "";
  await byHand(sim, "set", "100", "--net0", card, "--tags", "web", "--balloon", "256");
  await sim.run("pve1", restoring("two"));
  const { settings } = configOf(sim);
  expect([settings.get("net0"), settings.get("tags"), settings.get("balloon")]).toEqual([
    card,
    "web",
    undefined,
  ]);
});

it("a guest that is off stays off, and one that HA manages is given back", async (sim) => {
  const states = await addHistory(sim, { ha: true });
  await sim.run("pve1", restoring("two"));
  await expectAt(sim, states.two);
  expect(sim.node("pve1").read(HA_RESOURCES)).toContain("state started");
  await byHand(sim, "shutdown", "100");
  await sim.run("pve1", restoring("one"));
  await sim.wait(60_000);
  expect([sim.runningOn("100"), dataOf(sim)]).toEqual([[], states.one]);
  expect(sim.node("pve1").read(HA_RESOURCES)).toContain("state stopped");
});

it("a point that does not start can be left again", async (sim) => {
  const states = await addHistory(sim);
  const repair = failing(sim, /qm start 100/);
  const { saved, hasNotStarted } = await sim.run("pve1", restoring("one"));
  expect(hasNotStarted).toBe(true);
  repair();
  await sim.run("pve1", restoring(saved));
  expect(dataOf(sim)).toEqual(states.now);
});

it("a replica that is offline follows when it is back", async (sim) => {
  const states = await addHistory(sim);
  await sim.crash("pve2");
  await sim.run("pve1", restoring("one"));
  expect(sim.warned).toEqual(["replication"]);
  await sim.boot("pve2");
  await sim.wait(300_000);
  await expectAt(sim, states.one);
  expectKept(sim, states.now);
});

it("saved unreplicated changes can be started, also after the failback", async (sim) => {
  const states = await addHistory(sim);
  await sim.crash("pve1");
  await sim.run("pve2", failover());
  sim.write("100");
  await sim.boot("pve1");
  await sim.run("pve2", failback());
  const later = dataOf(sim);
  const changes = (await pointsOf(sim)).find(({ kind }) => kind === "unreplicated");
  await sim.run("pve2", restoring(changes?.name, { as: "900" }));
  expect(dataOf(sim, "900")).toEqual(states.now);
  await byHand(sim, "stop", "900");
  await byHand(sim, "destroy", "900");
  const { saved } = await sim.run("pve2", restoring(changes?.name));
  await expectAt(sim, states.now);
  await sim.run("pve2", restoring(saved));
  await expectAt(sim, later);
});

it("a migration waits for a restore that has yet to start its guest", async (sim) => {
  const { one } = await addHistory(sim);
  const isSwitched = () => sim.node("pve1").read("/etc/pve/tailmox-restoring.json")?.includes('"switched"');
  for (let changes = 1; !isSwitched(); changes++) await sim.runUntilKilled("pve1", changes, restoring("one"));
  expect(await errorOf(migrate(sim))).toMatchObject({
    code: "E_MOVE",
    fix: "unless that command is still running: tailmox restore 100 one",
  });
  await sim.run("pve1", restoring("one"));
  await expectAt(sim, one);
});

it("it refuses, without a change, what it could not finish", async (sim) => {
  await addHistory(sim);
  await expectRefusal(sim, "E_NO_POINT", "pve1", restoring("four"));
  await expectRefusal(sim, "E_NO_POINT", "pve1", restoring("yesterday"));
  await expectRefusal(sim, "E_NOT_AGREED", "pve1", restoring("one", { yes: false }));
  setOption(sim.node("pve1"), "100", "lock", "backup");
  await expectRefusal(sim, "E_RESTORE_POINT", "pve1", restoring("one"));
  setOption(sim.node("pve1"), "100", "lock", null);
  await sim.crash("pve1");
  expect(await errorOf(sim.run("pve2", restoring("one")))).toMatchObject({
    fix: "if it has failed: tailmox failover pve1 100 --from one",
  });
});

it("a guest whose initial sync is unfinished is refused", async (sim) => {
  await addHistory(sim);
  await sim.run("pve1", (cluster, ui) =>
    replicateGuests(
      cluster,
      { command: "", yes: true, dryRun: false, guests: ["100"], target: "pve3", limitMbit: 1 },
      ui,
    ),
  );
  expect(await errorOf(sim.run("pve2", restoring("one")))).toMatchObject({
    likely: expect.stringContaining("initial sync"),
  });
});

it("a running router is refused, and can be started beside itself as advised", async (sim) => {
  const states = await addHistory(sim, { config: "name: opnsense\nhostpci0: 01:00\n" });
  expect(await errorOf(sim.run("pve2", restoring("one")))).toMatchObject({
    likely: expect.stringContaining("is the router of pve1"),
  });
  await sim.run("pve2", restoring("one", { as: "900" }));
  expect([dataOf(sim, "900"), configOf(sim, "900").settings.has("hostpci0")]).toEqual([states.one, false]);
  await expectAt(sim, states.now);
});

it("a full pool is refused before the guest is shut down, but a nearly full one is not", async (sim) => {
  const states = await addHistory(sim);
  fillPool(sim.node("pve1"));
  await expectRefusal(sim, "E_COPY_ROOM", "pve1", restoring("one"));
  fillPool(sim.node("pve1"), 2e9);
  await sim.run("pve1", restoring("one"));
  await expectAt(sim, states.one);
});

it("a point that would leave the replica without a base is refused", async (sim) => {
  await addHistory(sim);
  for (const volume of sim.node("pve2").volumes.values())
    volume.snapshots = volume.snapshots.filter(({ name }) => name !== "one");
  expect(await errorOf(sim.run("pve1", restoring("one")))).toMatchObject({
    likely: expect.stringContaining("has no snapshot from before that point"),
  });
});

it("no disk of a saved state is deleted while one of them has a clone", async (sim) => {
  const states = await addHistory(sim);
  const { saved } = await sim.run("pve1", restoring("one"));
  await sim.run("pve1", restoring("three", { as: "900" }));
  await byHand(sim, "stop", "900");
  sim.node("pve1").volumes.delete(`${POOL}/vm-900-disk-0`);
  expect(await errorOf(sim.run("pve1", restoring(saved, { action: "delete" })))).toMatchObject({
    fix: expect.stringContaining("qm destroy 900"),
  });
  expectKept(sim, states.now);
});

it("a snapshot with a disk on other storage is left to Proxmox", async (sim) => {
  await addHistory(sim, { disks: ["local-zfs", "shared"] });
  expect(await errorOf(sim.run("pve1", restoring("three")))).toMatchObject({
    fix: expect.stringContaining("qm rollback 100 three"),
  });
});

it("while the disks are half exchanged, only finishing that is allowed", async (sim) => {
  const states = await addHistory(sim);
  const repair = failing(sim, /zfs promote .*disk-1/);
  await errorOf(sim.run("pve1", restoring("one")));
  expect([configOf(sim).settings.get("lock"), disabledJobs(sim)]).toEqual(["rollback", ["100-0"]]);
  for (const work of [restoring("two"), restoring("one", { action: "delete" })])
    expect(await errorOf(sim.run("pve1", work))).toMatchObject({
      fix: "unless that command is still running: tailmox restore 100 one",
    });
  repair();
  await sim.run("pve2", restoring(undefined));
  await expectAt(sim, states.one);
});

it("a power failure during the exchange starts no guest with mixed disks", async (sim) => {
  const states = await addHistory(sim);
  before(sim, /zfs promote .*disk-1/, () => sim.node("pve1").crash());
  await errorOf(sim.run("pve1", restoring("one")));
  await sim.wait(20_000);
  await sim.boot("pve1");
  await sim.wait(120_000);
  expect(sim.runningOn("100")).toEqual([]);
  await sim.run("pve1", restoring("one"));
  await expectAt(sim, states.one);
  expectKept(sim, states.now);
});

test("a restore into saved data can be killed anywhere", async () => {
  const kills = await killAtSomeChanges({}, async (sim, interrupted) => {
    const states = await addHistory(sim);
    const { saved } = await sim.run("pve1", restoring("one"));
    sim.write("100");
    const left = dataOf(sim);
    await interrupted("pve3", restoring("two"));
    await sim.run("pve3", restoring("two"));
    await expectAt(sim, states.two);
    expectKept(sim, left);
    await sim.run("pve3", restoring(saved));
    await expectAt(sim, states.now);
  });
  expect(kills).toBeGreaterThan(8);
});
