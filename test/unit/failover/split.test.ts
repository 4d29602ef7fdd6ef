import { describe, expect, test } from "bun:test";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import { PERIODS } from "../../../src/quorum/splits/periods.ts";
import { COMPARE_UNIT } from "../../../src/state/records/hold-units.ts";
import { addBackupStorage, addThinGuest, backUp } from "../../sim/programs/backups.ts";
import { migrateGuest } from "../../sim/programs/guests.ts";
import { stopUnit } from "../../sim/programs/systemd.ts";
import { type GuestSpec, type Simulator, simulate } from "../../sim/simulator.ts";
import { failback } from "./failback/simulated.ts";
import { before, disabledJobs, expectOrder, failing, failover, records } from "./on-simulator.ts";

/* Both sides of a split have quorum, and then meet. */

const HOME = ["pve1", "pve2"];
const USERS = "/etc/pve/user.cfg";
const user = (name: string) => `user:${name}@pve:1:0::::::\n`;
const configOn = (node: string, id = "100") => `/etc/pve/nodes/${node}/qemu-server/${id}.conf`;
const forced = (node = "pve1") => failover({ node, acceptRisks: ["alone", "alive"] });

function edit(sim: Simulator, node: string, path: string, change: (text: string) => string): void {
  sim.node(node).write(path, change(sim.node(node).read(path) ?? ""));
}

/** The home site loses power, the owner fails over to pve3, and the power returns before the internet does. */
async function splitHome(sim: Simulator, spec?: GuestSpec) {
  if (!sim.node("pve1").db.guests.has("100"))
    await sim.addGuest("100", { replicas: ["pve2", "pve3"], ...spec });
  edit(sim, "pve1", USERS, () => user("old") + user("former"));
  await sim.wait(32_000);
  for (const name of HOME) sim.node(name).crash();
  await sim.partition(...HOME);
  await sim.run("pve3", forced());
  if (spec?.ha) await sim.wait(240_000);
  for (const name of HOME) await sim.boot(name);
  await sim.wait(spec?.ha ? 180_000 : 10_000);
  expect(sim.runningOn("100")).toEqual(["pve1", "pve3"]);
  const [stale, chosen] = sim.write("100");
  return { stale, chosen };
}

async function meet(sim: Simulator, winner: string, ms = 150_000): Promise<void> {
  sim.node(winner).db.version += 100_000;
  await sim.partition();
  await sim.wait(ms);
}

type Writes = Awaited<ReturnType<typeof splitHome>>;

function expectDecided(sim: Simulator, node: string, { stale, chosen }: Writes): void {
  expect([sim.runningOn("100"), sim.node(node).db.guests.get("100")?.node]).toEqual([[node], node]);
  expect(sim.whereIs(chosen)).toContain(`${node}:vm-100-disk-0`);
  expect(sim.whereIs(stale).join()).toContain(":kept-100-");
  expect(disabledJobs(sim, node)).toEqual([]);
}

const findings = async (sim: Simulator) =>
  (await sim.run("pve1", (cluster) => diagnoseCluster(cluster, 8_000))).findings.map(({ id }) => id);

