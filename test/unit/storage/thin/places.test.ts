import { expect, test } from "bun:test";
import { editSections } from "../../../../src/pve/files/section-file.ts";
import { readSavedConfig, saveConfig } from "../../../../src/state/records/saved-configs.ts";
import { RESTORE_POINTS } from "../../../../src/state/settings/keys.ts";
import { syncOnce } from "../../../../src/storage/thin/run.ts";
import { acceptDefaults } from "../../../everyday/simulated.ts";
import { DEFAULT_STORAGES, loadHome } from "../../../sim/homes.ts";
import { killAtSomeChanges, type Simulator, simulate } from "../../../sim/simulator.ts";
import { addThinStorage, createLv, fillThinPool, lvsOn } from "../../../sim/thin-pools.ts";
import { failback } from "../../failover/failback/simulated.ts";
import { before, errorOf, expectOrder, failover } from "../../failover/on-simulator.ts";
import { on } from "../../failover/on-thin.ts";
import { bringBack, failOverFrom } from "../../migrate/failed-over.ts";
import { editConfig, migrate } from "../../migrate/simulated.ts";
import { auto, settle, TWO_TARGETS } from "../../replication/auto/simulated.ts";
import { untilSynced } from "../../replication/simulated.ts";
import { set, timer } from "../../restore/scheduled/on-simulator.ts";
import { nameOfKind } from "../../restore/thin/history.ts";
import { byHand, dataOf, restoring } from "../../restore/with-points.ts";
import { PAIR } from "./service/simulated.ts";
import { open } from "./syncing.ts";
import { addSsd, addTwin, expectOn, JOB, replicateTo, THIN, volidsOf, write } from "./twins.ts";

function it(title: string, body: (sim: Simulator) => Promise<void>): void {
  test(title, () => simulate({ ...THIN, ...TWO_TARGETS }, body));
}

/** Its replica on pve2 is "local-lvm:vm-100-disk-0", which is also what Proxmox calls a new disk on that storage. */
async function addOnSsd(sim: Simulator): Promise<void> {
  addSsd(sim);
  await sim.addGuest("100", { disks: ["ssd"], replicas: ["pve2"] });
}

function addBig(sim: Simulator, nodes = ["pve2"]): void {
  addThinStorage(sim, { id: "big", group: "big", nodes });
}

/** Runs the commands of the advice to rename a volume. */
async function renameAsAdvised(sim: Simulator, error: unknown): Promise<void> {
  const [, node = "", rename = "", from = "", to = ""] =
    /on (\w+): (lvrename .*) && sed -i -E 's\/(.*)\/(.*)\/' \S+100.conf$/.exec(Object(error).fix) ?? [];
  await byHand(sim, "stop", "100");
  await on(sim, node, rename);
  const [home, path] = [sim.node(node), `/etc/pve/nodes/${node}/qemu-server/100.conf`];
  home.write(path, home.read(path)?.replace(new RegExp(from, "gm"), to.replace("\\1", "$1")));
  await byHand(sim, "start", "100");
}

test("the defaults of setup protect a VM with twins", () =>
  simulate(PAIR, async (sim) => {
    const [guest] = await loadHome(sim, {
      storages: `${DEFAULT_STORAGES}lvmthin: ssd\n\tthinpool ssd\n\tvgname ssd\n\tnodes pve1\n`,
      guests: {
        100: "onboot: 1\nscsi0: local-lvm:vm-100-disk-0,size=2G\nscsi1: ssd:vm-100-disk-0,size=4G\n",
      },
    });
    await acceptDefaults(sim);
    await untilSynced(sim);
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    expect(sim.runningOn("100")).toEqual(["pve2"]);
    expect(dataOf(sim).map(([first]) => first)).toEqual([...(guest?.data.values() ?? [])]);
  }));

for (const [first, second, isAddedLater] of [
  ["local-lvm", "ssd", false],
  ["ssd", "local-lvm", false],
  ["ssd", "local-lvm", true],
] as const)
  it(`a twin on ${second} that is left out${isAddedLater ? " later" : ""} is attached again by the failback`, async (sim) => {
    addSsd(sim);
    await sim.addGuest("100", { disks: [first] });
    if (isAddedLater) await replicateTo(sim);
    await addTwin(sim, second);
    editConfig(sim, (text) => text.replace(/^scsi1: .*/m, "$&,replicate=0"));
    const [[, left], atHome] = [write(sim), volidsOf(sim)];
    await (isAddedLater ? sim.runJob(JOB) : replicateTo(sim));
    await failOverFrom(sim);
    const away = write(sim);
    await bringBack(sim);
    await sim.run("pve3", failback());
    expect([away.length, dataOf(sim), volidsOf(sim)]).toEqual([1, [...away, left ?? []], atHome]);
  });

