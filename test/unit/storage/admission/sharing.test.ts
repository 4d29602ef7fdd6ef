import { expect, test } from "bun:test";
import { readSetup } from "../../../../src/pve/guests/guest.ts";
import { readThinStates } from "../../../../src/pve/replication/thin-state.ts";
import { driver } from "../../../../src/storage/disks.ts";
import { makeRoom } from "../../../../src/storage/thin/thin-space.ts";
import { stopUnit } from "../../../sim/programs/systemd.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { lvsOn, thinPoolOn, usageOf } from "../../../sim/thin-pools.ts";
import { limitUplinks, ratesOf } from "../../../sim/uplink.ts";
import { before, replicate } from "../../replication/simulated.ts";
import { findings } from "../thin/service/simulated.ts";
import { add, atHome, HOUR, hasArrived, MINUTE, untilArrived, worstAges } from "./home.ts";

const EACH_MINUTE = { schedule: "*/1" };
const DISK = "lvmthin:local-lvm/vm-100-disk-0";
const partialsOn = (sim: Simulator) => lvsOn(sim.node("pve2")).filter((name) => name.includes("/tmxpart_"));
const failuresOf = async (sim: Simulator, guest: string, node = "pve1") =>
  (await sim.run(node, ({ here }) => readThinStates(here, guest))).pve2?.fail_count;

test("while 30 GB of photos cross an uplink of 20 Mbit/s, the other guests keep their schedules", () =>
  atHome({ 100: {}, 101: EACH_MINUTE, 102: {} }, async (sim) => {
    const startMs = sim.clock.monotonic();
    const photos = add(sim, "100", 30e9);
    const ages = await worstAges(sim, { 101: 1e6, 102: 0.5e6 }, () => hasArrived(sim, photos));
    const minutes = (sim.clock.monotonic() - startMs) / MINUTE;
    if (process.env.TAILMOX_FAULTS) process.stdout.write(`${JSON.stringify({ ages, minutes })}\n`);
    expect(ages[101]).toBeLessThanOrEqual(120);
    expect(ages[102]).toBeLessThanOrEqual(17 * 60);
    // The photos alone need 200 minutes, and the others take 6 % of the link.
    expect(minutes).toBeWithin(200, 240);
  }));

test("a one-minute schedule holds beside an initial sync and 14 guests that are due at once", () => {
  const ids = Array.from({ length: 14 }, (_, index) => String(102 + index));
  const guests = {
    100: { replicas: [] },
    101: EACH_MINUTE,
    ...Object.fromEntries(ids.map((id) => [id, {}])),
  };
  return atHome(guests, async (sim) => {
    const first = add(sim, "100", 3e9);
    await sim.run("pve1", replicate());
    const writes = ids.map((id) => add(sim, id, 60e6));
    const ages = await worstAges(sim, { 101: 1e6 }, () =>
      [first, ...writes].every((one) => hasArrived(sim, one)),
    );
    expect(ages[101]).toBeLessThanOrEqual(120);
    expect(sim.clock.monotonic()).toBeLessThan(HOUR);
  });
});

test("large syncs take turns without failing, and one that waits holds no snapshot and takes none", () =>
  atHome({ 100: EACH_MINUTE, 101: EACH_MINUTE }, async (sim) => {
    const writes = [add(sim, "100", 3e9), add(sim, "101", 3e9)];
    await sim.wait(2 * MINUTE);
    sim.log.length = 0;
    await sim.wait(11 * MINUTE);
    expect(partialsOn(sim)).toHaveLength(1);
    expect(lvsOn(sim.node("pve1")).filter((name) => name.includes("/tmx"))).toHaveLength(3);
    expect(sim.logged(/systemd-run.*tailmox-sync/)).toEqual([]);
    expect([await failuresOf(sim, "100"), await failuresOf(sim, "101")]).toEqual([0, 0]);
    await sim.wait(30 * MINUTE);
    expect(writes.map((one) => hasArrived(sim, one))).toEqual([true, true]);
    expect(sim.nodes.flatMap((node) => node.list("/run/tailmox/transfers"))).toEqual([]);
  }));

test("doctor says that an overdue guest waits for another", () =>
  atHome({ 100: EACH_MINUTE, 101: EACH_MINUTE }, async (sim) => {
    for (const id of ["100", "101"]) add(sim, id, 30e9);
    await sim.wait(65 * MINUTE);
    const reasons = (await findings(sim, /^replication-late/)).map(({ why }) => why);
    expect(reasons.filter((why) => why?.includes("waits for the transfer of another guest"))).toHaveLength(1);
    expect(reasons.filter((why) => why?.includes("is still sending"))).toHaveLength(1);
  }));

test("the slot of a killed transfer is free again within a minute", () =>
  atHome({ 100: EACH_MINUTE, 101: EACH_MINUTE }, async (sim) => {
    add(sim, "100", 3e9);
    await sim.wait(2 * MINUTE);
    add(sim, "101", 3e9);
    await sim.wait(2 * MINUTE);
    await sim.run("pve1", ({ replication }) => replication.setEnabled(["100-thin0"], false));
    stopUnit(sim.node("pve1"), "tailmox-sync-100.service");
    await sim.wait(MINUTE + 10_000);
    expect(partialsOn(sim).filter((name) => name.includes("-101-"))).toHaveLength(1);
  }));