describe.each(["pve1", "pve3"])("when the database of %s wins", (winner) => {
  test("the failed-over instance never stops, the other one is saved, and both sides' changes are kept", () =>
    simulate({}, async (sim) => {
      const writes = await splitHome(sim);
      const instance = sim.node("pve3").running.get("100");
      await sim.addGuest("200", { on: "pve3" });
      await sim.addGuest("201", { on: "pve2" });
      edit(sim, "pve3", USERS, (text) => text.replace(user("old"), user("far")));
      edit(sim, "pve1", USERS, (text) => text.replace(user("former"), user("home")));
      edit(sim, "pve3", configOn("pve3"), (text) => text.replace("512", "1024"));
      edit(sim, "pve1", configOn("pve1"), (text) => `${text}tags: home\n`);
      await meet(sim, winner);

      expectDecided(sim, "pve3", writes);
      expect(sim.node("pve3").running.get("100")).toBe(instance);
      expect(
        sim
          .node("pve2")
          .read(USERS)
          ?.match(/\w+(?=@)/g)
          ?.sort(),
      ).toEqual(["far", "home"]);
      expect([...sim.node("pve2").db.guests.keys()].sort()).toEqual(["100", "200", "201"]);
      expect(sim.node("pve2").read(configOn("pve3"))).toMatch(/memory: 1024.*tags: home/s);
      expect(await findings(sim)).toContain("ran-twice");
      expect(sim.nodes.flatMap((node) => node.find(PERIODS))).toEqual([]);
      for (const job of ["100-0", "100-1"]) await sim.runJob(job);
      expect(sim.whereIs(writes.chosen)).toHaveLength(3);
    }));

  test("a migration of the stale instance is no decision", () =>
    simulate({}, async (sim) => {
      const writes = await splitHome(sim);
      await migrateGuest(sim.node("pve1"), "100", sim.node("pve2"), true);
      await meet(sim, winner);
      expectDecided(sim, "pve3", writes);
    }));

  test("nor is its deletion", () =>
    simulate({}, async (sim) => {
      const { chosen } = await splitHome(sim);
      sim.node("pve1").running.delete("100");
      sim.node("pve1").write(configOn("pve1"), undefined);
      await meet(sim, winner);
      expect([sim.runningOn("100"), sim.node("pve1").db.guests.get("100")?.node]).toEqual([["pve3"], "pve3"]);
      expect(sim.whereIs(chosen)).toContain("pve3:vm-100-disk-0");
    }));

  test("failback --undo continues from the stopped instance instead", () =>
    simulate({}, async (sim) => {
      const { stale, chosen } = await splitHome(sim);
      await meet(sim, winner);
      await sim.run("pve1", failback({ guests: ["100"], undo: true }));
      expectDecided(sim, "pve1", { stale: chosen, chosen: stale });
    }));

  test("hardware that the stale instance got is saved, and not given to the other node", () =>
    simulate({}, async (sim) => {
      await splitHome(sim);
      edit(sim, "pve1", configOn("pve1"), (text) => `${text}hostpci0: 01:00\n`);
      await meet(sim, winner);
      const paths = [...sim.node("pve3").db.files].flatMap(([path, text]) =>
        text.includes("hostpci0") ? path : [],
      );
      expect(paths).toContainEqual(expect.stringContaining(".discarded"));
      expect(paths).not.toContain(configOn("pve3"));
    }));

  test("a node that was off when the sides met gets its guest back, and starts it", () =>
    simulate({}, async (sim) => {
      const writes = await splitHome(sim);
      if (winner === "pve3") sim.node("pve3").db.version += 200_000;
      sim.node("pve3").sync();
      await sim.crash("pve3");
      await meet(sim, "pve1", 10_000);
      await sim.boot("pve3");
      await sim.wait(150_000);
      expectDecided(sim, "pve3", writes);
    }));

  test("a guest of HA continues, and is HA's again", () =>
    simulate({}, async (sim) => {
      const writes = await splitHome(sim, { ha: true });
      await meet(sim, winner, 240_000);
      expectDecided(sim, "pve3", writes);
      expect(sim.node("pve3").read("/etc/pve/ha/resources.cfg")).toContain("state started");
    }));

  test("a guest that was restored from its backup continues, and the one on LVM is stopped", () =>
    simulate({}, async (sim) => {
      addBackupStorage(sim);
      await addThinGuest(sim, "100");
      await backUp(sim, "100");
      await splitHome(sim);
      await meet(sim, winner);
      expect(sim.runningOn("100")).toEqual(["pve3"]);
      expect(records(sim)).toMatchObject([
        { stage: "kept", ranTwice: true, disks: ["local-lvm:vm-100-disk-0"] },
      ]);
    }));

  test("both guests with one VMID keep running on their own disks", () =>
    simulate({}, async (sim) => {
      await splitHome(sim);
      await sim.addGuest("200", { on: "pve3" });
      await sim.addGuest("200", { on: "pve1", replicas: ["pve2"] });
      await meet(sim, winner);
      expect(sim.write("200").map((write) => sim.whereIs(write))).toEqual([
        ["pve1:vm-200-disk-0"],
        ["pve3:vm-200-disk-0"],
      ]);
      expect((await findings(sim)).filter((id) => /vmid|stray/.test(id))).toEqual(["vmid-twice"]);
    }));
});

