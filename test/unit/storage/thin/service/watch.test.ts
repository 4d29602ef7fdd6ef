import { expect, test } from "bun:test";
import { configPath, readSetup } from "../../../../../src/pve/guests/guest.ts";
import { THIN_UNIT } from "../../../../../src/state/records/thin-pools.ts";
import { takeVersion } from "../../../../../src/storage/thin/take.ts";
import { stopUnit } from "../../../../sim/programs/systemd.ts";
import { slowLinks } from "../../../../sim/programs/zfs-streams.ts";
import type { Simulator } from "../../../../sim/simulator.ts";
import { createLv, fillThinPool, lvOn, lvsOn, thinPoolOn, usageOf } from "../../../../sim/thin-pools.ts";
import { largeWrite } from "../../../../sim/world.ts";
import { until } from "../../../replication/simulated.ts";
import { findings, hasReached, MINUTE, ours, withReplica } from "./simulated.ts";

const takePoint = (sim: Simulator, point: string) =>
  sim.run("pve1", async (cluster) => {
    const guest = await readSetup(await cluster.config(), "100");
    const text = sim.node("pve1").read(configPath(guest, "pve1")) ?? "";
    await takeVersion(cluster, { ...guest, text }, ["lvmthin:local-lvm/vm-100-disk-0"], { point });
  });
const whats = async (sim: Simulator) => (await findings(sim, /thin|pool/)).map(({ what }) => what);

test("data and metadata cause an alert on either node long before anything is deleted", () =>
  withReplica({}, async (sim) => {
    fillThinPool(sim.node("pve1"), { data: 0.815 });
    fillThinPool(sim.node("pve2"), { metadata: 0.855 });
    await sim.wait(2 * MINUTE);
    expect(await whats(sim)).toEqual([
      "the thin pool pve/data on pve1 is 81 % full",
      "the metadata of the thin pool pve/data on pve2 is 85 % full",
    ]);
    expect([...ours(sim, "pve1"), ...ours(sim, "pve2")]).toHaveLength(2);
  }));

test("volumes that vanish while dmsetup lists them do not keep the watch from making room", () =>
  withReplica({}, async (sim) => {
    const node = sim.node("pve1");
    await takePoint(sim, "auto-20260101-0000");
    const asked = new Map<string, number>();
    sim.interceptors.push((line) => {
      if (!/^pve1: dmsetup (?:status --target|info -c)/.test(line)) return undefined;
      asked.set(line, (asked.get(line) ?? 0) + 1);
      const hasVanished = (asked.get(line) ?? 0) % 2 === 1;
      return hasVanished ? { exitCode: 1, stderr: "Device does not exist.\nCommand failed.\n" } : undefined;
    });
    fillThinPool(node, { data: 0.96 });
    await sim.wait(3 * MINUTE);
    expect(ours(sim, "pve1").join()).not.toContain("auto-");
    expect((await whats(sim)).join()).toContain("restore points of guest 100");
  }));

test("points are given up before the base of the sync, the owner is told, and replication continues", () =>
  withReplica({}, async (sim) => {
    const node = sim.node("pve1");
    for (const day of [1, 2]) await takePoint(sim, `auto-2026010${day}-0000`);
    createLv(node, "pve/tmxpart_vm-200-disk-0_sync-1");
    for (const name of ours(sim, "pve1"))
      lvOn(node, name).data = [largeWrite("overwritten", 0.025 * thinPoolOn(node).dataBytes)];
    fillThinPool(node, { data: 0.96 });
    await sim.wait(3 * MINUTE);
    expect(ours(sim, "pve1")).toEqual([expect.stringContaining("_sync-")]);
    expect((await whats(sim)).join()).toContain("deleted unfinished transfers, restore points of guest 100");
    const [write] = sim.write("100");
    await sim.runJob("100-thin0");
    expect(hasReached(sim, write)).toBe(true);
  }));

test("without /etc/pve, a guest that overwrites 1 GB a second does not fill the pool", () =>
  withReplica({}, async (sim) => {
    const node = sim.node("pve1");
    node.stopService("pve-cluster");
    const snapshot = lvOn(node, ours(sim, "pve1")[0] ?? "");
    for (let bytes = 0; ours(sim, "pve1").length > 0; bytes += 1e9) {
      snapshot.data = [largeWrite("overwritten", bytes)];
      expect(usageOf(node).data).toBeLessThan(0.97);
      await sim.wait(1_000);
    }
  }));

