import { expect, test } from "bun:test";
import { openCluster } from "../../../src/cluster/cluster.ts";
import { obstacleOf } from "../../../src/errors.ts";
import { deleteSavedData } from "../../../src/failover/unreplicated/saved-data.ts";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import { footprintLines, readFootprint } from "../../../src/health/footprint.ts";
import { FAILOVERS_FILE } from "../../../src/state/records/failover-format.ts";
import { fillPool } from "../../sim/pool-space.ts";
import { POOL, takeSnapshot } from "../../sim/programs/zfs.ts";
import { type Simulator, simulate, type Work } from "../../sim/simulator.ts";
import { parse } from "../cli/parse.ts";
import { before, failing, OPTIONS } from "../failover/on-simulator.ts";
import { testFailover } from "../failover/test-one-node.ts";
import { bringBack, failOverFrom } from "../migrate/failed-over.ts";
import { DISK, remove, replicate, until, writeOnTarget } from "../replication/simulated.ts";
import { addOldGuest, destroy } from "../restore/deleted-guests.ts";
import { days, onDisk, withSchedule } from "../restore/scheduled/on-simulator.ts";
import { addHistory, dataOf, restoring } from "../restore/with-points.ts";

/** A read-only command has no name for its own node. */
const list = (sim: Simulator, node: string) =>
  sim.run(node, ({ here }) => readFootprint(openCluster({ ...here, name: "this host" }), node));
const extras = async (sim: Simulator, node: string) =>
  (await list(sim, node)).filter(({ kind }) => kind !== "replica");

function heldOn(sim: Simulator, node: string): string[] {
  return [...sim.node(node).volumes].flatMap(([volume, { snapshots }]) =>
    snapshots.flatMap(({ name, holds }) => (holds.has("tailmox") ? `${volume}@${name}` : [])),
  );
}

/** Runs a line as the owner would paste it. */
async function follow(sim: Simulator, name: string, line: string): Promise<void> {
  for (const command of line.split("; ")) {
    const [program = "", ...words] = command.replaceAll("'", "").split(" ");
    if (program === "tailmox") await sim.run(name, await workOf(words));
    else await sim.exec(sim.node(name), sim.node(name).system, [program, ...words]);
  }
  await sim.wait(30_000);
}

async function workOf(words: readonly string[]): Promise<Work<unknown>> {
  const {
    name,
    flags,
    args: [guest = "", second],
  } = await parse(words);
  const action = (["unmount", "delete"] as const).find((one) => words.includes(`--${one}`));
  if (name === "restore") return restoring(second, { guest, action });
  if (name === "replicate" && words.includes("--remove"))
    return remove({ guests: [guest], target: second ?? "" });
  expect([name, action]).toEqual(["failover", "delete"]);
  const acceptRisks = (["whole-disk"] as const).filter((one) => words.includes(one));
  const options = { ...OPTIONS, id: String(flags["--unreplicated"]), acceptRisks };
  return async (cluster, ui) => {
    const refusal = await obstacleOf(() => deleteSavedData(cluster, options, ui));
    // The list never names the owner's snapshots for them. The refusal does, and the owner pastes that too.
    const withSnapshots = /--with-snapshots (\S+)$/.exec(refusal?.fix ?? "")?.[1]?.split(",");
    if (withSnapshots) await deleteSavedData(cluster, { ...options, withSnapshots }, ui);
    else if (refusal) throw refusal;
  };
}

function killedAt(sim: Simulator, command: RegExp, work: Work<unknown>) {
  return sim.runUntilKilled("pve2", Number.POSITIVE_INFINITY, (cluster, ui) => {
    const process = [...sim.node("pve2").processes].at(-1) ?? { isAlive: false };
    before(sim, command, () => Object.assign(process, { isAlive: false }));
    return work(cluster, ui);
  });
}

async function saveChanges(sim: Simulator) {
  await addOldGuest(sim);
  sim.write("100");
  await failOverFrom(sim);
  await bringBack(sim);
  await sim.runJob("100-0");
}

async function goBack(sim: Simulator) {
  await addHistory(sim);
  await sim.run("pve1", restoring("two"));
  await sim.runJob("100-0");
}

async function deleteGuest(sim: Simulator) {
  await addOldGuest(sim);
  await destroy(sim);
  await sim.wait(120_000);
}

async function stallSync(sim: Simulator) {
  await sim.addGuest("100");
  failing(sim, /pvesr create|zfs rename/);
  await sim.run("pve1", replicate());
  await until(() => sim.node("pve2").volumes.has(DISK));
}

async function keepReplica(sim: Simulator) {
  await addOldGuest(sim);
  await sim.run("pve1", remove({ keep: true }));
}

async function killTest(sim: Simulator) {
  await addOldGuest(sim);
  await killedAt(sim, /9999\d+\/status/, (cluster, ui) =>
    testFailover(cluster, { ...OPTIONS, waitMs: 9_000 }, ui),
  );
}

