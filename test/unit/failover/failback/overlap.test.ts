import { expect, test } from "bun:test";
import { updateThinState } from "../../../../src/pve/replication/thin-state.ts";
import { saveConfig } from "../../../../src/state/records/saved-configs.ts";
import { readPair } from "../../../../src/storage/thin/pair.ts";
import { setPoolSize } from "../../../sim/churn.ts";
import { overwrite } from "../../../sim/guest-writes.ts";
import { meters } from "../../../sim/meter.ts";
import { type GuestSpec, killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";
import { limitUplinks } from "../../../sim/uplink.ts";
import { disksOf } from "../../migrate/on-thin.ts";
import { dataOf } from "../../restore/with-points.ts";
import { hasReached } from "../../storage/thin/service/simulated.ts";
import { pointsOn, takePoint } from "../../storage/thin/syncing.ts";
import { errorOf, failing, failover } from "../on-simulator.ts";
import { THIN } from "../on-thin.ts";
import { failback } from "./simulated.ts";

const it = (title: string, body: (sim: Simulator) => Promise<void>) =>
  test(title, () => simulate(THIN, body));

const inOrder = (startup: string): GuestSpec => ({ config: `startup: ${startup}\n` });

/** The containers 100, 101 and so on have failed over to pve2, and pve1 is back. */
async function failedOver(sim: Simulator, specs: readonly GuestSpec[], beforeOutage?: () => Promise<void>) {
  const ids = specs.map((_, index) => String(100 + index));
  await Promise.all(
    ids.map((id, index) => sim.addGuest(id, { kind: "ct", replicas: ["pve2"], ...specs[index] })),
  );
  for (const id of ids) sim.write(id);
  await beforeOutage?.();
  await sim.crash("pve1");
  await sim.run("pve2", failover({ acceptRisks: ["alone"] }));
  await sim.boot("pve1");
  await sim.wait(90_000);
  return ids;
}

/** Each guest writes until its shutdown. Returns the writes, and the shutdowns and starts in their order. */
function watch(sim: Simulator, ids: readonly string[]) {
  const writes = new Map(ids.map((id) => [id, sim.write(id)]));
  const events: { what: string; ms: number }[] = [];
  sim.onChange.push((line) => {
    const [, verb, id = ""] = /: pct (shutdown|start) (\d+)/.exec(line) ?? [];
    if (verb) events.push({ what: `${verb} ${id}`, ms: sim.clock.monotonic() });
    if (verb === "shutdown") writes.get(id)?.push(...sim.write(id));
  });
  const mostOff = () => {
    let off = 0;
    return Math.max(...events.map(({ what }) => (off += what.startsWith("start") ? -1 : 1)));
  };
  const expectHome = () => {
    for (const [id, own] of writes) {
      expect(sim.runningOn(id)).toEqual(["pve1"]);
      expect(dataOf(sim, id).flat()).toEqual(expect.arrayContaining(own));
    }
    expect(disksOf(sim, "pve2")).toEqual([]);
  };
  return { events, mostOff, expectHome };
}

it("three guests move at a time, and Proxmox is asked once for the state of each", async (sim) => {
  const ids = await failedOver(sim, Array(7).fill({}));
  const { mostOff, expectHome } = watch(sim, ids);
  const programs: string[] = [];
  meters.set(
    sim,
    (line) => void programs.push(...(/^\w+: ((?:pct|pvesh|pvesm) \w+)/.exec(line)?.slice(1) ?? [])),
  );
  sim.output.length = 0;

  await sim.run("pve2", failback());

  expectHome();
  expect(mostOff()).toBe(3);
  const counts = [...Map.groupBy(programs, String)].map(([name, all]) => [name, all.length / ids.length]);
  expect(Object.fromEntries(counts)).toEqual({ "pct status": 1, "pct shutdown": 1, "pct start": 1 });
  expect(sim.output.flatMap((line) => /^guest (\d+): running/.exec(line)?.[1] ?? [])).toEqual(ids);
});

it("no scheduled sync begins on either node while the guests move, and they resume afterwards", async (sim) => {
  const ids = await failedOver(sim, Array(7).fill({ schedule: "*/1" }));
  sim.log.length = 0;

  await sim.run("pve2", failback());

  // On the target, a run that begins during its guest's handover ends before it takes a snapshot.
  const runs = sim.logged(/^pve2: .* copy --(?:due|now) |^pve1: .*tailmox-snapshot-/);
  expect(runs.slice(runs.findIndex((line) => line.includes("--now")))).toEqual(
    Array(14).fill(expect.stringContaining("--now")),
  );
  const writes = ids.flatMap((id) => sim.write(id));
  await sim.wait(5 * 60_000);
  for (const write of writes) expect(hasReached(sim, write)).toBe(true);
});

it("moves that go on for long do not keep the other guests from their syncs", async (sim) => {
  for (const id of ["100", "101"])
    await sim.addGuest(id, { kind: "ct", replicas: ["pve2"], schedule: "*/1" });
  const move = () =>
    sim.run("pve1", ({ here }) =>
      updateThinState(here, { guest: "100", target: "pve2" }, () => ({ movedMs: sim.clock.now() })),
    );
  await move();
  const [write] = sim.write("101");
  const arrived: boolean[] = [];
  for (let minute = 0; minute < 18; minute++) {
    await sim.wait(60_000).then(move);
    arrived.push(hasReached(sim, write));
  }
  expect([arrived[13], arrived.at(-1)]).toEqual([false, true]);
});

it("the start order and its delays hold", async (sim) => {
  const ids = await failedOver(sim, ["order=3", "order=2,up=30", "order=2", "order=1"].map(inOrder));
  const { events, expectHome } = watch(sim, ids);
  await sim.run("pve2", failback());
  expectHome();
  expect(events.map(({ what }) => what)).toEqual(
    ["103", "101", "102", "100"].flatMap((id) => [`shutdown ${id}`, `start ${id}`]),
  );
  expect((events[4]?.ms ?? 0) - (events[3]?.ms ?? 0)).toBeGreaterThan(30_000);
});

it("a guest that has waited long for its turn sends its changes again before its shutdown", async (sim) => {
  await failedOver(sim, ["order=1,up=120", "order=2"].map(inOrder));
  const writing = sim.wait(60_000).then(() => sim.write("101")[0]);
  let places: Promise<string> | undefined;
  sim.onChange.push((line) => {
    if (line.includes("pct shutdown 101")) places = writing.then((write) => sim.whereIs(write).join());
  });
  await sim.run("pve2", failback());
  expect(await places).toContain("pve1:tmx_");
});

test.each<[string, GuestSpec]>([
  ["HA manages", { ha: true }],
  ["gets a device back", { config: "dev0: /dev/ttyUSB0\n" }],
  ["has a disk on shared storage", { disks: ["local-lvm", "shared"] }],
])("a guest that %s moves alone", (_, spec) =>
  simulate(THIN, async (sim) => {
    const { mostOff } = watch(sim, await failedOver(sim, [{}, spec, {}]));
    await sim.run("pve2", failback());
    expect([mostOff(), sim.runningOn("101")]).toEqual([1, ["pve1"]]);
  }),
);

it("guests move one after another if each needs the space that the one before it frees", async (sim) => {
  setPoolSize(sim.node("pve1"), 100e9);
  setPoolSize(sim.node("pve2"), 200e9);
  // Unreplicated changes would be saved, and keep the old data in the pool.
  const ids = await failedOver(sim, Array(3).fill({ bytes: 20e9 }), async () => {
    for (const id of ["100", "101", "102"]) await sim.runJob(`${id}-thin0`);
  });
  for (const id of ids) overwrite(sim, id, 0.7);
  const { mostOff, expectHome } = watch(sim, ids);
  await sim.run("pve2", failback());
  expectHome();
  expect([mostOff(), sim.output.join("\n").includes("at the same time")]).toEqual([1, false]);
});

it("after a failure, the guest that is off finishes its move, and a later one is not touched", async (sim) => {
  const ids = await failedOver(sim, ["order=1", "order=1", "order=2"].map(inOrder));
  const { events, expectHome } = watch(sim, ids);
  const repair = failing(sim, /lvcreate .*tmxnew_vm-100-/);
  expect(await errorOf(sim.run("pve2", failback()))).toMatchObject({
    message: "guest 100 was not migrated to pve1, and is running on pve2",
  });
  expect(ids.flatMap((id) => sim.runningOn(id))).toEqual(["pve2", "pve1", "pve2"]);
  expect(events.filter(({ what }) => what.endsWith("102"))).toEqual([]);
  repair();
  await sim.run("pve2", failback());
  expectHome();
});

test("a second run finishes all guests, wherever the first was killed", async () => {
  const kills = await killAtEachChange(
    THIN,
    async (sim, interrupted) => {
      const { expectHome } = watch(sim, await failedOver(sim, [{}, {}]));
      await interrupted("pve2", failback());
      await sim.wait(30_000);
      await sim.run("pve2", failback());
      expectHome();
    },
    process.env.TAILMOX_FAULTS ? 1 : 5,
  );
  expect(kills).toBeGreaterThan(5);
});

it("a restore point that only the old node has follows after the failback, and no disk is compared", async (sim) => {
  await failedOver(sim, [{ bytes: 1e9 }], async () => {
    await takePoint(sim, "0100");
    await sim.run("pve1", async (cluster) => {
      const { guest } = await readPair(cluster, { guest: "100", target: "pve2" });
      await saveConfig(cluster.here, { guest: "100", point: "auto-20260105-0100" }, guest.text);
    });
  });
  overwrite(sim, "100", 0.5);
  sim.log.length = 0;
  await sim.run("pve2", failback());
  expect([pointsOn(sim, "pve1"), pointsOn(sim, "pve2"), sim.logged(/volumes\.pl sums/)]).toEqual([
    ["0100"],
    [],
    [],
  ]);
  await sim.runJob("100-thin0");
  expect(pointsOn(sim, "pve2")).toEqual(["0100"]);
});

it("the progress line says what is being sent", async (sim) => {
  await failedOver(sim, [{ bytes: 1e9 }]);
  overwrite(sim, "100", 0.2);
  limitUplinks(sim, 40);
  const lines: string[] = [];
  await sim.run("pve2", (cluster, ui) => {
    const step: typeof ui.progress.step = (...args) => ({
      ...ui.progress.step(...args),
      update: (line) => void lines.push(line),
    });
    return failback()(cluster, { ...ui, progress: { ...ui.progress, step } });
  });
  expect(lines).toContainEqual(
    expect.stringMatching(/^sending its latest changes to pve1, up to \d+ MB left$/),
  );
});

it("a guest that writes faster than the link sends is synced only twice before its shutdown", async (sim) => {
  await failedOver(sim, [{ bytes: 1e9 }]);
  overwrite(sim, "100", 0.2);
  limitUplinks(sim, 20);
  let [syncs, isRunning] = [0, true];
  sim.onChange.push((line) => {
    isRunning &&= !line.includes("pct shutdown 100");
    if (!isRunning || !/^pve1: .*volumes\.pl receive/.test(line)) return;
    syncs += 1;
    overwrite(sim, "100", 0.3);
  });
  await sim.run("pve2", failback());
  expect([syncs, sim.runningOn("100")]).toEqual([2, ["pve1"]]);
});