test("a transfer that has filled the pool quickly, and has ended, is not taken for a guest", () =>
  withReplica({}, async (sim) => {
    fillThinPool(sim.node("pve1"), { data: 0.8 });
    await sim.wait(3 * MINUTE);
    const before = ours(sim, "pve1");
    fillThinPool(sim.node("pve1"), { data: 0.935 });
    await sim.wait(3 * MINUTE);
    expect(ours(sim, "pve1")).toEqual(before);
    expect((await whats(sim)).join()).not.toContain("deleted");
  }));

test("a snapshot that is being sent is given up too, but never saved data or the owner's snapshots", () =>
  withReplica({ schedule: "*/1" }, async (sim) => {
    const node = sim.node("pve1");
    const kept = "kept-100-20260101-000000-vm-100-disk-0";
    const staying = [kept, "snap_vm-100-disk-0_mine", `tmx_${kept}_sync-1`].map((name) => `pve/${name}`);
    const { tags } = lvOn(node, ours(sim, "pve1")[0] ?? "").lv;
    for (const name of staying) createLv(node, name, { tags });
    slowLinks.add(sim);
    sim.write("100");
    await until(() => ours(sim, "pve2").length === 2);
    fillThinPool(node, { metadata: 0.99 });
    await sim.wait(3 * MINUTE);
    expect(lvsOn(node).sort()).toEqual([...staying, "pve/vm-100-disk-0"]);
  }));

test("a replica gives way to a running guest, but only while its own guest's node has the same data", () =>
  withReplica({}, async (sim) => {
    fillThinPool(sim.node("pve2"), { data: 0.97 });
    await sim.wait(3 * MINUTE);
    await sim.crash("pve1");
    await sim.addGuest("200", { on: "pve2" });
    await sim.wait(3 * MINUTE);
    expect(ours(sim, "pve2")).toHaveLength(1);
    await sim.boot("pve1");
    await sim.wait(4 * MINUTE);
    expect(ours(sim, "pve2")).toEqual([]);
  }));

test("another program's reservation is reported once it lasts, and nothing is deleted in vain meanwhile", () =>
  withReplica({}, async (sim) => {
    thinPoolOn(sim.node("pve1")).isReserved = true;
    await sim.wait(5 * MINUTE);
    expect(await whats(sim)).toEqual([]);
    await sim.wait(27 * MINUTE);
    expect(await whats(sim)).toEqual([expect.stringContaining("is reserved")]);
    fillThinPool(sim.node("pve1"), { data: 0.97 });
    await sim.wait(2 * MINUTE);
    expect(ours(sim, "pve1")).toHaveLength(1);
  }));

test("after a boot the pool is repaired once, and a vulnerable kernel is reported", () =>
  withReplica({}, async (sim) => {
    await sim.crash("pve2");
    sim.interceptors.push((line) => (line === "pve2: uname -r" ? { stdout: "6.14.8-2-pve\n" } : undefined));
    sim.log.length = 0;
    await sim.boot("pve2");
    await sim.wait(3 * MINUTE);
    expect(sim.logged(/^pve2: pool\.pl/)).toHaveLength(1);
    expect(await whats(sim)).toEqual([expect.stringContaining("CVE-2026-46107")]);
  }));

test("a watch that is stopped or cannot read its pools is reported, and the timer starts it again", () =>
  withReplica({}, async (sim) => {
    await sim.wait(MINUTE);
    stopUnit(sim.node("pve1"), THIN_UNIT);
    sim.interceptors.push((line) => (line.startsWith("pve2: dmsetup") ? { exitCode: 1 } : undefined));
    await sim.wait(2 * MINUTE);
    expect(await whats(sim)).toEqual(
      ["pve1", "pve2"].map((name) => `the thin pools on ${name} are not being watched`),
    );
    sim.interceptors.pop();
    await sim.applySettings();
    await sim.wait(2 * MINUTE);
    expect(await whats(sim)).toEqual([]);
  }));

test("doctor says that HA cannot use the replica", () =>
  withReplica({ ha: true }, async (sim) => {
    expect((await findings(sim, /guest/)).map(({ what }) => what)).toEqual([
      expect.stringMatching(/HA.*LVM-thin/),
    ]);
  }));
