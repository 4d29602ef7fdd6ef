import { describe, expect, test } from "bun:test";
import { localTransport } from "../../../src/host/local.ts";
import { identify } from "../../../src/host/process-id.ts";
import { FAILOVERS_FILE } from "../../../src/state/records/failover-format.ts";
import { RESTORE_MS } from "../../sim/programs/backups.ts";
import { HA_RESOURCES } from "../../sim/programs/ha.ts";
import { killAtEachChange, type Simulator, simulate } from "../../sim/simulator.ts";
import { isShortRun } from "../../slice.ts";
import { backedUp, configOf, expectNoLeftovers, KINDS, LAYOUT, openDisks } from "./backed-up.ts";
import {
  before,
  disabledJobs,
  errorOf,
  expectOrder,
  expectRefusal,
  failing,
  failover,
  failPve1,
  killBefore,
  records,
  user,
} from "./on-simulator.ts";

const [REASSIGNMENT, START] = [/mv -T/, /qm start/];
const IS_OFF = { acceptRisks: ["alone"] };

describe("a failover that was killed at any change after it was recorded", () => {
  test.each([
    ["while the failed node stays away", false],
    ["after a power failure of the node that ran it", true],
  ])("is finished %s", async (_, losesPower) => {
    let finished = 0;
    await killAtEachChange({}, async (sim, interrupted) => {
      await failPve1(sim, { ha: true, config: "usb0: host=1234:5678\n" });
      await interrupted("pve2", failover());
      if (losesPower) await sim.crash("pve2").then(() => sim.boot("pve2"));
      if (records(sim).length === 0) return expect(disabledJobs(sim)).toEqual([]);
      await sim.wait(losesPower ? 120_000 : 70_000);
      expect([sim.runningOn("100"), disabledJobs(sim), records(sim)]).toMatchObject([
        ["pve2"],
        ["100-0"],
        [{ mustStart: false }],
      ]);
      expect(configOf(sim).text).not.toContain("usb0");
      expect(sim.node("pve2").read(HA_RESOURCES)).toContain("state started");
      finished += 1;
    });
    expect(finished).toBeGreaterThan(isShortRun() ? 0 : 10);
  });

  test("leaves the guest running once if the failed node returns, and loses no write", async () => {
    const homes = new Set<string>();
    await killAtEachChange({}, async (sim, interrupted) => {
      const write = await failPve1(sim);
      await interrupted("pve2", failover());
      await sim.boot("pve1");
      await sim.wait(45_000);
      homes.add(sim.runningOn("100").join());
      expect([sim.whereIs(write).length > 0, disabledJobs(sim)]).toEqual([true, []]);
    });
    if (!isShortRun()) expect([...homes]).toEqual(["pve1", "pve2"]);
  });
});

