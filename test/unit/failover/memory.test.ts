import { expect, test } from "bun:test";
import { runTest } from "../../../src/commands/failover.ts";
import { lackOfRoom } from "../../../src/failover/scheduled-tests/obstacles.ts";
import { readSetup } from "../../../src/pve/guests/guest.ts";
import { listReplicas } from "../../../src/replication/list.ts";
import { MEMORY_USE } from "../../sim/programs/node-facts.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { auto, settle } from "../replication/auto/simulated.ts";
import { failover, OPTIONS } from "./on-simulator.ts";

const GIB = 2 ** 30;
const LIMITS = { 100: 32096, 101: 6144, 102: 6144, 103: 512 };
const IDS = Object.keys(LIMITS);

/** pve2 has 4 GiB free, and has recorded that the containers use `gib`. */
async function addContainers(sim: Simulator, gib: Readonly<Record<string, number>>): Promise<void> {
  for (const [id, limit] of Object.entries(LIMITS))
    await sim.addGuest(id, { kind: "ct", replicas: ["pve2"], config: `memory: ${limit}\n` });
  const lines = Object.entries(gib).map(([id, used]) => `${id} ${used * GIB}\n`);
  sim.node("pve2").write(MEMORY_USE, lines.join(""));
  sim.node("pve2").write("/proc/meminfo", "MemTotal: 8388608 kB\nMemAvailable: 4194304 kB\n");
}

test.each<[string, Record<string, number>, string[]]>([
  ["whose use is unknown", {}, []],
  ["that use little", { 100: 2, 101: 1, 102: 0.5, 103: 0.25 }, []],
  ["that have used more than their present limit", { 103: 9 }, []],
  ["that use too much together", { 100: 3, 101: 2 }, ["101"]],
])("the prediction, the test and the failover agree about containers %s", (_, gib, tooLarge) =>
  simulate({ nodes: 3 }, async (sim) => {
    await addContainers(sim, gib);
    const rows = await sim.run("pve1", (cluster) => listReplicas(cluster));
    const lacking = rows.filter((row) => JSON.stringify(row).includes("of memory"));
    expect(lacking.map(({ guest }) => guest)).toEqual(tooLarge);
    const options = { ...OPTIONS, node: "pve1", waitMs: 1_000 };
    const { result } = await sim.run("pve1", (cluster, ui) => runTest(cluster, options, ui));
    const fitting = IDS.filter((id) => !tooLarge.includes(id));
    expect(result).toMatchObject({
      guests: [
        ...tooLarge.map((guest) => ({ guest, on: null })),
        ...fitting.map((guest) => ({ guest, on: "pve2" })),
      ],
    });
    await sim.crash("pve1");
    const { left } = await sim.run("pve2", failover());
    expect(left).toMatchObject(
      tooLarge.map((guest) => ({ guest, why: expect.stringContaining("it has used") })),
    );
    expect(IDS.filter((id) => sim.runningOn(id).includes("pve2"))).toEqual(fitting);
  }),
);

test("a VM needs all of its memory, whatever it has used", () =>
  simulate({ nodes: 3 }, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"], config: "memory: 64000\n" });
    sim.node("pve2").write(MEMORY_USE, `100 ${GIB}\n`);
    await sim.crash("pve1");
    expect((await sim.run("pve2", failover())).left[0]?.why).toContain("--accept-risk memory");
    expect(sim.runningOn("100")).toEqual([]);
  }));

test("the scheduled test has room for a container that uses little of its limit", () =>
  simulate({ nodes: 3 }, async (sim) => {
    await addContainers(sim, { 100: 1, 101: 5 });
    const lack = (id: string) =>
      sim.run("pve2", async (cluster) => lackOfRoom(cluster, await readSetup(await cluster.config(), id)));
    expect([await lack("100"), await lack("101")]).toEqual([
      undefined,
      expect.stringContaining("can spare only"),
    ]);
  }));

test("on LVM-thin, containers with generous limits are replicated automatically, and all start", () =>
  simulate(
    { nodes: 3, storage: "thin", namedSites: { home: ["pve1", "pve3"], other: ["pve2"] } },
    async (sim) => {
      for (const [id, limit] of Object.entries(LIMITS))
        await sim.addGuest(id, { kind: "ct", config: `memory: ${limit}\n` });
      await sim.run("pve1", auto());
      expect(await settle(sim)).toEqual([]);
      await sim.crash("pve1");
      await sim.run("pve2", failover());
      expect(IDS.map((id) => sim.runningOn(id))).toEqual(IDS.map(() => ["pve2"]));
    },
  ));
