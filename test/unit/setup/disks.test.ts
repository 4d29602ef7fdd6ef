/** What `setup` and `doctor --fix` offer to change about disks and pools. */

import { expect, test } from "bun:test";
import { diagnoseCluster, repairCluster } from "../../../src/health/doctor.ts";
import { listReplicas } from "../../../src/replication/index.ts";
import { STAGES } from "../../../src/setup/setup.ts";
import { DEFAULT_STORAGES, type Home, loadHome, runsWithOwnData } from "../../sim/homes.ts";
import { configOn } from "../../sim/programs/guests.ts";
import { killAtEachChange, type Simulator, simulate } from "../../sim/simulator.ts";
import { createLv } from "../../sim/thin-pools.ts";
import { failing, user } from "../failover/on-simulator.ts";
import { auto } from "../replication/auto/simulated.ts";
import { afterSetup, loseHome } from "./home-story.ts";
import { owner, runSetup, setupWork } from "./simulated.ts";

const PAIR = { nodes: 2, storage: "thin", namedSites: { home: ["pve1"], parents: ["pve2"] } } as const;
const ONLY_DISKS = STAGES.map(({ id }) => id).filter((id) => id !== "disks");
const HDD = "dir: hdd\n\tpath /mnt/hdd\n\tcontent images,rootdir\n\n";
const EFI =
  "bios: ovmf\nefidisk0: hdd:100/vm-100-disk-1.raw,size=528K\nscsi0: local-lvm:vm-100-disk-0,size=32G\n";
const container = (id: number, gib: number) => `rootfs: hdd:${id}/vm-${id}-disk-0.raw,size=${gib}G\n`;
const HOME: Home = {
  storages: DEFAULT_STORAGES + HDD,
  guests: { 100: EFI, 101: container(101, 8), 102: container(102, 2000) },
  sizes: { hdd: [4000] },
};

const onHdd = (sim: Simulator) =>
  ["100", "101", "102"].filter((id) => configOn(sim.node("pve1"), id).text.includes("hdd:"));
const fix = (sim: Simulator, yes: boolean) =>
  sim.run("pve1", (cluster, ui) => repairCluster(cluster, { yes, dryRun: false, withinMs: 8_000 }, ui), {
    ask: user(true),
  });

test("Enter moves an EFI disk, and never stops a container", () =>
  afterSetup(HOME, async ({ sim, screen }) => {
    expect(onHdd(sim)).toEqual(["101", "102"]);
    expect(sim.logged(/pct (?:shutdown|stop) 101/)).toEqual([]);
    expect(screen.split("== Disks")[1]).not.toContain("will lack");
    expect((await sim.run("pve2", listReplicas))[0]?.protection?.text).toBe("starts on pve2");
  }));

test("a container that the owner selects is shut down, moved and started again", () =>
  simulate(PAIR, async (sim) => {
    const guests = await loadHome(sim, HOME);
    const guide = owner(sim, [/Which of these changes/, "+101 +102 -100"]);
    expect(await runSetup(sim, { guide, skip: ONLY_DISKS })).toMatchObject({ disks: "skipped" });
    expect(onHdd(sim)).toEqual(["100", "102"]);
    expect(guests.filter((guest) => !runsWithOwnData(sim.node("pve1"), guest))).toEqual([]);
  }));

test("the room is checked again before each move", () =>
  simulate(PAIR, async (sim) => {
    await loadHome(sim, {
      ...HOME,
      guests: { 100: container(100, 700), 101: container(101, 700), 102: "memory: 512\n" },
    });
    const guide = owner(sim, [/Which of these changes/, "+100 +101"]);
    expect(await runSetup(sim, { guide, skip: ONLY_DISKS })).toMatchObject({ disks: "failed" });
    expect(onHdd(sim)).toEqual(["101"]);
    expect(sim.logged(/pct shutdown 101/)).toEqual([]);
  }));

test("a container whose move fails is started again", () =>
  simulate(PAIR, async (sim) => {
    await loadHome(sim, HOME);
    failing(sim, /pct move-volume/);
    const guide = owner(sim, [/Which of these changes/, "+101"]);
    expect(await runSetup(sim, { guide, skip: ONLY_DISKS })).toMatchObject({ disks: "failed" });
    expect(sim.runningOn("101")).toEqual(["pve1"]);
  }));

test("doctor --fix moves a container only after a question of its own, which --yes does not answer", () =>
  simulate(PAIR, async (sim) => {
    await loadHome(sim, HOME);
    const movable = async () =>
      (await sim.run("pve1", (cluster) => diagnoseCluster(cluster, 8_000))).findings.flatMap(
        ({ id, guest }) => (id === "disk-movable" ? (guest ?? "") : []),
      );
    expect(await movable()).toEqual([]);
    await sim.run("pve1", auto());
    await sim.wait(10 * 60_000);
    expect(await movable()).toEqual(["100", "101"]);
    await fix(sim, true);
    expect(onHdd(sim)).toEqual(["101", "102"]);
    await fix(sim, false);
    expect(onHdd(sim)).toEqual(["102"]);
    expect(await movable()).toEqual([]);
  }));

const ZFS_HOME: Home = {
  storages: "zfspool: tank\n\tpool tank\n\tcontent images,rootdir\n\n",
  guests: { 100: "onboot: 1\nscsi0: tank:vm-100-disk-0,size=8G\n" },
};

test("a home on ZFS gets its replicas on a fresh default host after nothing but Enter", () =>
  afterSetup(ZFS_HOME, async (story) => {
    expect(story.sim.node("pve2").thinPools.size).toBe(0);
    expect((await loseHome(story)).started).toEqual(["100"]);
  }));

async function loadZfsHome(sim: Simulator): Promise<void> {
  await loadHome(sim, ZFS_HOME);
  const only = (node: string, text = "") => text.replace(/\n\n$/, `\n\tnodes ${node}\n\n`);
  sim
    .node("pve1")
    .write("/etc/pve/storage.cfg", only("pve2", DEFAULT_STORAGES) + only("pve1", ZFS_HOME.storages));
}

const CONVERT = { skip: ONLY_DISKS, acceptRisks: ["replace-pool"] };

test.each<[string, (sim: Simulator) => unknown, readonly string[], string]>([
  ["--yes lacks the risk", () => undefined, [], "skipped"],
  [
    "it has a volume",
    (sim) =>
      createLv(sim.node("pve2"), "pve/vm-9-disk-0", { pool: "pve/data", data: ["old"], size: 2 ** 30 }),
    CONVERT.acceptRisks,
    "not needed",
  ],
  [
    "the mount point is not empty",
    (sim) => sim.node("pve2").write("/tank/file", ""),
    CONVERT.acceptRisks,
    "failed",
  ],
])("the thin pool stays if %s", (_, prepare, acceptRisks, state) =>
  simulate(PAIR, async (sim) => {
    await loadZfsHome(sim);
    prepare(sim);
    expect(await runSetup(sim, { ...CONVERT, acceptRisks })).toMatchObject({ disks: state });
    expect(sim.node("pve2").thinPools.size).toBe(1);
  }),
);

test("a conversion that is killed at any point is completed by the next run", async () => {
  const kills = await killAtEachChange(PAIR, async (sim, interrupted) => {
    await loadZfsHome(sim);
    await interrupted("pve2", setupWork(sim, CONVERT));
    expect(await runSetup(sim, CONVERT)).toMatchObject({ disks: "not needed" });
    expect((await sim.run("pve1", listReplicas))[0]?.protection?.replica?.step).toBe("replica");
  });
  expect(kills).toBeGreaterThan(1);
});