it("a point from the other node keeps its disk after a twin has taken the ID that it had there", async (sim) => {
  await addOnSsd(sim);
  await migrate(sim);
  await set(sim, RESTORE_POINTS, "keep-daily=2");
  const atPoint = write(sim);
  await timer(sim, "pve2");
  const point = await nameOfKind(sim, "scheduled");
  await migrate(sim, { target: "pve1" });
  await addTwin(sim, "local-lvm");
  const both = write(sim);
  await migrate(sim);
  expectOn(sim, "pve2", both);
  await sim.run("pve3", restoring(point));
  expect([dataOf(sim)[0], volidsOf(sim).scsi0]).toEqual([atPoint[0], "local-lvm:vm-100-disk-0-from-ssd"]);
});

it("a migration takes along a twin that no sync has seen", async (sim) => {
  await addOnSsd(sim);
  await addTwin(sim, "local-lvm");
  const data = write(sim);
  await migrate(sim);
  expectOn(sim, "pve2", data);
});

for (const next of ["sync", "failover"])
  test(`a ${next} after a killed first sync of such a twin gives no slot the data of the other`, () =>
    killAtSomeChanges(THIN, async (sim, interrupted) => {
      await addOnSsd(sim);
      await addTwin(sim, "local-lvm");
      const data = write(sim);
      await interrupted("pve1", (cluster) => syncOnce(cluster, { guest: "100", target: "pve2", id: JOB }));
      await sim.wait(60_000);
      if (next === "sync") await sim.runJob(JOB);
      await failOverFrom(sim);
      const isOld = next === "failover" && dataOf(sim).length === 1;
      expectOn(sim, "pve2", isOld ? [["empty"]] : data);
      const away = write(sim);
      await bringBack(sim);
      await sim.run("pve3", failback());
      expect([dataOf(sim)[0], volidsOf(sim).scsi0]).toEqual([away[0], "ssd:vm-100-disk-0"]);
    }).then(() => undefined));

for (const way of ["its return", "the advised rename"])
  it(`such a twin waits for a second replica's node that is off, until ${way}`, async (sim) => {
    await addOnSsd(sim);
    await replicateTo(sim, "pve3");
    await addTwin(sim, "local-lvm");
    await sim.crash("pve3");
    await sim.wait(30_000);
    const data = write(sim);
    const error = await errorOf(sim.runJob(JOB));
    expect(error).toMatchObject({ likely: expect.stringContaining("pve3 is offline") });
    if (way === "the advised rename") await renameAsAdvised(sim, error);
    await bringBack(sim, "pve3");
    await sim.runJob("100-thin1");
    await sim.crash("pve1");
    await sim.run("pve3", failover());
    expect([sim.runningOn("100").length, dataOf(sim)]).toEqual([1, data]);
  });

const KEPT = "pve/kept-100-20260101-000000-vm-100-disk-0";

for (const [what, block] of [
  ["is open", (sim) => open(sim, "pve2", /^tmx/)],
  ["is a disk that has not been saved", (sim) => createLv(sim.node("pve2"), "pve/vm-100-disk-0")],
  ["appears during the renaming", (sim) => before(sim, /lvrename/, () => createLv(sim.node("pve2"), KEPT))],
] satisfies [string, (sim: Simulator) => unknown][])
  it(`such a twin does not get the name while a volume with it ${what}`, async (sim) => {
    await addOnSsd(sim);
    await addTwin(sim, "local-lvm");
    block(sim);
    expect(await errorOf(sim.runJob(JOB))).toMatchObject({
      likely: expect.stringContaining("cannot rename the replica of scsi0"),
    });
  });

it("the target has the second name on its disk before it renames the replica", async (sim) => {
  await addOnSsd(sim);
  await addTwin(sim, "local-lvm");
  sim.log.length = 0;
  await sim.runJob(JOB);
  expectOrder(sim, /write .*storage/, /^pve2: sync /, /^pve2: lvm\.pl lvrename/);
});

it("a saved configuration that already has both twins keeps them apart", async (sim) => {
  await addOnSsd(sim);
  await addTwin(sim, "local-lvm");
  const id = { guest: "100", point: "auto-20260105-0100" };
  const text = "scsi0: ssd:vm-100-disk-0\nscsi1: local-lvm:vm-100-disk-0\n";
  await sim.run("pve1", ({ here }) => saveConfig(here, id, text));
  await sim.runJob(JOB);
  expect(await sim.run("pve1", ({ here }) => readSavedConfig(here, id))).toBe(text);
});

it("a twin that is added at the other site comes home, although home has only one pool", async (sim) => {
  addBig(sim);
  await sim.addGuest("100", { replicas: ["pve2"] });
  await migrate(sim);
  await addTwin(sim, "big", "scsi1", "pve2");
  const [data, away] = [write(sim), volidsOf(sim)];
  await sim.runJob(JOB);
  await migrate(sim, { target: "pve1" });
  expectOn(sim, "pve1", data);
  await failOverFrom(sim);
  expectOn(sim, "pve2", data);
  expect(volidsOf(sim)).toEqual(away);
});