describe("the service", () => {
  test.each(KINDS)("restores %s", (_, kind, type) =>
    simulate(LAYOUT, async (sim) => {
      const { saved } = await backedUp(sim, kind, type);
      await sim.crash("pve1");
      await killBefore(sim, /systemd-run.*restore/);
      await sim.wait(RESTORE_MS + 90_000);
      expect(openDisks(sim)).toEqual([saved]);
      expectNoLeftovers(sim);
    }),
  );

  test("resumes a restore whose node was silent for a while", () =>
    simulate(LAYOUT, async (sim) => {
      const { saved } = await backedUp(sim);
      await sim.crash("pve1");
      let repair = () => {};
      before(sim, /systemd-run.*restore/, () => {
        repair = failing(sim, /systemctl show tailmox-restore-/, 255);
      });
      expect((await sim.run("pve2", failover())).left[0]?.why).toContain("has not answered for 10 min");
      repair();
      await sim.wait(180_000);
      expect(openDisks(sim)).toEqual([saved]);
      expect(sim.logged(/systemd-run.*restore/)).toHaveLength(1);
      expectNoLeftovers(sim);
    }));

  test("rewires the guests and starts them in boot order", () =>
    simulate({ sites: [["pve1"], ["pve2", "pve3"]] }, async (sim) => {
      await sim.addGuest("101", {
        replicas: ["pve2"],
        config: "startup: order=1\n",
        address: "192.168.1.50",
      });
      await sim.enableNetwork();
      await failPve1(sim);
      await killBefore(sim, REASSIGNMENT);
      await sim.wait(60_000);
      expectOrder(sim, /qm start 101/, /qm start 100/);
      expect(configOf(sim, "101").text).toContain("bridge=tmx");
    }));

  test("starts the guest of a record that has no confirmed plan", () =>
    simulate({}, async (sim) => {
      await failPve1(sim, { ha: true });
      await killBefore(sim, START);
      const takeovers = records(sim).map((one) => ({ ...one, confirmed: undefined, lastTask: undefined }));
      sim.node("pve2").write(FAILOVERS_FILE, JSON.stringify({ schemaVersion: 1, takeovers, rehearsals: [] }));
      await sim.wait(30_000);
      expect(sim.runningOn("100")).toEqual(["pve2"]);
      expect(sim.node("pve2").read(HA_RESOURCES)).toContain("state started");
    }));

  test("leaves the guests to a command that is still running, however long it takes", () =>
    simulate({}, async (sim) => {
      await sim.addGuest("101", { replicas: ["pve2"], config: "startup: order=1,up=150\n" });
      await failPve1(sim);
      const running = sim.run("pve2", failover());
      await sim.wait(60_000);
      await sim.boot("pve1");
      await sim.wait(70_000);
      expect(records(sim).map(({ mustStart, attempts }) => [mustStart, attempts])).toEqual([
        [true, undefined],
        [true, undefined],
      ]);
      await running;
      expect(sim.logged(START)).toHaveLength(2);
    }));

  test.each(["pve2", "pve3"])("may overtake a second run on %s that waits for confirmation", (node) =>
    simulate({}, async (sim) => {
      await failPve1(sim);
      await killBefore(sim, REASSIGNMENT);
      const ask = { ...user(true), goOn: () => sim.wait(60_000).then(() => true) };
      await sim.run(node, failover({ yes: false }), { ask });
      expect([sim.logged(START).length, records(sim)]).toMatchObject([
        1,
        [{ keeper: node, mustStart: false }],
      ]);
    }),
  );

  test("never forces quorum", () =>
    simulate({ nodes: 2 }, async (sim) => {
      await failPve1(sim);
      await killBefore(sim, START, IS_OFF);
      await sim.crash("pve2");
      await sim.boot("pve2");
      await sim.wait(60_000);
      expect([sim.node("pve2").isQuorate, sim.runningOn("100")]).toEqual([false, []]);
    }));

  test.each([
    ["reassign", REASSIGNMENT],
    ["start", START],
  ])("does not %s a guest on shared storage while the failed node is away", (_, point) =>
    simulate({}, async (sim) => {
      await failPve1(sim, { disks: ["shared"], replicas: [] });
      await killBefore(sim, point, IS_OFF);
      await sim.wait(30_000);
      sim.log.length = 0;
      await sim.wait(40_000);
      expect([sim.runningOn("100"), sim.logged(/takeovers/)]).toEqual([[], []]);
      await expectRefusal(sim, "E_RISK", "pve2", failover());
      await sim.boot("pve1");
      await sim.wait(30_000);
      expect(sim.runningOn("100")).toEqual([point === START ? "pve2" : "pve1"]);
    }),
  );

  test.each<[string, (sim: Simulator) => unknown]>([
    ["still runs on pve3", (sim) => sim.node("pve3").running.set("100", [])],
    ["may run on a node that does not answer", (sim) => failing(sim, /^pve3:/, 255)],
  ])("does not start a guest on shared storage that %s", (reason, prepare) =>
    simulate({}, async (sim) => {
      await failPve1(sim, { disks: ["shared"], replicas: [] });
      await killBefore(sim, START, IS_OFF);
      prepare(sim);
      await sim.boot("pve1");
      await sim.wait(60_000);
      expect(sim.runningOn("100")).not.toContain("pve2");
      expect(records(sim)[0]?.notStarted).toContain(reason);
    }),
  );

  test.each<[string, string, (sim: Simulator) => Promise<unknown>]>([
    [
      "the failed node was back in the meantime",
      "confirmed again",
      async (sim) => {
        await sim.crash("pve2");
        await sim.boot("pve1");
        await sim.wait(40_000);
        await sim.crash("pve1");
        await sim.boot("pve2");
      },
    ],
    [
      "it would lose a setting that the plan did not name",
      "usb0 would have to change",
      async (sim) =>
        sim
          .node("pve2")
          .write("/etc/pve/nodes/pve1/qemu-server/100.conf", `${configOf(sim).text}usb0: host=1:2\n`),
    ],
    [
      "the failed node answers a ping",
      "appears to be running",
      async (sim) => {
        const stdout = "64 bytes from 100.64.0.1: icmp_seq=2 ttl=64 time=2.0 ms\n3 packets transmitted\n";
        sim.interceptors.push((line) => (/: ping/.test(line) ? { stdout } : undefined));
      },
    ],
  ])("does not reassign a guest if %s", (_, why, change) =>
    simulate({}, async (sim) => {
      await failPve1(sim);
      await killBefore(sim, REASSIGNMENT);
      await change(sim);
      await sim.wait(60_000);
      expect([configOf(sim).node, records(sim)[0]?.notStarted]).toEqual([
        "pve1",
        expect.stringContaining(why),
      ]);
    }),
  );

  test.each(["with qm", "from inside"])("does not restart a guest that was shut down %s", (how) =>
    simulate({}, async (sim) => {
      await sim.addGuest("101", { replicas: ["pve2"], config: "startup: order=1\n" });
      await failPve1(sim);
      await killBefore(sim, /qm start 100/);
      const node = sim.node("pve2");
      if (how === "with qm") await sim.exec(node, node.system, ["qm", "stop", "101"]);
      else node.running.delete("101");
      await sim.wait(40_000);
      expect([sim.runningOn("100"), sim.runningOn("101")]).toEqual([["pve2"], []]);
    }),
  );

  test("gives up after three failed starts, and still saves the data and resumes replication", () =>
    simulate({}, async (sim) => {
      await failPve1(sim);
      failing(sim, START);
      await errorOf(sim.run("pve2", failover()));
      await sim.boot("pve1");
      await sim.wait(300_000);
      expect([sim.logged(START).length, records(sim), disabledJobs(sim)]).toMatchObject([
        1 + 3,
        [{ stage: "kept" }],
        [],
      ]);
    }));
});

test("a real process is recognized while it lives, and not afterwards", async () => {
  const here = localTransport("this host");
  expect(await identify(here, "self")).toMatch(new RegExp(`^${process.pid} [1-9]\\d*$`));
  expect(await identify(here, "self")).toBe(await identify(here, String(process.pid)));
  const child = Bun.spawn(["true"]);
  await child.exited;
  expect(await identify(here, String(child.pid))).toBeUndefined();
});
