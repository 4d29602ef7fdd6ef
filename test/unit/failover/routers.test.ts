import { expect, test } from "bun:test";
import { OWNED } from "../../../src/failover/instances.ts";
import { comparePass } from "../../../src/failover/unreplicated/holds.ts";
import { MODULE_DIR } from "../../../src/quorum/no-quorum/module.ts";
import { ADJUSTMENTS_FILE } from "../../../src/state/records/adjustments.ts";
import { COMPARE_UNIT } from "../../../src/state/records/hold-units.ts";
import { NEEDED_STATE } from "../../../src/state/records/no-quorum.ts";
import { ROUTERS_STATE } from "../../../src/state/records/routers.ts";
import { bootIsolated, setStartMode } from "../../sim/isolated-boot.ts";
import { moveConfig, startGuest } from "../../sim/programs/guests.ts";
import { withGuestLock } from "../../sim/programs/replication.ts";
import { startUnit, stopUnit } from "../../sim/programs/systemd.ts";
import { killAtSomeChanges, type Simulator, simulate } from "../../sim/simulator.ts";
import { backedUp, rehearse, said, whenLiveVmRuns } from "./backed-up.ts";
import { failback } from "./failback/simulated.ts";
import { disabledJobs, failing, failover, records } from "./on-simulator.ts";
import { failHome, SITES } from "./two-sites.ts";
import { CONFIG, expectReturned, LAYOUT, meet, recordNeed, runTwice, withRouter } from "./with-router.ts";

function it(title: string, body: (sim: Simulator) => Promise<void>, layout = LAYOUT): void {
  test(title, () => simulate(layout, body));
}

const AWAY = CONFIG.replace("pve1", "pve2");
const FAIL_BACK = failback({ node: "pve1", guests: ["100"] });
const PASSED_THROUGH = { replicas: ["pve2"], config: "name: opnsense\nhostpci0: 0000:03:00.0\n" };

it("a covered router fails over only by name, also with --all, for a site and in a test", async (sim) => {
  await withRouter(sim);
  await sim.addGuest("101", PASSED_THROUGH);
  await sim.addGuest("102", { replicas: ["pve2"] });
  await sim.run("pve2", rehearse({ dryRun: true }));
  expect(said(sim)).toContain("1 to test");
  await sim.crash("pve1");
  for (const options of [{}, { all: true }, { node: "home" }])
    expect(await sim.run("pve2", failover({ ...options, dryRun: true }))).toMatchObject({
      guests: [{ guest: "102" }],
      skippedRouters: ["100", "101"],
      left: [],
    });
  expect(said(sim)).toContain("To include it, name it: tailmox failover pve1 100");
});

it("a router returns by itself, the other failovers stand, and its node survives the next boot", async (sim) => {
  await sim.addGuest("101", { replicas: ["pve2"] });
  const config = await withRouter(sim);
  await sim.enableNetwork();
  const writes = await runTwice(sim, ["100", "101"]);
  expect(said(sim)).toContain("it returns to pve1 by itself");
  await meet(sim);
  await expectReturned(sim, config, writes);
  expect(sim.runningOn("101")).toEqual(["pve2"]);
  expect((await sim.run("pve2", failback({ dryRun: true }))).guests).toMatchObject([{ guest: "101" }]);
  await sim.crash("pve1");
  await sim.boot("pve1");
  await sim.wait(20_000);
  expect(sim.node("pve1").isQuorate).toBe(true);
});

it("a router that is not covered fails over, and returns if only the internet was down", async (sim) => {
  const config = await withRouter(sim);
  await setStartMode(sim, "off");
  await sim.partition("pve1");
  await sim.run("pve2", failover());
  const writes = sim.write("100");
  await meet(sim);
  await expectReturned(sim, config, writes);
});

it("a router returns while its new node is offline", async (sim) => {
  const config = await withRouter(sim);
  const writes = await runTwice(sim);
  await sim.crash("pve2");
  await meet(sim, 20_000);
  expect(sim.node("pve1").read(CONFIG)).toBe(config);
  await sim.boot("pve2");
  await sim.wait(45_000);
  await expectReturned(sim, config, writes);
});

it(
  "a router keeps what its own site has changed with a quorum of its own",
  async (sim) => {
    const config = `cores: 2\n${await withRouter(sim, { replicas: ["pve3"] })}`;
    await sim.partition("pve1", "pve2");
    await sim.run("pve3", failHome({ guests: ["100"] }));
    sim.node("pve1").write(CONFIG, config);
    const [, away] = sim.write("100");
    await sim.wait(10_000);
    await meet(sim, 60_000);
    expect([sim.runningOn("100"), sim.node("pve1").read(CONFIG)]).toEqual([["pve1"], config]);
    expect(sim.whereIs(away).join()).toContain(":kept-");
  },
  SITES,
);

