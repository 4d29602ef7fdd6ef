import { expect, test } from "bun:test";
import { SETTINGS_STATE } from "../../../../src/state/records/settings.ts";
import { TRANSFER_LIMIT } from "../../../../src/state/settings/keys.ts";
import { storedText } from "../../../../src/state/settings/spelling.ts";
import { limitAt, transferLimit } from "../../../../src/state/settings/transfer-limit.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { ratesOf } from "../../../sim/uplink.ts";
import { shell } from "../../replication/auto/simulated.ts";
import { jobsText, replicate } from "../../replication/simulated.ts";
import { PAIR } from "../thin/service/simulated.ts";
import { add, atHome, hasArrived, MINUTE, setLimit, untilArrived, worstAges } from "./home.ts";

const EACH_MINUTE = { schedule: "*/1" };
const ON_ZFS = { ...PAIR, storage: "zfs" } as const;

test.each([
  ["10 Mbit/s", "10mbit"],
  ["10mbit,23:00-07:00=50mbit", "10mbit,23:00-07:00=50mbit"],
  ["10 Mbit/s, 23-7 = none", "10mbit,23:00-7:00=unlimited"],
  ["8am to 11pm 2.5 MB/s", "8:00-23:00=20mbit"],
  ["off", "unlimited"],
  ["no limit", undefined],
])("%p is stored as %p", (typed, stored) => {
  expect(storedText(TRANSFER_LIMIT, typed)).toBe(stored);
});

test.each(["", "10", "0.5mbit", "10mbit,20mbit", "night=5mbit", "07:00-07:00=5mbit", "10mbit,"])(
  "%p is refused",
  (typed) => {
    expect(transferLimit.safeParse(storedText(TRANSFER_LIMIT, typed)).success).toBe(false);
  },
);

test("the first window that applies counts, and otherwise the rate without one", () => {
  const limit = transferLimit.parse("10mbit,02:00-03:00=unlimited,23:00-07:00=50mbit");
  const limits = [22, 23, 2, 3, 7].map((hour) => limitAt(limit, new Date(2026, 0, 5, hour).getTime()));
  expect(limits).toEqual([10, 50, undefined, 50, 10]);
});

/** The highest rate of pve1 in any 4 s of the coming minutes. */
async function peakIn(sim: Simulator, minutes: number): Promise<number> {
  const startMs = sim.clock.monotonic();
  await sim.wait(minutes * MINUTE);
  return Math.max(...ratesOf(sim.node("pve1"), startMs, 4));
}

/** A window that begins and ends this many minutes from now. */
function hours(sim: Simulator, ...minutes: [number, number]): string {
  return minutes.map((one) => new Date(sim.clock.now() + one * MINUTE).toTimeString().slice(0, 5)).join("-");
}

test("one limit covers an initial sync and the guests that were already replicated", () =>
  atHome({ 100: { replicas: [] }, 101: EACH_MINUTE, 102: EACH_MINUTE }, async (sim) => {
    await setLimit(sim, "8mbit");
    const startMs = sim.clock.monotonic();
    const writes = [add(sim, "100", 400e6), add(sim, "102", 60e6)];
    // The limit takes the place of the rate that a link without traffic shaping needs.
    await sim.run("pve1", replicate({ limitMbit: undefined }));
    const ages = await worstAges(sim, { 101: 1e6 }, () => writes.every((one) => hasArrived(sim, one)));
    expect(ages[101]).toBeLessThanOrEqual(120);
    expect(Math.max(...ratesOf(sim.node("pve1"), startMs, 4))).toBeWithin(7.5, 8.5);
    // 460 MB take 460 s, and guest 101 takes a tenth.
    expect(sim.clock.monotonic() - startMs).toBeLessThan(600_000);
  }));

