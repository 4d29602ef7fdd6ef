import { describe, expect, test } from "bun:test";
import { comparePass } from "../../../src/failover/unreplicated/holds.ts";
import { serveFailovers } from "../../../src/services/takeover.ts";
import { FAILOVERS_FILE, type StoredFailover } from "../../../src/state/records/failover-format.ts";
import { freeVolume } from "../../../src/versions/old-disks.ts";
import { faults } from "../../sim/faults.ts";
import { JOBS } from "../../sim/programs/replication.ts";
import { POOL } from "../../sim/programs/zfs.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { GROUP } from "../../sim/thin-pools.ts";
import { backedUp, configOf, LAYOUT } from "../failover/backed-up.ts";
import {
  addVolume,
  answer,
  booted,
  CHANGED,
  hasHold,
  outcome,
  PIN,
  synced,
  UNCHANGED,
} from "../failover/held-volumes.ts";
import { before, disabledJobs, errorOf, failing, failover, records } from "../failover/on-simulator.ts";
import { migrate, RECORD, scenario, stateOf } from "../migrate/simulated.ts";
import { diskOn } from "../replication/simulated.ts";

/*
 * These checks matter only after a second fault, so the tests of whole stories pass without them. Each test here fails if
 * its check is removed, or if the check's error is swallowed.
 */

const OPEN: StoredFailover = {
  ...{ guest: "100", lost: "pve1", keeper: "pve2", takenMs: 2e6, copiedMs: 1e6, endedMs: 1.6e6 },
  ...{ pools: [POOL], jobs: ["100-0"], mustStart: false, stage: "away", kept: [] },
};

/** An earlier failover, whose saved data is a clone of the snapshot with this guid. */
function savedFrom(origin: string | undefined): StoredFailover {
  const kept = [{ node: "pve1", dataset: `${POOL}/kept-100-old`, bytes: 1, origin }];
  return { ...OPEN, takenMs: 1.8e6, stage: "kept", kept };
}

function setRecords(sim: Simulator, ...takeovers: readonly StoredFailover[]): void {
  sim.node("pve2").write(FAILOVERS_FILE, JSON.stringify({ schemaVersion: 1, takeovers, rehearsals: [] }));
}

/** Expects that the failover service does not get something done while a command fails, and does afterwards. */
async function expectToWaitFor(sim: Simulator, command: RegExp, isDone: () => boolean): Promise<void> {
  const repair = failing(sim, command);
  await Promise.race([sim.run("pve2", serveFailovers), sim.wait(20_000)]);
  expect(isDone()).toBe(false);
  repair();
  await sim.wait(150_000);
  expect(isDone()).toBe(true);
}

describe("until the origin of saved data has its hold,", () => {
  test.each([
    ["is away", "pve1"],
    ["has been removed", "removed"],
  ])("no job resumes when the failed node %s", (_, lost) =>
    booted({}, {}, async (sim) => {
      await sim.crash("pve1");
      sim.node("pve2").write(JOBS, "local: 100-0\n\ttarget pve3\n\tsource pve2\n\tdisable\n");
      addVolume(sim, "pve3", { [synced(1000)]: 9 });
      setRecords(sim, savedFrom(synced(1000)), { ...OPEN, lost });
      const serve = () => Promise.race([errorOf(sim.run("pve2", serveFailovers)), sim.wait(20_000)]);
      const repair = failing(sim, /^pve2: zfs hold/);
      await serve();
      expect(disabledJobs(sim)).toEqual(["100-0"]);
      repair();
      await serve();
      expect([disabledJobs(sim), hasHold(sim, "pve2")]).toEqual([[], true]);
    }),
  );

  scenario("the guest is not migrated", {}, async (sim) => {
    setRecords(sim, savedFrom(diskOn(sim, "pve2").snapshots[0]?.guid));
    failing(sim, /^pve2: zfs hold/);
    expect(String(await errorOf(migrate(sim)))).toContain("zfs hold");
    expect(stateOf(sim)).toBe("running on pve1");
  });
});

test.each([
  ["the old instance has stopped", /stop-instance/],
  ["the record is on the disk", /^pve2: sync --file-system/],
  ["the origin of the saved data has its hold", /^pve2: zfs hold .*__replicate/],
])("the failed node's disk is not rolled back before %s", (_, command) =>
  booted(CHANGED, {}, async (sim, volume) => {
    setRecords(sim, OPEN);
    for (const name of ["pve1", "pve2"]) sim.node(name).running.set("100", []);
    await expectToWaitFor(sim, command, () => !volume.data.includes(PIN));
  }),
);