describe.each(["pve2", "pve3"])(
  "of two failovers that knew nothing of each other, with the database of %s",
  (winner) => {
    test.each([-86_400_000, 86_400_000])(
      "the later one stands, although a clock is wrong by %d ms",
      (errorMs) =>
        simulate({}, async (sim) => {
          await sim.addGuest("100", { replicas: ["pve2", "pve3"] });
          await sim.crash("pve1");
          await sim.partition("pve2");
          sim.node("pve2").clockErrorMs = errorMs;
          await sim.run("pve2", forced());
          await sim.run("pve3", forced());
          const [stale, chosen] = sim.write("100");
          await meet(sim, winner, 60_000);
          await sim.boot("pve1");
          await sim.wait(150_000);
          expectDecided(sim, "pve3", { stale, chosen });
        }),
    );
  },
);

test("a node that shares its site with the QDevice does not undo the failover", () =>
  simulate({ nodes: 2, qdevice: true }, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    await sim.partition("pve2");
    await sim.wait(600_000);
    await sim.run("pve2", forced());
    const [stale, chosen] = sim.write("100");
    expect(sim.node("pve1").db.version).toBeGreaterThan(sim.node("pve2").db.version);
    await sim.partition();
    await sim.wait(150_000);
    expectDecided(sim, "pve2", { stale, chosen });
  }));

describe("a node of the losing side that returns late does not bring back a user", () => {
  test.each(["before", "after"])("that was deleted %s the sides met", (when) =>
    simulate({}, async (sim) => {
      await splitHome(sim);
      const revoke = () => edit(sim, "pve1", USERS, (text) => text.replace(user("guest"), ""));
      edit(sim, "pve1", USERS, (text) => text + user("guest"));
      await sim.wait(4_000);
      await sim.crash("pve2");
      sim.node("pve1").expectedVotes = 1;
      await sim.wait(4_000);
      if (when === "before") revoke();
      await meet(sim, "pve3", 60_000);
      expect(sim.node("pve3").read(USERS)?.includes("guest")).toBe(when === "after");
      revoke();
      await sim.boot("pve2");
      await sim.wait(60_000);
      expect([sim.node("pve3").read(USERS), sim.node("pve2").find(PERIODS)]).toEqual([
        user("old") + user("former"),
        [],
      ]);
    }),
  );
});

test("nothing is stopped for as long as the changes cannot be put back, and doctor says so", () =>
  simulate({}, async (sim) => {
    const writes = await splitHome(sim);
    const repair = failing(sim, /^pve3: change-pve/);
    await meet(sim, "pve1");
    expect(sim.runningOn("100")).toEqual(["pve1", "pve3"]);
    expect(await findings(sim)).toContain("changes-discarded");
    repair();
    await sim.wait(200_000);
    expectDecided(sim, "pve3", writes);
  }));

test("a round of the failover service that began before the sides met changes nothing afterwards", () =>
  simulate({}, async (sim) => {
    const writes = await splitHome(sim);
    const [{ takenMs } = { takenMs: 0 }] = records(sim, "pve3");
    sim.node("pve1").db.version += 100_000;
    sim.log.length = 0;
    // SSH works first, and the database is replaced while the service is logging in.
    before(sim, /^pve1: true/, () => sim.formRings());
    for (const node of sim.nodes) node.island = 0;
    await sim.wait(150_000);
    expectDecided(sim, "pve3", writes);
    expect(records(sim)).toMatchObject([{ takenMs, ranTwice: true }]);
    expectOrder(sim, /pve3: write .*tailmox-period/, /pve1: zfs (?:snapshot|destroy)/);
  }));

test("the failover stands wherever putting it back is killed", async () => {
  for (let changes = 1, wasKilled = true; wasKilled; changes++) {
    await simulate({}, async (sim) => {
      const writes = await splitHome(sim);
      let left = changes;
      sim.interceptors.push((line) => {
        const isLost = sim.node("pve3").find(PERIODS).length > 0;
        if (isLost && /^pve3: (?:change-pve|mv |sync)/.test(line) && --left === 0)
          stopUnit(sim.node("pve3"), COMPARE_UNIT);
        return undefined;
      });
      await meet(sim, "pve1", 90_000);
      expectDecided(sim, "pve3", writes);
      wasKilled = left <= 0;
    });
  }
});
