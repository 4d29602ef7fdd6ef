import { expect, test } from "bun:test";
import { testFailoverPart } from "../../../../src/failover/index.ts";
import { parseState } from "../../../../src/host/state-file.ts";
import { applySettings } from "../../../../src/settings/apply.ts";
import { TEST_UNIT, TESTS_STATE } from "../../../../src/state/records/scheduled-tests.ts";
import { UPGRADE_RECORD } from "../../../../src/state/records/upgrade.ts";
import { TEST_FAILOVER } from "../../../../src/state/settings/keys.ts";
import { readStatus } from "../../../../src/status/overview.ts";
import { stopUnit } from "../../../sim/programs/systemd.ts";
import { readTimes } from "../../../sim/programs/thin-streams.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { lvOn, lvsOn } from "../../../sim/thin-pools.ts";
import { DAY_MS, set, skip } from "../../restore/scheduled/on-simulator.ts";
import { failing } from "../on-simulator.ts";

const GIB = 2 ** 30;
const STEP_MS = 6 * 60_000;

const stateOf = (sim: Simulator) => parseState(TESTS_STATE, sim.node("pve3").read(TESTS_STATE.path));
const apply = (sim: Simulator, node: string) =>
  sim.run(node, (cluster) => applySettings(cluster, {}, [testFailoverPart]), { isService: true });
/** Where each reading of the source has begun, in GiB. */
const reads = (sim: Simulator) =>
  sim.logged(/pve1: volumes.pl digest \S+-100-/).map((line) => Number(line.split(" ").at(-2)) / GIB);

/** Guest 100 has a disk of three steps, and its test is queued before that of guest 101. */
async function queue(sim: Simulator, replicas: readonly string[]): Promise<void> {
  await sim.addGuest("100", { replicas, config: "agent: 1\n" });
  await sim.addGuest("101", { replicas: ["pve2"], config: "agent: 1\n" });
  lvOn(sim.node("pve1"), "pve/vm-100-disk-0").size = 40 * GIB;
  for (const index of replicas.keys()) await sim.runJob(`100-thin${index}`);
  await set(sim, TEST_FAILOVER, "sun 3:00 UTC");
  await apply(sim, "pve1");
  skip(sim, 7 * DAY_MS);
  await apply(sim, "pve1");
  await sim.wait(20_000);
  readTimes.set(sim, STEP_MS);
}

function it(title: string, body: (sim: Simulator) => Promise<void>): void {
  test(title, () => simulate({ storage: "thin" }, (sim) => queue(sim, ["pve2"]).then(() => body(sim))));
}

/** The unit ends as it does at its time limit. */
async function runFor(sim: Simulator, steps: number, node = "pve2"): Promise<void> {
  await apply(sim, node);
  await sim.wait(steps * STEP_MS);
  stopUnit(sim.node(node), TEST_UNIT);
}

it("a comparison outlasts any number of runs and syncs, and lets the other guests go first", async (sim) => {
  for (let run = 0; run < 4; run++) {
    await runFor(sim, 1.5);
    sim.write("100");
    await sim.runJob("100-thin0");
  }
  expect(stateOf(sim)?.testResults).toMatchObject(
    ["101", "100"].map((guest) => ({ guest, outcome: "passed", message: expect.stringContaining("equals") })),
  );
  expect(reads(sim)).toEqual([0, 16, 16, 16, 32, 32]);
  expect(sim.logged(/qm start 9999/)).toHaveLength(2);
});

it("a difference in the last step is found after an interruption", async (sim) => {
  await runFor(sim, 2.5);
  for (const path of lvsOn(sim.node("pve2")).filter((one) => one.includes("-100-"))) {
    const volume = lvOn(sim.node("pve2"), path);
    volume.data = Object.assign([...volume.data], { [(39 * GIB) / 65_536]: "rot" });
  }
  await runFor(sim, 3);
  expect(stateOf(sim)?.testResults.at(-1)).toMatchObject({ guest: "100", isDamaged: true });
  expect(reads(sim)).toEqual([0, 16, 32, 32]);
});

it("without room for a clone, a comparison that gets nowhere ends after three runs", async (sim) => {
  sim.node("pve2").write("/proc/meminfo", "MemAvailable: 400000 kB\n");
  for (let run = 0; run < 5; run++) await runFor(sim, 0.5);
  expect(reads(sim)).toEqual([0, 0, 0]);
  expect(stateOf(sim)?.testResults[0]?.message).toContain("interrupted 3 times");
});

it("a test is overdue only once its comparison has stood still for a day", async (sim) => {
  const isOverdue = async () => {
    const { cluster } = await sim.run("pve3", (one) => readStatus(one, 2_000), { isService: true });
    return cluster?.findings.some(({ id }) => id === "test-failover-overdue");
  };
  skip(sim, 1.1 * DAY_MS);
  await runFor(sim, 1.5);
  expect(await isOverdue()).toBe(false);
  skip(sim, 1.1 * DAY_MS);
  expect(await isOverdue()).toBe(true);
});

it("a comparison gives way to an upgrade, and keeps what it has read since its last record", async (sim) => {
  readTimes.set(sim, 60_000);
  await apply(sim, "pve2");
  for (let second = 0; second < 600 && reads(sim).length < 2; second++) await sim.wait(1_000);
  sim.node("pve2").write(UPGRADE_RECORD, "{}");
  await sim.wait(STEP_MS);
  expect(reads(sim)).toEqual([0, 16]);
  sim.node("pve2").write(UPGRADE_RECORD, undefined);
  await runFor(sim, 2);
  expect(reads(sim)).toEqual([0, 16, 16, 32]);
});

test("a replica that could not be read is not read again while another one is compared", () =>
  simulate({ storage: "thin" }, async (sim) => {
    await queue(sim, ["pve2", "pve3"]);
    const repair = failing(sim, /pve2: volumes.pl digest \S+-100-/);
    const [{ on = "" } = {}] = stateOf(sim)?.testQueue ?? [];
    await runFor(sim, 4.5, on);
    repair();
    await runFor(sim, 9, on);
    expect(stateOf(sim)?.testResults.find(({ guest }) => guest === "100")?.message).toMatch(
      /^its replica on pve2 could not be compared[^;]*$/,
    );
  }));