it("a router that was restored from a backup returns to its own disks", async (sim) => {
  await backedUp(sim);
  await setStartMode(sim, "all");
  recordNeed(sim, true, "pve1");
  const config = sim.node("pve1").read(CONFIG);
  const writes = await runTwice(sim);
  await meet(sim);
  expect([sim.runningOn("100"), sim.node("pve1").read(CONFIG)]).toEqual([["pve1"], config]);
  expect(writes.map((one) => sim.whereIs(one).length)).toEqual([1, 1]);
  expect(records(sim)).toMatchObject([{ lost: "pve2", stage: "kept" }]);
});

it("a router whose VMID was given away keeps running, and returns once that is free", async (sim) => {
  const config = await withRouter(sim);
  await runTwice(sim);
  sim.node("pve2").running.delete("100");
  sim.node("pve2").write(AWAY, "name: other\n");
  await meet(sim, 20_000);
  expect((await sim.run("pve2", FAIL_BACK)).left).toMatchObject([
    { why: expect.stringContaining("its VMID") },
  ]);
  sim.node("pve2").write(AWAY, undefined);
  await sim.wait(20_000);
  expect([sim.runningOn("100"), sim.node("pve1").read(CONFIG)]).toEqual([["pve1"], config]);
});

it("if both nodes use it as their router, the owner chooses the instance", async (sim) => {
  const config = await withRouter(sim);
  const writes = await runTwice(sim);
  recordNeed(sim, true, "pve1", "pve2");
  await meet(sim, 20_000);
  expect((await sim.run("pve2", FAIL_BACK)).left).toMatchObject([
    { fix: expect.stringContaining("qm shutdown 100") },
  ]);
  expect(sim.runningOn("100")).toEqual(["pve1", "pve2"]);
  sim.node("pve2").running.delete("100");
  await sim.wait(90_000);
  await expectReturned(sim, config, writes);
});

it("a router and its volumes are left alone while its other instance migrates", async (sim) => {
  const config = await withRouter(sim);
  const writes = await runTwice(sim);
  const node = sim.node("pve2");
  node.write(AWAY, `lock: migrate\n${node.read(AWAY)}`);
  await withGuestLock(node, "100", () => meet(sim, 30_000));
  expect([node.read(CONFIG), sim.whereIs(writes[0])]).toEqual([undefined, ["pve1:vm-100-disk-0"]]);
  await sim.wait(60_000);
  await expectReturned(sim, config, writes);
});

it("a router returns only after its live restore has ended", async (sim) => {
  await backedUp(sim, "vm", "pbs");
  recordNeed(sim, true, "pve1");
  const config = sim.node("pve1").read(CONFIG);
  await sim.partition("pve1");
  const { promise: runs, resolve } = Promise.withResolvers<void>();
  whenLiveVmRuns(sim, resolve);
  const restoring = sim.run("pve2", failover());
  await runs;
  await meet(sim, 5_000);
  expect(sim.node("pve1").read(CONFIG)).toBeUndefined();
  expect((await restoring).left).toEqual([]);
  await sim.wait(70_000);
  expect([sim.runningOn("100"), sim.node("pve1").read(CONFIG)]).toEqual([["pve1"], config]);
});

it(
  "a restore onto the router's own node does not stop it",
  async (sim) => {
    await backedUp(sim);
    await sim.partition("pve1");
    await sim.run("pve2", failover());
    recordNeed(sim, true, "pve1");
    await meet(sim, 10_000);
    await sim.crash("pve2");
    const { left } = await sim.run("pve1", failover({ node: "pve2" }));
    expect(left).toMatchObject([{ why: expect.stringContaining("tailmox failback pve1 100") }]);
    await sim.run("pve1", FAIL_BACK);
    expect([sim.runningOn("100"), sim.logged(/stop-instance.sh 100$/)]).toEqual([["pve1"], []]);
    expect(sim.node("pve1").read(CONFIG)).toContain("local-lvm:vm-100-disk-0");
  },
  { nodes: 2, qdevice: true },
);

it("the failover stands if the node comes back without its router", async (sim) => {
  await sim.addGuest("100", PASSED_THROUGH);
  await sim.crash("pve1");
  await sim.run("pve2", failover());
  await sim.boot("pve1");
  await sim.wait(45_000);
  expect([sim.runningOn("100"), disabledJobs(sim)]).toEqual([["pve2"], []]);
  expect(sim.node("pve1").read(ROUTERS_STATE.path)).toBeUndefined();
});

