import { describe, expect, test } from "bun:test";
import { formatFailovers, readFailoverOverview } from "../../../src/failover/report.ts";
import { deleteSavedData, showSavedData } from "../../../src/failover/unreplicated/saved-data.ts";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import { readReplicaList } from "../../../src/replication/list.ts";
import { listLines } from "../../../src/replication/list-lines.ts";
import { fillPool, freeBytesOn, freePool, reservations, WRITE_BYTES } from "../../sim/pool-space.ts";
import { POOL, volumeOn } from "../../sim/programs/zfs.ts";
import { type GuestSpec, type Simulator, simulate, type Work } from "../../sim/simulator.ts";
import { migrate, migration } from "../migrate/simulated.ts";
import { rehearse } from "./backed-up.ts";
import { failback } from "./failback/simulated.ts";
import {
  before,
  disabledJobs,
  errorOf,
  expectRefusal,
  failing,
  failover,
  OPTIONS,
  records,
} from "./on-simulator.ts";

const IN_PLACE = [expect.stringMatching(/^pve1:kept-100-/)];
const show: Work<unknown> = (cluster, ui) => showSavedData(cluster, { ...OPTIONS, id: "100" }, ui);
const discard =
  (yes = true): Work<unknown> =>
  (cluster, ui) =>
    deleteSavedData(cluster, { ...OPTIONS, yes, id: "100" }, ui);

function scenario(title: string, body: (sim: Simulator) => Promise<void>, spec: GuestSpec = {}): void {
  test(title, () =>
    simulate({}, (sim) => sim.addGuest("100", { replicas: ["pve2"], ...spec }).then(() => body(sim))),
  );
}

/** Writes 6.6 MB to each disk, and returns the last write. */
function writeMuch(sim: Simulator, id = "100"): string | undefined {
  return Array.from({ length: 100 }, () => sim.write(id))
    .at(-1)
    ?.at(-1);
}

async function findings(sim: Simulator): Promise<string[]> {
  const { findings: all } = await sim.run("pve3", (cluster) => diagnoseCluster(cluster, 8_000));
  return all
    .filter(({ id }) => /^(?:pool|replication|guest|takeover)/.test(id))
    .map(({ level, what, fix }) => `${level}: ${what}. Fix: ${fix}`);
}

const oneLine = (lines: readonly string[]) => lines.join(" ").replace(/ +/g, " ");
const replicas = async (sim: Simulator) => {
  const { guests, sites, figures } = await sim.run("pve3", readReplicaList);
  return oneLine(listLines(guests, sim.clock.now(), sites, figures));
};
const failovers = async (sim: Simulator) =>
  oneLine(formatFailovers(await sim.run("pve3", readFailoverOverview), []));

