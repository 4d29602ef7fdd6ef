import { expect, test } from "bun:test";
import { testFailoverPart } from "../../../../src/failover/index.ts";
import { formatState, parseState } from "../../../../src/host/state-file.ts";
import { applySettings } from "../../../../src/settings/apply.ts";
import { TEST_UNIT, TESTS_STATE } from "../../../../src/state/records/scheduled-tests.ts";
import { TEST_FAILOVER } from "../../../../src/state/settings/keys.ts";
import { writeSettings } from "../../../../src/state/settings/settings.ts";
import { addThinGuest, backUp, RESTORE_MS } from "../../../sim/programs/backups.ts";
import { stopUnit } from "../../../sim/programs/systemd.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { thinPoolOn } from "../../../sim/thin-pools.ts";
import {
  cutPower,
  failOverAll,
  type Homes,
  lastWrites,
  setServer,
  TWO_SITES,
  twoHomes,
} from "../from-backup/two-homes.ts";
import { before, failing } from "../on-simulator.ts";

const CONTAINER: Homes = {
  home: ["local-lvm", "nas"],
  away: ["local-zfs"],
  guest: "rootfs: nas:100/vm-100-disk-0.raw,size=8G\n",
};
const VM: Homes = { ...CONTAINER, away: ["local-lvm"], guest: "scsi0: nas:100/vm-100-disk-0.raw,size=8G\n" };

async function timer(sim: Simulator, waitMs = 4 * RESTORE_MS): Promise<void> {
  for (const { name } of sim.nodes.filter(({ isOn }) => isOn)) {
    await sim.run(name, (cluster) => applySettings(cluster, {}, [testFailoverPart]), { isService: true });
    await sim.wait(20_000);
  }
  await sim.wait(waitMs);
}

const stateOf = (sim: Simulator) => parseState(TESTS_STATE, sim.node("pve2").read(TESTS_STATE.path));
const resultsOf = (sim: Simulator) => stateOf(sim)?.testResults;

async function makeDue(sim: Simulator, homes: Homes) {
  const prepared = await twoHomes(sim, homes);
  await sim.run("pve1", ({ here }) => writeSettings(here, [[TEST_FAILOVER, "3:00 UTC"]]));
  await timer(sim, 0);
  const tests = stateOf(sim);
  if (!tests) throw new Error("nothing is scheduled");
  tests.nextTests.afterMs -= 2 * 86_400_000;
  sim.node("pve2").write(TESTS_STATE.path, formatState(TESTS_STATE, tests));
  return prepared;
}

function tracesOf(sim: Simulator): string[] {
  const node = sim.node("pve2");
  const record = node.read("/etc/pve/tailmox-restores.json") ?? "";
  return [...node.db.guests.keys(), ...node.volumes.keys(), ...node.running.keys(), record].filter((name) =>
    name.includes("99999"),
  );
}

test("guests with only a backup are restored in turn, where there is room for one at a time", () =>
  simulate(TWO_SITES, async (sim) => {
    await makeDue(sim, CONTAINER);
    await addThinGuest(sim, "101");
    backUp(sim, "101");
    let most = 0;
    sim.interceptors.push(() => {
      most = Math.max(most, sim.node("pve2").volumes.size);
      return undefined;
    });
    await timer(sim);
    expect(resultsOf(sim)).toMatchObject(["100", "101"].map((guest) => ({ guest, outcome: "passed" })));
    expect([most, tracesOf(sim), sim.runningOn("100")]).toEqual([1, [], ["pve1"]]);
  }));

test("a damaged backup fails the test", () =>
  simulate(TWO_SITES, async (sim) => {
    (await makeDue(sim, VM)).vault.isCorrupt = true;
    await timer(sim);
    expect([resultsOf(sim), tracesOf(sim)]).toMatchObject([[{ outcome: "failed" }], []]);
  }));

test.each([
  ["the restore would leave less than a tenth free", "lacks", { "local-lvm": [100, 85] }, () => undefined],
  ["its backup is at a third site", "test by hand", {}, (sim: Simulator) => setServer(sim, "vault", "cloud")],
  [
    "Proxmox refuses the VMIDs of tests",
    "next-id",
    {},
    (sim: Simulator) => sim.node("pve1").write("/etc/pve/datacenter.cfg", "next-id: upper=2000,enforce=1\n"),
  ],
] as const)("a guest is skipped if %s", (_, words, sizes, prepare) =>
  simulate(TWO_SITES, async (sim) => {
    await makeDue(sim, { ...VM, sizes });
    await prepare(sim);
    await timer(sim);
    expect(resultsOf(sim)).toMatchObject([{ outcome: "skipped", message: expect.stringContaining(words) }]);
    expect(sim.logged(/qm create/)).toEqual([]);
  }),
);

test("the restore is cancelled if something else fills its pool", () =>
  simulate(TWO_SITES, async (sim) => {
    await makeDue(sim, VM);
    const pool = thinPoolOn(sim.node("pve2"), "pve/data");
    before(sim, /qm create/, () =>
      sim.clock.after(20_000, () => Object.assign(pool, { otherData: 0.92 * pool.dataBytes })),
    );
    await timer(sim);
    expect([resultsOf(sim), tracesOf(sim)]).toMatchObject([[{ outcome: "skipped" }], []]);
    expect(sim.logged(/qm start 9999/)).toEqual([]);
  }));

const MOMENTS = [
  ["a container is restored", CONTAINER, false],
  ["a VM is restored", VM, false],
  ["the container boots", CONTAINER, true],
] as const;

async function untilMoment(sim: Simulator, homes: Homes, isBooting: boolean) {
  const { saved } = await makeDue(sim, homes);
  const answer = failing(sim, /pct exec/);
  await timer(sim, isBooting ? RESTORE_MS + 20_000 : 20_000);
  expect([tracesOf(sim).length > 0, sim.node("pve2").running.size]).toEqual([true, Number(isBooting)]);
  return { saved, answer };
}

test.each(MOMENTS)(
  "a kill or a power cut while %s leaves nothing, and the test is repeated",
  async (_, homes, isBooting) => {
    for (const isPowerCut of [false, true])
      await simulate(TWO_SITES, async (sim) => {
        const { answer } = await untilMoment(sim, homes, isBooting);
        if (isPowerCut) {
          await sim.crash("pve2");
          await sim.boot("pve2");
          await sim.wait(60_000);
        } else await stopUnit(sim.node("pve2"), TEST_UNIT);
        answer();
        await timer(sim);
        expect([resultsOf(sim), tracesOf(sim)]).toMatchObject([[{ outcome: "passed" }], []]);
      });
  },
);

test.each(MOMENTS)(
  "without quorum while %s, the test gives its memory and its space to the failover",
  (_, homes, isBooting) =>
    simulate({ ...TWO_SITES, qdevice: false }, async (sim) => {
      const { saved } = await untilMoment(sim, homes, isBooting);
      await cutPower(sim);
      await sim.wait(60_000);
      expect([...sim.node("pve2").running.keys(), ...sim.node("pve2").volumes.keys()]).toEqual([]);
      await sim.run("pve2", failOverAll);
      await timer(sim);
      expect([lastWrites(sim, "pve2"), tracesOf(sim)]).toEqual([saved, []]);
    }),
);