/** Gives guest 100 a point with data that the guest has deleted since. Returns a write of that. */
async function keepOnlyInPoint(sim: Simulator, bytes: number): Promise<string> {
  const [disk] = sim.node("pve1").running.get("100") ?? [];
  const data = disk?.data ?? [];
  const write = add(sim, "100", bytes);
  await sim.run("pve1", async (cluster) => {
    const guest = await readSetup(await cluster.config(), "100");
    const text = (await cluster.here.text("/etc/pve/nodes/pve1/qemu-server/100.conf")) ?? "";
    await driver.takePoint(cluster, { ...guest, text }, [DISK], "auto-20260105-1200");
  });
  Object.assign(disk ?? {}, { data });
  return write;
}

test("points give way for the claims of others too, whose data keeps arriving meanwhile", () =>
  atHome({ 100: { schedule: "2099-01-01" }, 101: { replicas: [] } }, async (sim) => {
    thinPoolOn(sim.node("pve1")).dataBytes = 10e9;
    const old = await keepOnlyInPoint(sim, 3e9);
    before(sim, /lvremove/, () => add(sim, "101", 1e9));
    const claim = { purpose: "sync", claimed: new Map([["pve/data", 4.5e9]]) } as const;
    await sim.run("pve1", ({ here }) => makeRoom(here, [{ dataset: DISK, bytes: 4e9 }], claim));
    expect(sim.whereIs(old)).toEqual([]);
  }));

test("a large restore point makes way for its own guest's syncs, and still arrives", () =>
  atHome({ 100: EACH_MINUTE }, async (sim) => {
    const old = await keepOnlyInPoint(sim, 1e9);
    const ages = await worstAges(sim, { 100: 1e5 }, () => hasArrived(sim, old));
    expect(ages[100]).toBeLessThanOrEqual(120);
    expect(sim.clock.monotonic()).toBeLessThan(20 * MINUTE);
  }));

/** pve2 can take about 9 GB. Guests 100 and 101 add 8 GB and 1.5 GB, which are not alike, so both have a slot. */
test.each(["pve1", "pve3"])(
  "a sync from %s does not count on the space that another is going to take",
  (node) =>
    atHome(
      { 100: EACH_MINUTE, 101: { ...EACH_MINUTE, on: node }, 102: EACH_MINUTE },
      async (sim) => {
        thinPoolOn(sim.node("pve2")).dataBytes = 10e9;
        const first = add(sim, "100", 8e9);
        await sim.wait(2 * MINUTE);
        const second = add(sim, "101", 1.5e9);
        expect(await untilArrived(sim, add(sim, "102", 1e6), 2 * MINUTE)).toBeLessThan(2 * MINUTE);
        await sim.wait(20 * MINUTE);
        expect(partialsOn(sim)).toHaveLength(1);
        expect(await failuresOf(sim, "101", node)).toBe(0);
        await untilArrived(sim, first, 40 * MINUTE);
        await sim.wait(12 * MINUTE);
        expect(hasArrived(sim, second)).toBe(false);
        expect(usageOf(sim.node("pve2")).data).toBeLessThan(0.81);
        expect(JSON.stringify(await findings(sim, /^replication|^sync/))).toContain("101");
      },
      { storage: "thin" },
    ),
);

test("what a transfer has already written is not counted twice", () =>
  atHome({ 100: EACH_MINUTE, 101: EACH_MINUTE }, async (sim) => {
    thinPoolOn(sim.node("pve2")).dataBytes = 10e9;
    const first = add(sim, "100", 8e9);
    await sim.wait(20 * MINUTE);
    await untilArrived(sim, add(sim, "101", 0.3e9), 6 * MINUTE);
    expect(hasArrived(sim, first)).toBe(false);
  }));

test("the watch over a pool does not take a migration on a fast link for a guest that is filling it", () =>
  atHome({ 100: { schedule: "2099-01-01" } }, async (sim) => {
    limitUplinks(sim, 1_000);
    thinPoolOn(sim.node("pve2")).dataBytes = 20e9;
    const write = add(sim, "100", 18.6e9);
    await sim.run("pve1", ({ here, replication }) => replication.run(here, "100-thin0", "for a move"));
    expect(hasArrived(sim, write)).toBe(true);
  }));

test("syncs that each have the rate of automatic replication stay below it together", () =>
  atHome({ 100: EACH_MINUTE, 101: EACH_MINUTE }, async (sim) => {
    await sim.run("pve1", replicate({ guests: ["100", "101"], limitMbit: 8 }));
    const startMs = sim.clock.monotonic();
    const large = add(sim, "100", 300e6);
    await worstAges(sim, { 101: 2e6 }, () => hasArrived(sim, large));
    expect(Math.max(...ratesOf(sim.node("pve1"), startMs, 4))).toBeWithin(7.5, 8.3);
  }));