describe("a pool that fills up", () => {
  scenario("is one finding, and a guest survives there only while it can write", async (sim) => {
    fillPool(sim.node("pve3"));
    expect(await findings(sim)).toEqual([]);
    for (const [free, finding, survivors] of [
      [150e9, "advice: the ZFS pool rpool on pve2 has only 150 GB free (15 %)", 1],
      [30e9, "danger: the ZFS pool rpool on pve2 has only 30 GB free (3 %)", 1],
      [5e6, "danger: the ZFS pool rpool on pve2 has only 5 MB free (under 1 %)", 0],
      [0, "danger: the ZFS pool rpool on pve2 is full", 0],
    ] as const) {
      fillPool(sim.node("pve2"), free);
      expect(await findings(sim)).toEqual([expect.stringContaining(finding)]);
      expect(await replicas(sim)).toContain(`${survivors} of 1 guest is protected`);
    }
  });

  for (const node of ["pve1", "pve2"])
    scenario(`on ${node} is named as the reason for a failed run`, async (sim) => {
      fillPool(sim.node(node));
      await errorOf(sim.runJob("100-0"));
      freePool(sim.node(node));
      expect(await replicas(sim)).toContain(`failed: ${node} ran out of space`);
      const [finding = ""] = await findings(sim);
      expect(finding).toContain(`because rpool on ${node} ran out of space`);

      const [, job = ""] = /on pve1: pvesr schedule-now (\S+)$/.exec(finding) ?? [];
      await sim.run("pve1", ({ here, replication }) => replication.scheduleNow(here, job));
      await sim.wait(70_000);
      expect(await findings(sim)).toEqual([]);
    });

  scenario("stops a failover and its test before any change, until a little space is free", async (sim) => {
    fillPool(sim.node("pve2"));
    const full = expect.stringContaining("rpool on pve2 is full (free up space on pve2");
    expect(await sim.run("pve2", rehearse())).toMatchObject({ guests: [{ ok: false, words: full }] });
    await sim.crash("pve1");
    expect(await sim.run("pve2", failover())).toMatchObject({
      outcome: "nothing to do",
      left: [{ why: full }],
    });
    expect([records(sim), disabledJobs(sim), sim.logged(/zfs clone/)]).toEqual([[], [], []]);

    freePool(sim.node("pve2"), 1e6);
    await sim.run("pve2", failover());
    expect(sim.runningOn("100")).toEqual(["pve2"]);
  });

  scenario(
    "is passed over for another replica, and does not keep that failover from ending",
    async (sim) => {
      fillPool(sim.node("pve3"));
      await failOverAndReturn(sim);
      expect([sim.runningOn("100"), records(sim)]).toEqual([["pve2"], []]);
    },
    { replicas: ["pve2", "pve3"] },
  );

  scenario("refuses guests that do not fit together, and says what is missing", async (sim) => {
    await sim.addGuest("101", { replicas: ["pve2"] });
    const guests = ["100", "101"];
    for (const id of guests) writeMuch(sim, id);
    // The last gigabyte is for the guests that run there.
    fillPool(sim.node("pve2"), 1e9 + 150 * WRITE_BYTES);
    await expectRefusal(sim, "E_MOVE", "pve3", (cluster) => migration(cluster, { guests }));
    expect(await errorOf(migrate(sim, { guests }))).toMatchObject({
      fix: expect.stringContaining("on pve2, at least 3.3 MB"),
    });
    freePool(sim.node("pve2"), 3.3e6);
    fillPool(sim.node("pve1"));
    expect(await errorOf(migrate(sim, { guests }))).toMatchObject({
      fix: expect.stringContaining("on pve1, at least 1 MB"),
    });
    freePool(sim.node("pve1"), 1e6);
    await migrate(sim, { guests });
    expect(guests.flatMap((id) => sim.runningOn(id))).toEqual(["pve2", "pve2"]);
  });
});

async function failOverAndReturn(sim: Simulator): Promise<void> {
  await sim.crash("pve1");
  await sim.run("pve2", failover());
  await sim.boot("pve1");
  await sim.wait(90_000);
}

/** The guest returns with its latest write once its pool has room to run in, and is replicated again. */
async function expectFailback(sim: Simulator): Promise<void> {
  const [latest] = sim.write("100");
  if (freeBytesOn(sim.node("pve1")) < 1e9) {
    const { left } = await sim.run("pve3", failback());
    expect(left).toMatchObject([{ fix: expect.stringContaining("free up space on pve1, at least") }]);
    freePool(sim.node("pve1"), 1.1e9);
  }
  await sim.run("pve3", failback());
  await sim.runJob("100-0");
  expect(sim.runningOn("100")).toEqual(["pve1"]);
  expect(sim.whereIs(latest)).toEqual(["pve1:vm-100-disk-0", "pve2:vm-100-disk-0"]);
}

function leftovers(sim: Simulator): string[] {
  return sim.nodes
    .flatMap(({ volumes }) => [...volumes])
    .flatMap(([name, { snapshots }]) =>
      name.includes("kept-") || snapshots.some(({ holds }) => holds.size > 0) ? name : [],
    );
}

