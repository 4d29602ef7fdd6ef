import { describe, expect, test } from "bun:test";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { addThinStorage, createLv, lvsOn } from "../../sim/thin-pools.ts";
import { failback } from "../failover/failback/simulated.ts";
import { OPTIONS } from "../failover/on-simulator.ts";
import { testFailover } from "../failover/test-one-node.ts";
import { replicate, untilSynced } from "../replication/simulated.ts";
import { byHand, dataOf, pointsOf, restoring } from "../restore/with-points.ts";
import { bringBack, configOf, failOverFrom } from "./failed-over.ts";
import { disksOf, expectSettled, THIN } from "./on-thin.ts";
import { editConfig, migrate } from "./simulated.ts";

const volidsOf = (sim: Simulator): string[] | undefined =>
  configOf(sim)
    ?.split("\n[")[0]
    ?.match(/[\w-]+:vm-[\w-]+/g)
    ?.sort();

function addNvme(sim: Simulator): void {
  addThinStorage(sim, { id: "nvme", group: "nvme", nodes: ["pve1"] });
}

function renameInJoin(sim: Simulator): void {
  addThinStorage(sim, { nodes: ["pve1", "pve3"] });
  addThinStorage(sim, { id: "local-lvm-pve2", group: "vg0", nodes: ["pve2"] });
}

describe.each([
  ["local-lvm", "local-lvm-pve2", renameInJoin],
  ["nvme", "local-lvm", addNvme],
] as const)("a guest on %s, with its replica on %s,", (own, other, arrange) => {
  const AT_HOME = [`${own}:vm-100-disk-0`, "local-lvm:vm-100-disk-1"].sort();
  const AWAY = ["disk-0", "disk-1"].map((name) => `${other}:vm-100-${name}`);
  const it = (title: string, body: (sim: Simulator, writes: string[]) => Promise<void>) =>
    test(title, () =>
      simulate(THIN, async (sim) => {
        arrange(sim);
        await sim.addGuest("100", {
          disks: [own, "local-lvm"],
          address: "192.168.1.50",
        });
        const writes = sim.write("100");
        await sim.run("pve1", replicate({ schedule: "2099-01-01" }));
        await untilSynced(sim);
        for (const node of sim.nodes) node.sync();
        await body(sim, writes);
      }),
    );

  it("is tested, fails over, and fails back to its own storage", async (sim, writes) => {
    expect(sim.output.join(" ").replace(/\s+/g, " ")).toContain(
      `pve2 keeps the replicas of ${own} in ${other}`,
    );
    await sim.run("pve2", (cluster, ui) => testFailover(cluster, { ...OPTIONS, waitMs: 60_000 }, ui));
    expect([sim.logged(/^pve2: qm start/).length, disksOf(sim, "pve2")]).toEqual([1, []]);
    const [lost] = sim.write("100");
    await failOverFrom(sim);
    expect([sim.runningOn("100"), volidsOf(sim)]).toEqual([["pve2"], AWAY]);
    writes.push(...sim.write("100"));
    sim.log.length = 0;
    await bringBack(sim);
    expect(await sim.run("pve3", failback())).toMatchObject({ outcome: "failed back", left: [] });
    await expectSettled(sim, "pve1", "pve2", writes);
    expect([volidsOf(sim), sim.logged(/send .* (?:empty|unknown)/)]).toEqual([AT_HOME, []]);
    expect(sim.whereIs(lost).join()).toContain("pve1:kept-");
  });

  it("takes its cloud-init drive along", async (sim) => {
    editConfig(sim, (text) => `${text}ide2: ${own}:vm-100-cloudinit,media=cdrom\n`);
    await migrate(sim);
    expect(volidsOf(sim)).toContain(`${other}:vm-100-cloudinit`);
    await failOverFrom(sim, "pve2");
    expect(volidsOf(sim)).toContain(`${own}:vm-100-cloudinit`);
  });

  it("has its failover undone", async (sim, writes) => {
    writes.push(...sim.write("100"));
    await failOverFrom(sim);
    sim.write("100");
    await bringBack(sim);
    expect(await sim.run("pve3", failback({ undo: true }))).toMatchObject({ outcome: "undone", left: [] });
    await expectSettled(sim, "pve1", "pve2", writes);
    expect(volidsOf(sim)).toEqual(AT_HOME);
  });

  it("goes back to a snapshot that its migration has left behind", async (sim) => {
    const then = dataOf(sim);
    await byHand(sim, "snapshot", "100", "old");
    sim.write("100");
    await migrate(sim);
    const point = (await pointsOf(sim)).find(({ name }) => name.endsWith("old"))?.name;
    await sim.run("pve3", restoring(point, { as: "900" }));
    expect(dataOf(sim, "900")).toEqual(then);
    await sim.run("pve3", restoring(point));
    expect([dataOf(sim), volidsOf(sim)]).toEqual([then, AWAY]);
    expect(sim.output.join(" ")).not.toContain("unused");
    await sim.runJob("100-thin0");
  });

  it("comes back under another VMID after its deletion", async (sim) => {
    const data = dataOf(sim);
    await sim.wait(10_000);
    for (const verb of ["stop", "destroy"]) await byHand(sim, verb, "100");
    await sim.wait(300_000);
    const [point] = await pointsOf(sim);
    await sim.run("pve3", restoring(point?.name, { as: "200" }));
    expect(dataOf(sim, "200")).toEqual(data);
  });
});