describe("a hold stays", () => {
  test("on the guest's own node while a replication run may still arrive", () =>
    booted(UNCHANGED, { home: "pve1", targets: ["pve2"] }, async (sim) => {
      const repair = failing(sim, /^pve1: .*pkill/, 2);
      expect(await outcome(sim)).toStartWith("failed");
      repair();
      expect(await outcome(sim)).toBe("released");
    }));

  test("on a container whose only new files are in one of its snapshots", () =>
    booted({ [synced(1000)]: 9, mine: 4, [PIN]: 1 }, { disk: "subvol-100-disk-0" }, async (sim) => {
      answer(sim, /zfs diff/, { stdout: "" });
      await sim.run("pve1", comparePass);
      expect([hasHold(sim, "pve1"), records(sim).length]).toEqual([true, 1]);
    }));
});

describe("a failover", () => {
  scenario("does not start a guest whose replica it cannot protect with a hold", {}, async (sim) => {
    await sim.crash("pve1");
    // Otherwise the protection would place a hold of its own.
    await sim.exec(sim.node("pve2"), sim.node("pve2").system, ["systemctl", "stop", "tailmox-protect"]);
    failing(sim, /^pve2: zfs snapshot/);
    expect(await errorOf(sim.run("pve2", failover()))).toMatchObject({ code: "E_GUEST_FAILED" });
    expect(sim.runningOn("100")).toEqual([]);
  });

  scenario("has the new owner on every node's disk before the guest starts", {}, async (sim) => {
    await sim.crash("pve1");
    let owners: unknown[] = [];
    before(sim, /qm start/, () => {
      owners = sim.nodes.map(({ durable }) => durable.guests.get("100")?.node);
    });
    await sim.run("pve2", failover());
    expect(owners).toEqual(["pve1", "pve2", "pve2"]);
  });
});

describe("a restore", () => {
  test.each<[string, (sim: Simulator) => unknown, string[]]>([
    [
      "another volume has taken its name",
      (sim) => sim.node("pve2").volumes.set(`${GROUP}/vm-100-disk-1`, { data: ["foreign"], snapshots: [] }),
      ["foreign"],
    ],
    ["it has been deleted", (sim) => sim.node("pve2").volumes.clear(), []],
  ])("does not attach a disk if %s", (_, spoil, remaining) =>
    simulate(LAYOUT, async (sim) => {
      await backedUp(sim);
      await sim.crash("pve1");
      before(sim, /mv -T/, () => spoil(sim));
      expect(JSON.stringify(await errorOf(sim.run("pve2", failover())))).toContain("were changed on pve2");
      expect(configOf(sim).text).not.toContain("vm-100-disk-1");
      expect([...sim.node("pve2").volumes.values()].flatMap(({ data }) => data)).toEqual(remaining);
    }),
  );

  test("does not use a VMID that a guest has", () =>
    simulate(LAYOUT, async (sim) => {
      await backedUp(sim);
      await sim.addGuest("999998000", { on: "pve2" });
      await sim.crash("pve1");
      await sim.run("pve2", failover());
      expect([...sim.node("pve2").running.keys()].sort()).toEqual(["100", "999998000"]);
    }));

  test("does not count a volume as deleted while its storage cannot be listed", () =>
    simulate(LAYOUT, async (sim) => {
      await backedUp(sim);
      answer(sim, /pvesm free/, {});
      failing(sim, /local-lvm\/content/);
      const freeing = sim.run("pve1", ({ here }) => freeVolume(here, "local-lvm:vm-100-disk-0"));
      expect(await errorOf(freeing)).toMatchObject({ code: "E_COPY_FAILED" });
    }));
});

describe("a migration", () => {
  scenario("does not shut a guest down without a record that it was running", { kind: "ct" }, async (sim) => {
    before(sim, /pvesr/, () => faults.set(sim, (line) => (line.includes(RECORD) ? "fails" : undefined)));
    expect(String(await errorOf(migrate(sim)))).toContain(RECORD);
    expect([stateOf(sim), sim.logged(/shutdown/)]).toEqual(["running on pve1", []]);
  });

  test("does not delete a cloud-init drive on shared storage", () =>
    simulate({}, async (sim) => {
      sim.shared.set("shared:vm-100-cloudinit", { data: [], snapshots: [] });
      await sim.addGuest("100", {
        replicas: ["pve2"],
        config: "ide2: shared:vm-100-cloudinit,media=cdrom\n",
      });
      await migrate(sim);
      expect([stateOf(sim), sim.logged(/pvesm free/)]).toEqual(["running on pve2", []]);
    }));
});