test("a running transfer follows the hours, a node's own limit, and its guest's rate", () =>
  atHome({ 100: EACH_MINUTE }, async (sim) => {
    await sim.run("pve1", replicate({ limitMbit: 12 }));
    await setLimit(sim, `4mbit,${hours(sim, 4, 6)}=16mbit`);
    expect(sim.output.join("\n")).toContain("A lower rate of their own stays in force for guest 100");
    add(sim, "100", 3e9);
    expect(await peakIn(sim, 2.5)).toBeCloseTo(4, 0);
    expect(await peakIn(sim, 3.7)).toBeCloseTo(12, 0);
    expect(await peakIn(sim, 0.5)).toBeCloseTo(4, 0);
    await setLimit(sim, "2mbit", "transfer-limit.pve1");
    await sim.wait(15_000);
    expect(await peakIn(sim, 0.5)).toBeCloseTo(2, 0);
    expect(sim.logged(/volumes.pl send/).length).toBeLessThanOrEqual(6);
  }));

test("an unreadable limit neither stops the syncs nor lets them fill the link", () =>
  atHome({ 100: EACH_MINUTE }, async (sim) => {
    sim.node("pve1").write(SETTINGS_STATE.path, "{");
    const write = add(sim, "100", 40e6);
    expect(await peakIn(sim, 3)).toBeCloseTo(5, 0);
    expect(hasArrived(sim, write)).toBe(true);
  }));

const ownRates = async (sim: Simulator) =>
  (await sim.run("pve1", ({ replication }) => replication.jobs())).map(({ limitMbit }) => limitMbit);
const ratesIn = (sim: Simulator) => [...jobsText(sim).matchAll(/^\trate (.*)/gm)].map(([, rate]) => rate);

test("Proxmox's jobs follow the limit and its hours, and get their own rates and comments back", () =>
  atHome(
    { 100: {}, 101: {}, 102: {} },
    async (sim) => {
      await shell(sim, "pve1", "pvesr update 101-0 --rate 5 --comment photos");
      await shell(sim, "pve1", "pvesr update 102-0 --rate 1.5");
      const before = jobsText(sim);
      await setLimit(sim, `16mbit,${hours(sim, 10, 30)}=80mbit`);
      expect(ratesIn(sim)).toEqual(["2", "2", "1.5"]);
      expect(await ownRates(sim)).toEqual([undefined, 40, 12]);
      const ratesAfter = async (minutes: number) => {
        await sim.wait(minutes * MINUTE);
        await sim.applySettings();
        return ratesIn(sim);
      };
      expect(await ratesAfter(11)).toEqual(["10", "5", "1.5"]);
      // The next run of the timer would be too late.
      expect(await ratesAfter(14)).toEqual(["2", "2", "1.5"]);
      await setLimit(sim, undefined);
      expect(jobsText(sim)).toBe(before);
    },
    ON_ZFS,
  ));

test("a rate that the owner sets for a limited job becomes its own", () =>
  atHome(
    { 100: {}, 101: {} },
    async (sim) => {
      await setLimit(sim, "16mbit");
      await sim.run("pve1", replicate({ limitMbit: 80 }));
      expect(ratesIn(sim)).toEqual(["2", "2"]);
      await shell(sim, "pve1", "pvesr update 101-0 --rate 3");
      await sim.applySettings();
      expect(ratesIn(sim)).toEqual(["2", "2"]);
      await setLimit(sim, "4mbit");
      expect(sim.output.join("\n")).toContain("Runs on ZFS will use up to 8 Mbit/s");
      expect(ratesIn(sim)).toEqual(["1", "1"]);
      await setLimit(sim, undefined);
      expect(ratesIn(sim)).toEqual(["10", "3"]);
    },
    ON_ZFS,
  ));

test("on ZFS, an initial sync makes way for Proxmox's runs", () =>
  atHome(
    { 100: { replicas: [] }, 101: EACH_MINUTE },
    async (sim) => {
      await setLimit(sim, "10mbit");
      add(sim, "100", 1e9);
      await sim.run("pve1", replicate({ limitMbit: undefined }));
      expect(await peakIn(sim, 1)).toBeCloseTo(10, 0);
      const startMs = sim.clock.monotonic();
      await untilArrived(sim, add(sim, "101", 150e6), 4 * MINUTE);
      const rates = ratesOf(sim.node("pve1"), startMs, 20);
      expect(Math.max(...rates)).toBeWithin(10.5, 11.5);
    },
    ON_ZFS,
  ));