function onNvme(title: string, body: (sim: Simulator) => Promise<void>): void {
  test(title, () =>
    simulate(THIN, async (sim) => {
      addNvme(sim);
      await sim.addGuest("100", { disks: ["nvme"], replicas: ["pve2"] });
      createLv(sim.node("pve1"), "pve/vm-100-disk-0", { data: ["second"] });
      await body(sim);
    }),
  );
}

function attachNamesake(sim: Simulator): void {
  editConfig(sim, (text) => `${text}scsi1: local-lvm:vm-100-disk-0,size=1G\n`);
  for (const node of sim.nodes) node.sync();
}

onNvme(
  "a failover leaves out a second disk of the same name that no sync has seen, and saves it",
  async (sim) => {
    attachNamesake(sim);
    await failOverFrom(sim);
    const writes = sim.write("100");
    expect(volidsOf(sim)).toEqual(["local-lvm:vm-100-disk-0"]);
    await bringBack(sim);
    await sim.run("pve3", failback());
    expect([sim.runningOn("100"), dataOf(sim)]).toEqual([["pve1"], [["empty", ...writes]]]);
    expect(sim.whereIs("second").join()).toContain("pve1:kept-");
  },
);

onNvme(
  "a sync follows a disk to the storage of its replica, although the old volume still exists",
  async (sim) => {
    await byHand(sim, "stop", "100");
    editConfig(sim, (text) => text.replace("nvme:", "local-lvm:"));
    await sim.runJob("100-thin0");
    await migrate(sim);
    expect(dataOf(sim)).toEqual([["second"]]);
    await migrate(sim, { target: "pve1" });
    expect([volidsOf(sim), dataOf(sim)]).toEqual([["local-lvm:vm-100-disk-0"], [["second"]]]);
    expect(lvsOn(sim.node("pve1")).filter((path) => path.startsWith("nvme/tmx"))).toEqual([]);
  },
);

onNvme("after a failover to a third storage, the failback attaches that second disk again", async (sim) => {
  addThinStorage(sim, { nodes: ["pve1", "pve2"] });
  addThinStorage(sim, { id: "third", group: "third", nodes: ["pve3"] });
  await sim.run("pve1", replicate({ target: "pve3", schedule: "2099-01-01" }));
  await untilSynced(sim);
  attachNamesake(sim);
  await failOverFrom(sim);
  expect(volidsOf(sim)).toEqual(["third:vm-100-disk-0"]);
  const writes = sim.write("100");
  await bringBack(sim);
  await sim.run("pve3", failback());
  expect([sim.runningOn("100"), dataOf(sim)]).toEqual([["pve1"], [["empty", ...writes], ["second"]]]);
});

test("a guest on ZFS gets its disk back from the second storage of a thin pool", () =>
  simulate({ storage: "both" }, async (sim) => {
    addThinStorage(sim, { id: "twin" });
    await sim.addGuest("100", { disks: ["local-zfs"], replicas: ["pve2"] });
    createLv(sim.node("pve1"), "pve/vm-100-disk-1", { data: ["second"] });
    editConfig(sim, (text) => `${text}scsi1: twin:vm-100-disk-1,replicate=0,size=1G\n`);
    await failOverFrom(sim);
    await bringBack(sim);
    await sim.run("pve3", failback());
    expect([sim.runningOn("100"), dataOf(sim)[1]]).toEqual([["pve1"], ["second"]]);
  }));