describe("unreplicated changes that do not fit", () => {
  scenario("stay on their node, where they can be shown, outlast a failback, and be deleted", async (sim) => {
    const write = writeMuch(sim);
    for (const node of sim.nodes) fillPool(node, 2e6);
    await failOverAndReturn(sim);
    expect(await failovers(sim)).toContain(
      "kept on pve1, because rpool/data on pve2 lacked 50 GB for 6.6 MB",
    );
    expect(await sim.run("pve3", show)).toMatchObject({ volumes: [{ node: "pve1" }] });
    await expectFailback(sim);
    expect(sim.whereIs(write)).toEqual(IN_PLACE);
    await sim.run("pve3", discard());
    expect([leftovers(sim), records(sim)]).toEqual([[], []]);
  });

  for (const [node, free] of [
    ["pve2", 10e6],
    ["pve1", 0],
  ] as const)
    scenario(`on ${node} can still become the guest's disk again with --undo`, async (sim) => {
      const write = writeMuch(sim);
      fillPool(sim.node(node), free);
      await failOverAndReturn(sim);
      freePool(sim.node("pve1"));
      await sim.wait(90_000);
      const [since] = sim.write("100");
      await sim.run("pve3", failback({ undo: true }));
      expect(sim.whereIs(write)).toEqual(["pve1:vm-100-disk-0", "pve2:vm-100-disk-0"]);
      expect(sim.whereIs(since)).toEqual(IN_PLACE);
    });

  scenario("leave no part behind if the pool runs full during the transfer", async (sim) => {
    const write = writeMuch(sim);
    before(sim, /pve1: zfs send -nP/, () => fillPool(sim.node("pve2"), 2e6));
    await failOverAndReturn(sim);
    expect(records(sim)).toMatchObject([{ stage: "kept", kept: [{ node: "pve1" }] }]);
    expect(sim.whereIs(write)).toEqual(IN_PLACE);
  });

  scenario("are saved from a disk whose reservation leaves no space for a snapshot", async (sim) => {
    reservations.set(volumeOn(sim.node("pve1"), `${POOL}/vm-100-disk-0`), 1e9);
    const write = writeMuch(sim);
    fillPool(sim.node("pve1"));
    await failOverAndReturn(sim);
    await expectFailback(sim);
    expect(sim.whereIs(write)).toEqual(IN_PLACE);
  });

  for (const verb of ["rename", "set", "clone", "promote"])
    scenario(
      `are saved although zfs ${verb} fails for the second disk, and the node reboots`,
      async (sim) => {
        const writes = sim.write("100");
        fillPool(sim.node("pve2"), 2e6);
        const repair = failing(sim, new RegExp(`pve1: zfs ${verb} .*disk-1$`));
        await failOverAndReturn(sim);
        expect(disabledJobs(sim)).toEqual(["100-0"]);
        await sim.crash("pve1");
        repair();
        await sim.boot("pve1");
        await sim.wait(90_000);
        await expectFailback(sim);
        expect(writes.map((write) => sim.whereIs(write))).toEqual([IN_PLACE, IN_PLACE]);
      },
      { disks: ["local-zfs", "local-zfs"] },
    );
});

describe("unreplicated changes on a pool without any space", () => {
  async function stalled(sim: Simulator): Promise<string | undefined> {
    const write = writeMuch(sim);
    fillPool(sim.node("pve1"));
    await failOverAndReturn(sim);
    return write;
  }

  scenario("can be shown, and are kept once the space that was asked for is free", async (sim) => {
    const write = await stalled(sim);
    const ways = expect.stringMatching(/free up space on pve1.*--unreplicated 100-.*--delete/);
    expect(await failovers(sim)).toContain("rpool on pve1 has no space left: it needs 1 MB");
    expect(await failovers(sim)).toEqual(ways);
    expect(await findings(sim)).toContainEqual(ways);
    expect(await errorOf(migrate(sim, { target: "pve1" }))).toMatchObject({ fix: ways });
    expect(await sim.run("pve3", show)).toMatchObject({ volumes: [{ node: "pve1" }] });
    expect(disabledJobs(sim)).toEqual(["100-0"]);

    freePool(sim.node("pve1"), 1.1e6);
    await sim.wait(90_000);
    await expectFailback(sim);
    expect(sim.whereIs(write)).toEqual(IN_PLACE);
  });

  scenario("can be started as the manual says if the guest's new node is lost too", async (sim) => {
    const write = await stalled(sim);
    await sim.crash("pve2");
    freePool(sim.node("pve1"));
    const [waiting = ""] = sim.node("pve1").volumes.keys();
    await sim.run("pve1", ({ here }) => here.zfs.rename(waiting, `${POOL}/vm-100-disk-0`));
    await sim.run("pve1", failover({ node: "pve2" }));
    expect([sim.runningOn("100"), sim.whereIs(write)]).toEqual([["pve1"], ["pve1:vm-100-disk-0"]]);
  });

  scenario("are discarded only with consent, which keeps the replica", async (sim) => {
    const write = await stalled(sim);
    await errorOf(sim.run("pve3", discard(false)));
    expect(sim.whereIs(write)).toEqual(IN_PLACE);
    await sim.run("pve3", discard());
    await sim.wait(90_000);
    expect([sim.whereIs(write), leftovers(sim), records(sim)]).toEqual([[], [], []]);
    await expectFailback(sim);
  });

  for (const verb of ["rollback", "inherit", "rename"])
    scenario(`are discarded by a second run if zfs ${verb} has failed`, async (sim) => {
      await stalled(sim);
      const repair = failing(sim, new RegExp(`pve1: zfs ${verb} `));
      await errorOf(sim.run("pve3", discard()));
      repair();
      await sim.wait(30_000);
      await sim.run("pve3", discard());
      await sim.wait(90_000);
      expect([leftovers(sim), records(sim), disabledJobs(sim)]).toEqual([[], [], []]);
    });
});
