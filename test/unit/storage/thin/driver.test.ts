/* What the driver answers and advises beyond the contract, where a wrong answer would have something deleted. */

import { expect, test } from "bun:test";
import { readSetup } from "../../../../src/pve/guests/guest.ts";
import { editFailovers } from "../../../../src/state/records/failover-file.ts";
import { thinDriver } from "../../../../src/storage/thin/driver.ts";
import { LIST_THIN } from "../../../../src/storage-tools/lvm/list.ts";
import { editConfig } from "../../../sim/programs/guest-tasks.ts";
import { withGuestLock } from "../../../sim/programs/replication.ts";
import { slowLinks } from "../../../sim/programs/zfs-streams.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { createLv, fillThinPool, thinPoolOn } from "../../../sim/thin-pools.ts";
import { replicate, until } from "../../replication/simulated.ts";
import { add, drop, it, open, owner, pointsOn, sync, THIN, takePoint, versionsOn } from "./syncing.ts";

const POOL = "lvmthin:local-lvm";
const [FIRST, SECOND] = [`${POOL}/vm-100-disk-0`, `${POOL}/vm-100-disk-1`];

it("a disk's snapshots include its guest's points of other disks, but no other sync and no other guest's", async (sim) => {
  await add(sim);
  await takePoint(sim, "0100");
  const list = (volume: string) => sim.run("pve1", ({ here }) => thinDriver.snapshots(here, [volume]));
  const others = (await list(FIRST)).filter(({ volume }) => volume !== FIRST);
  expect(others).toMatchObject([{ volume: SECOND, kind: "point" }]);
  expect(await list(`${POOL}/vm-200-disk-0`)).toEqual([]);
});

it("a point is not deleted while one of its disks is being read, or a sync is running", async (sim) => {
  await add(sim, { running: false });
  await takePoint(sim, "0100");
  const remove = () =>
    sim.run("pve1", async (cluster) => {
      const point = (await thinDriver.snapshots(cluster.here, [FIRST])).find(({ kind }) => kind === "point");
      return (
        point && thinDriver.deleteSnapshot(cluster, await readSetup(await cluster.config(), "100"), point)
      );
    });
  await withGuestLock(sim.node("pve1"), "100", async () => expect(await remove()).toBe(false));
  open(sim, "pve1", /disk-1.*0100$/);
  expect([await remove(), pointsOn(sim, "pve1")]).toEqual([false, ["0100"]]);
});

it("a guest's volumes are only its own, and say whether they are a replica or have been written", async (sim) => {
  await add(sim, { disks: ["local-lvm"] });
  await sim.addGuest("200", { replicas: ["pve2"] });
  await sim.run("pve1", async (cluster) => {
    const on = async (node: string, guest: string) => [
      ...(await thinDriver.volumesOf(await cluster.node(node), { guest, pools: [POOL] })).values(),
    ];
    const [[replica, ...more], [live], [other]] = await Promise.all([
      on("pve2", "100"),
      on("pve1", "100"),
      on("pve1", "200"),
    ]);
    expect([replica?.name, more]).toEqual([FIRST, []]);
    const isReplicaOf = (one: typeof live) => one && replica?.isReplicaOf(one, cluster.here);
    expect([await isReplicaOf(live), await isReplicaOf(other)]).toEqual([true, false]);
    expect([await replica?.hasOwnChanges(), await live?.hasOwnChanges()]).toEqual([false, true]);
  });
});

it("a point gives a guest a disk only on a node that has its pool, and the owner's snapshot only on its own node", async (sim) => {
  await add(sim);
  await takePoint(sim, "0100");
  await owner(sim, "qm snapshot 100 mine");
  sim.node("pve3").thinPools.clear();
  const names = ["pve1", "pve2", "pve3"];
  const { nodes, replacement } = await sim.run("pve1", (cluster) => thinDriver.list(cluster, names, ["100"]));
  const nodesFor = (kind: string) => {
    const snapshots =
      nodes
        .get("pve1")
        ?.get(FIRST)
        ?.snapshots.filter((one) => one.kind === kind) ?? [];
    const copies = snapshots.map((snapshot) => ({ node: "pve1", volume: FIRST, snapshot }));
    return names.filter((node) => replacement({ guest: "100", node, takenMs: 0 }, FIRST, copies));
  };
  expect([nodesFor("point"), nodesFor("other")]).toEqual([["pve1", "pve2"], ["pve1"]]);
});

it("a pool has only the room that its metadata allows, and none once it is read-only", async (sim) => {
  const free = async () =>
    (await sim.run("pve1", ({ here }) => thinDriver.space(here, [FIRST]))).get(POOL)?.freeBytes;
  const pool = thinPoolOn(sim.node("pve1"));
  fillThinPool(sim.node("pve1"), { metadata: 0.75 });
  expect(((await free()) ?? 0) / pool.dataBytes).toBeCloseTo(0.25);
  const listing = await sim.exec(sim.node("pve1"), sim.node("pve1").system, LIST_THIN);
  const stdout = listing.replace("twi-aotz--", "twi-aotzM-");
  sim.interceptors.push((line) => (line === `pve1: ${LIST_THIN.join(" ")}` ? { stdout } : undefined));
  expect(await free()).toBe(0);
});

const BY_HAND = expect.stringMatching(/^lvremove -f pve\/tmx_/);

test.each<[string, string, unknown[], (sim: Simulator) => unknown]>([
  ["a job's base", "pve1", ["tailmox replicate 100 pve2"], () => undefined],
  ["a replica", "pve2", ["tailmox replicate 100 pve2 --remove"], () => undefined],
  [
    "a point",
    "pve1",
    ["tailmox restore 100 scheduled --delete"],
    (sim) => takePoint(sim, "0100").then(() => drop(sim, "pve1", /_sync-/)),
  ],
  [
    "a base without a job",
    "pve1",
    ["tailmox replicate 100 pve2", BY_HAND],
    (sim) => sim.run("pve1", sync("pve3")),
  ],
  [
    "the snapshot of an initial sync",
    "pve1",
    ["tailmox replicate 100 pve2", "tailmox replicate 100 pve3 --remove"],
    async (sim) => {
      slowLinks.add(sim);
      await sim.run("pve1", replicate({ target: "pve3" }));
      await until(() => versionsOn(sim, "pve1").length === 2);
      await sim.wait(10_000);
    },
  ],
  [
    "the replica of a guest that has left LVM-thin",
    "pve2",
    [BY_HAND],
    (sim) => editConfig(sim.node("pve1"), "100", { scsi0: "shared:vm-100-disk-0" }),
  ],
  [
    "the version with which a failed node's changes will be compared",
    "pve2",
    ["tailmox failover"],
    (sim) =>
      sim.run("pve1", ({ here }) =>
        editFailovers(here, "note a failover", () => [
          {
            ...{ guest: "100", fromNode: "pve2", serviceNode: "pve1", takenMs: 1e12, copiedMs: 1e12 },
            ...{ pools: [], savedDisks: [], jobs: [], cause: "failover", stage: "away" },
          },
        ]),
      ),
  ],
  [
    "a volume that merely has a VMID in its name",
    "pve3",
    [],
    (sim) => createLv(sim.node("pve3"), "pve/copy_vm-100-disk-0"),
  ],
])("the advice for %s on %s is %j", (_, node, commands, change) =>
  simulate(THIN, async (sim) => {
    await add(sim, { disks: ["local-lvm"] });
    await change(sim);
    const items = await sim.run(node, (cluster) => thinDriver.footprint(cluster, cluster.here));
    expect<unknown>(items.map(({ command }) => command)).toEqual(commands);
  }),
);