it("twins keep apart in two pools of one volume group", async (sim) => {
  addSsd(sim);
  addThinStorage(sim, { id: "second", pool: "second", nodes: ["pve2"] });
  fillThinPool(sim.node("pve2"), { data: 0.85 });
  await sim.addGuest("100", { disks: ["ssd"], replicas: ["pve2"] });
  fillThinPool(sim.node("pve2"), { data: 0 });
  await addTwin(sim, "local-lvm");
  const data = write(sim);
  await sim.runJob(JOB);
  await failOverFrom(sim);
  expectOn(sim, "pve2", data);
});

for (const flags of ["--online --with-local-disks --targetstorage local-lvm", "--targetstorage local-lvm"])
  it(`twins keep their data through qm migrate ${flags}, a sync and a failover`, async (sim) => {
    addSsd(sim);
    await sim.addGuest("100");
    await addTwin(sim, "ssd");
    await replicateTo(sim);
    await migrate(sim);
    const data = write(sim);
    if (!flags.includes("online")) await byHand(sim, "stop", "100");
    await byHand(sim, "migrate", "100", "pve1", ...flags.split(" "));
    await sim.wait(120_000);
    await sim.runJob(JOB);
    await failOverFrom(sim);
    expectOn(sim, "pve2", data);
  });

for (const how of ["by name", "automatically"])
  it(`a guest that is replicated ${how} uses the second pool if the first is full, and stays there`, async (sim) => {
    addBig(sim);
    for (const node of ["pve2", "pve3"]) fillThinPool(sim.node(node), { data: 0.91 });
    await sim.addGuest("100");
    if (how === "by name") await replicateTo(sim);
    else {
      await sim.run("pve1", auto());
      expect(await settle(sim)).toEqual([]);
    }
    fillThinPool(sim.node("pve2"), { data: 0 });
    const data = write(sim);
    await sim.runJob(JOB);
    expect(lvsOn(sim.node("pve2"))).toEqual([expect.stringMatching(/^big\/tmx_vm-100-disk-0_/)]);
    await failOverFrom(sim);
    expectOn(sim, "pve2", data);
    await bringBack(sim);
    await sim.run("pve3", failback());
    expect([sim.runningOn("100"), volidsOf(sim)]).toEqual([["pve1"], { scsi0: "local-lvm:vm-100-disk-0" }]);
  });

it("a new replica stays in the pool that has the guest's saved data", async (sim) => {
  addBig(sim);
  await sim.addGuest("100");
  createLv(sim.node("pve2"), "pve/kept-100-20260101-000000-vm-100-disk-0");
  fillThinPool(sim.node("pve2"), { data: 0.85 });
  await replicateTo(sim);
  expect(lvsOn(sim.node("pve2")).filter((path) => !path.startsWith("pve/"))).toEqual([]);
});

it("a guest uses the second pool if the first is too small for its disk", async (sim) => {
  addThinStorage(sim, { nodes: ["pve1", "pve3"] });
  addThinStorage(sim, { id: "small", nodes: ["pve2"], dataBytes: 4 * 65_536 });
  addBig(sim);
  await sim.addGuest("100");
  for (let count = 0; count < 5; count++) write(sim);
  await replicateTo(sim);
  expect(sim.output.join(" ").replace(/\s+/g, " ")).toContain("pve2 keeps the replicas of local-lvm in big");
  expect(lvsOn(sim.node("pve2"))).toEqual([expect.stringMatching(/^big\//)]);
});

it("a guest uses the second pool if the first is disabled, however full that is", async (sim) => {
  addThinStorage(sim, { nodes: ["pve1", "pve3"] });
  addThinStorage(sim, { id: "off", nodes: ["pve2"] });
  addBig(sim);
  fillThinPool(sim.node("pve2"), { data: 0.99 });
  const [node, path] = [sim.node("pve1"), "/etc/pve/storage.cfg"];
  node.write(
    path,
    editSections(node.read(path) ?? "", ({ id }) => (id === "off" ? { disable: "" } : {})),
  );
  await sim.addGuest("100");
  const data = write(sim);
  await replicateTo(sim);
  await failOverFrom(sim);
  expectOn(sim, "pve2", data);
});

it("a disk under the ID that another one has at home stops the sync until it is renamed as advised", async (sim) => {
  addBig(sim);
  fillThinPool(sim.node("pve2"), { data: 0.85 });
  await sim.addGuest("100", { replicas: ["pve2"] });
  await migrate(sim);
  await addTwin(sim, "local-lvm", "scsi1", "pve2");
  const data = write(sim);
  await renameAsAdvised(sim, await errorOf(sim.runJob(JOB)));
  await sim.runJob(JOB);
  await migrate(sim, { target: "pve1" });
  expectOn(sim, "pve1", data);
});