type Case = [title: string, node: string, kinds: string, ...steps: ((sim: Simulator) => unknown)[]];
const CASES: Case[] = [
  ["saved changes", "pve2", "saved", saveChanges],
  ["the hold for changes that another node has saved", "pve1", "saved", saveChanges],
  [
    "saved changes without a record",
    "pve2",
    "saved saved",
    saveChanges,
    (sim) => sim.node("pve2").write(FAILOVERS_FILE, undefined),
  ],
  ["the state from before a restore", "pve1", "saved", goBack],
  [
    "a mount and a second guest of such a state",
    "pve1",
    "mount clone saved",
    goBack,
    (sim) => sim.run("pve1", restoring("three", { action: "mount" })),
    (sim) => sim.run("pve1", restoring("three", { as: "900" })),
  ],
  ["a deleted guest", "pve2", "saved", deleteGuest],
  ["the clone of a killed test", "pve2", "clone", killTest],
  ["an initial sync on its source", "pve1", "initial-sync", stallSync],
  ["an initial sync on its target", "pve2", "initial-sync", stallSync],
  ["a replica without a job", "pve2", "former-replica", keepReplica],
  ["such a replica with changes", "pve2", "former-replica", keepReplica, writeOnTarget],
  [
    "such a replica that was set aside",
    "pve2",
    "former-replica",
    keepReplica,
    (sim) => follow(sim, "pve2", `zfs rename ${DISK} ${POOL}/kept-vm-100-disk-0`),
  ],
  ["the snapshot of a removed job", "pve1", "snapshots", keepReplica],
  [
    "a hold without a record",
    "pve1",
    "hold",
    addOldGuest,
    (sim) => takeSnapshot(sim.node("pve1"), `${DISK}@old`).holds.add("tailmox"),
  ],
];

test.each(CASES.map((one) => [one[0], one] as const))(
  "following the list frees %s on a full pool",
  (_, [, node, kinds, ...steps]) =>
    simulate({}, async (sim) => {
      for (const step of steps) await step(sim);
      const live = () => sim.node(node).db.guests.has("100") && dataOf(sim);
      const data = live();
      fillPool(sim.node(node));
      for (const kind of kinds.split(" ")) {
        const items = await extras(sim, node);
        expect<unknown>(items[0]?.kind).toBe(kind);
        expect(items.some(({ isHeld }) => isHeld)).toBe(heldOn(sim, node).length > 0);
        await follow(sim, node, items[0]?.command ?? "");
      }
      expect([await extras(sim, node), heldOn(sim, node), live()]).toEqual([[], [], data]);
      for (const { command } of await list(sim, node)) await follow(sim, node, command);
      const isHome = sim.node(node).db.guests.get("100")?.node === node;
      expect(
        [...sim.node(node).volumes.keys()].filter((name) => !isHome || !name.includes("/vm-100-")),
      ).toEqual([]);
    }),
);

test.each(["pve1", "pve2"])(
  "following the list on %s frees the scheduled points, and what a restore has left",
  (node) =>
    withSchedule("keep-daily=7", async (sim) => {
      await days(sim, 3);
      await sim.runJob("100-0");
      expect((await extras(sim, node)).map(({ kind, names }) => [kind, names.length])).toEqual([
        ["snapshots", 6],
      ]);
      await sim.run("pve1", restoring(onDisk(sim)[1]));
      await sim.runJob("100-0");
      for (const { command } of await extras(sim, node)) await follow(sim, node, command);
      await sim.runJob("100-0");
      expect([await extras(sim, node), heldOn(sim, node), onDisk(sim, node)]).toEqual([[], [], []]);
    }),
);

test("a disk that has not been compared is never offered for deletion, and its hold ends as the list says", () =>
  simulate({}, async (sim) => {
    await addOldGuest(sim);
    await sim.crash("pve1");
    await sim.crash("pve2");
    await sim.boot("pve2");
    await sim.wait(30_000);
    const items = await list(sim, "pve2");
    expect(items).toMatchObject([
      { kind: "hold", isHeld: true, what: expect.stringContaining("pve1 is offline") },
    ]);
    await sim.boot("pve1");
    await follow(sim, "pve2", items[0]?.command ?? "");
    expect(heldOn(sim, "pve2")).toEqual([]);
  }));

test("an interrupted restore is finished, and none of its datasets is offered for deletion", () =>
  simulate({}, async (sim) => {
    const { two } = await addHistory(sim);
    await killedAt(sim, /zfs rename \S+restoring/, restoring("two"));
    const items = await list(sim, "pve1");
    expect(items).toMatchObject([{ kind: "unfinished" }]);
    await follow(sim, "pve1", items[0]?.command ?? "");
    expect(dataOf(sim)).toEqual(two);
  }));

test("the owner's disks, snapshots and holds are not listed", () =>
  simulate({}, async (sim) => {
    await addHistory(sim);
    takeSnapshot(sim.node("pve1"), `${DISK}@auto-mine`).holds.add("backup");
    for (const name of ["vm-555-disk-0", "photos", "kept-2024-photos", "mounted-1-photos"])
      sim.node("pve1").volumes.set(`${POOL}/${name}`, { data: ["mine"], snapshots: [] });
    expect(footprintLines("pve1", await list(sim, "pve1"))).toEqual([
      expect.stringContaining("keeps no data"),
    ]);
  }));

test("doctor lists the items of another node's full pool, or says that they are unknown", () =>
  simulate({}, async (sim) => {
    await saveChanges(sim);
    fillPool(sim.node("pve2"));
    const fix = async () =>
      (await sim.run("pve3", (cluster) => diagnoseCluster(cluster, 8_000))).findings.find(
        ({ id }) => id === "pool-full",
      )?.fix;
    expect(await fix()).toMatch(
      /\n- Changes from guest 100 .*66 kB in rpool, held.* --unreplicated 100-\S+ --delete$/,
    );
    failing(sim, /^pve2: zfs holds/);
    expect(await fix()).toContain("What tailmox keeps there is unknown");
  }));