test.each(["its MAC address", "its name and device", "the record of needed guests"])(
  "a router that no plan has announced is recognised by %s, and waits for a failback",
  (sign) =>
    simulate(LAYOUT, async (sim) => {
      await sim.addGuest("101", { replicas: ["pve2"] });
      if (sign.includes("MAC")) await withRouter(sim);
      else await sim.addGuest("100", sign.includes("name") ? PASSED_THROUGH : { replicas: ["pve2"] });
      const lines = () => sim.node("pve1").read(CONFIG)?.split("\n").sort();
      const before = lines();
      await sim.partition("pve1");
      await sim.run("pve2", failover({ guests: ["100", "101"] }));
      const writes = sim.write("100");
      for (const { path } of [ROUTERS_STATE, NEEDED_STATE]) sim.node("pve2").write(path, undefined);
      if (sign.includes("record")) recordNeed(sim, true, "pve1");
      await meet(sim, 20_000);
      sim.write("100");
      await sim.wait(61_000);
      expect(records(sim)).toMatchObject([
        { trouble: "it is that node's router, and still runs there" },
        { guest: "101", stage: "kept" },
      ]);
      expect(sim.logged(/^pve1: zfs snapshot.*vm-100/)).toEqual([]);
      expect(await sim.run("pve3", FAIL_BACK)).toMatchObject({ outcome: "failed back", left: [] });
      await sim.wait(30_000);
      expect(lines()).toEqual(before);
      await expectReturned(sim, sim.node("pve1").read(CONFIG), writes);
    }),
);

it("a router that was moved by hand is spared, and fails back unless a disk is missing", async (sim) => {
  const config = await withRouter(sim);
  await bootIsolated(sim, "pve1", 20_000);
  moveConfig(sim.node("pve2"), "100", "pve2");
  startGuest(sim.node("pve2"), "100");
  const writes = sim.write("100");
  await meet(sim, 20_000);
  // An earlier release keeps no copy of the configuration.
  sim.node("pve1").files.delete(`${OWNED}/100.conf`);
  sim.node("pve2").write(AWAY, `${config}scsi1: local-zfs:vm-100-disk-1\n`);
  expect((await sim.run("pve2", FAIL_BACK)).left).toMatchObject([{ fix: expect.stringContaining("scsi1") }]);
  sim.node("pve2").write(AWAY, config);
  sim.log.length = 0;
  await sim.run("pve2", FAIL_BACK);
  expect(sim.logged(/systemctl restart tailmox-compare/)).toEqual([]);
  await sim.wait(30_000);
  await expectReturned(sim, config, writes);
});

test("a return that is killed is finished by the next pass", async () => {
  const kills = await killAtSomeChanges(LAYOUT, async (sim, interrupted) => {
    const config = await withRouter(sim);
    const writes = await runTwice(sim);
    const repair = failing(sim, /^pve1: list-guest-processes/);
    await meet(sim, 5_000);
    stopUnit(sim.node("pve1"), COMPARE_UNIT);
    repair();
    await interrupted("pve1", comparePass);
    const { length } = records(sim);
    await sim.wait(10_000);
    if (sim.node("pve1").read(ROUTERS_STATE.path)) expect(records(sim)).toHaveLength(length);
    startUnit(sim.node("pve1"), COMPARE_UNIT);
    await sim.wait(40_000);
    await expectReturned(sim, config, writes);
    expect(sim.node("pve1").read(ADJUSTMENTS_FILE)).toBeUndefined();
  });
  expect(kills).toBeGreaterThan(2);
});

/** The sites meet, and pve1 loses power when it has given up the router's configuration, but not taken it back. */
async function rebootWhileMeeting(sim: Simulator): Promise<void> {
  const repair = failing(sim, /^pve1: list-guest-processes/);
  await meet(sim, 5_000);
  expect(sim.node("pve1").read(CONFIG)).toBeUndefined();
  sim.node("pve1").sync();
  await sim.crash("pve1");
  repair();
  await sim.boot("pve1");
}

it("a router starts at home without its configuration, and returns, if its node reboots as the sites meet", async (sim) => {
  const config = await withRouter(sim);
  const writes = await runTwice(sim);
  await rebootWhileMeeting(sim);
  await sim.wait(180_000);
  await expectReturned(sim, config, writes);
  expect(sim.node("pve1").read(`${MODULE_DIR}/100.conf`)).toBeUndefined();
});

it("the failover stands after such a reboot if the site has another router by then", async (sim) => {
  await withRouter(sim);
  await runTwice(sim);
  await rebootWhileMeeting(sim);
  sim.routers.clear();
  await meet(sim, 180_000);
  expect(sim.logged(/starts without quorum/)).toEqual([]);
  expect(sim.runningOn("100")).toEqual(["pve2"]);
});
