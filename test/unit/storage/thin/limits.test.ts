import { expect, test } from "bun:test";
import { assertWithinLimits } from "../../../../src/storage/thin/refusals.ts";
import { findLv, listThin } from "../../../../src/storage-tools/lvm/list.ts";
import { removeLvs, renameLv, snapshotLvs } from "../../../../src/storage-tools/lvm/lvm.ts";
import { storedName } from "../../../../src/storage-tools/lvm/names.ts";
import { killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";
import { addThinStorage, createLv, lvOn, lvsOn } from "../../../sim/thin-pools.ts";
import { errorOf, failover, records } from "../../failover/on-simulator.ts";
import { bootAndSave, THIN as PAIR } from "../../failover/on-thin.ts";
import { replicate, untilSynced } from "../../replication/simulated.ts";
import { add, expectCurrent, it, namesOn, owner, THIN, transfers } from "./syncing.ts";

/** The longest name that Proxmox allows, with the characters that take most room in a device's name. */
const SNAPSHOT = `a${"-".repeat(38)}z`;
const LONG = `kept-100-${"x".repeat(130)}`;

const switchOn = (sim: Simulator) => sim.run("pve1", replicate());

test("a snapshot with the longest name is saved after a failover, and replication continues", () =>
  simulate(PAIR, async (sim) => {
    await add(sim);
    await owner(sim, `qm snapshot 100 ${SNAPSHOT}`);
    await sim.wait(4_000);
    sim.node("pve1").sync();
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    await bootAndSave(sim);
    expect(records(sim)).toMatchObject([{ stage: "kept" }]);
    const { lvs } = await sim.run("pve1", ({ here }) => listThin(here));
    expect(lvs.filter(({ name }) => name.startsWith("snap_kept-") && name.endsWith(SNAPSHOT))).toHaveLength(
      2,
    );
    sim.write("100");
    await sim.runJob("100-thin0");
    expectCurrent(sim, "pve2", "pve1");
  }));

it("a disk whose name leaves no room for ours gets incremental syncs", async (sim) => {
  const disk = `vm-100-${"d".repeat(110)}`;
  createLv(sim.node("pve1"), `pve/${disk}`);
  await add(sim, { disks: ["local-lvm"], config: `scsi1: local-lvm:${disk},size=1G\n` });
  const writes = sim.write("100");
  transfers(sim);
  await sim.runJob("100-thin0");
  expect(transfers(sim)).toEqual(["tmx", "tmx"]);
  const copies = namesOn(sim, "pve2").map((path) => lvOn(sim.node("pve2"), path).data.at(-1));
  expect(copies.sort()).toEqual(writes.sort());
});

test("a volume has its old or its new long name, wherever its rename is killed", () =>
  killAtEachChange(THIN, async (sim, interrupted) => {
    const origin = { vg: "pve", name: "vm-100-disk-0" };
    createLv(sim.node("pve1"), "pve/vm-100-disk-0");
    const [from, to] = [{ vg: "pve", name: `${LONG}a` }, `${LONG}b`];
    await sim.run("pve1", async ({ here }) => {
      await snapshotLvs(here, [{ origin, name: from.name, tags: ["own"], as: "sealed" }]);
      await snapshotLvs(here, [{ origin: from, name: "tmx_clone", as: "scratch" }]);
    });
    await interrupted("pve1", ({ here }) => renameLv(here, from, to));
    await sim.run("pve1", async ({ here }) => {
      if (findLv((await listThin(here)).lvs, from)) await renameLv(here, from, to);
      const { lvs } = await listThin(here);
      expect(lvs.slice(0, 2)).toMatchObject([{ name: to, tags: ["own"] }, { origin: to }]);
      await removeLvs(here, lvs);
    });
    expect(lvsOn(sim.node("pve1"))).toEqual([]);
  }));

it("a name that an earlier release has given to an inactive volume is used as it is", async (sim) => {
  const path = `pve/snap_kept-100-20260105-120000-vm-100-disk-0_${SNAPSHOT}`;
  const { volumes } = sim.node("pve1");
  volumes.set(path, createLv(sim.node("pve1"), "pve/short")).delete("pve/short");
  await sim.run("pve1", async ({ here }) => removeLvs(here, (await listThin(here)).lvs));
  expect(volumes.has(path)).toBe(false);
});

test("Proxmox's own names are never shortened", () => {
  const name = `snap_vm-100-disk-0_${"-".repeat(60)}`;
  expect(storedName({ vg: "pve", name })).toBe(name);
});

it("a container with 128 volumes is replicated", async (sim) => {
  await add(sim, { kind: "ct", disks: Array(128).fill("local-lvm") });
  expect(() => assertWithinLimits("CT 100", Array(128).fill("disk"), [])).not.toThrow();
  sim.write("100");
  await sim.runJob("100-thin0");
  expect([namesOn(sim, "pve2").length, records(sim)]).toEqual([128, []]);
});

it("one with more is refused beforehand", async (sim) => {
  await add(sim, { kind: "ct", disks: Array(129).fill("local-lvm"), replicas: [] });
  expect(await errorOf(switchOn(sim))).toMatchObject({ message: expect.stringContaining("only 128") });
});

test.each([80, 81])("a volume group may have a name of 80 characters, and this one has %i", (length) =>
  simulate(THIN, async (sim) => {
    addThinStorage(sim, { id: "long", group: "g".repeat(length) });
    await add(sim, { disks: ["long"], replicas: [] });
    if (length > 80) expect(await errorOf(switchOn(sim))).toMatchObject({ code: "E_COPY_STORAGE" });
    else await switchOn(sim).then(() => untilSynced(sim));
    expect(namesOn(sim, "pve2")).toHaveLength(length > 80 ? 0 : 1);
  }),
);
