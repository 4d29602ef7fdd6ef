import { describe, expect, test } from "bun:test";
import { executeRun } from "../../../src/failover/execute.ts";
import type { Step } from "../../../src/host/step.ts";
import { RESTORE_MS } from "../../sim/programs/backups.ts";
import { isActive } from "../../sim/programs/systemd.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { backedUp, expectNoLeftovers, LAYOUT, openDisks, said } from "./backed-up.ts";
import { before, errorOf, failing, failover, failPve1, killBefore, records } from "./on-simulator.ts";

const RESTART = /(?:stop|restart) tailmox-takeover/;
const SERVICE_FILE = "/run/tailmox/failover-service-pve1";

/** The service on pve2 has started guest 101, and waits ten minutes before it starts guest 100. */
async function serviceInStartDelay(sim: Simulator): Promise<void> {
  await sim.addGuest("101", { replicas: ["pve2"], config: "startup: order=1,up=600\n" });
  await failPve1(sim);
  await killBefore(sim, /qm start 101/);
  await sim.wait(40_000);
  expect([sim.runningOn("101"), sim.runningOn("100")]).toEqual([["pve2"], []]);
  expect(sim.node("pve2").read(SERVICE_FILE)).toEndWith("working\n");
  sim.log.length = 0;
}

describe("a second run takes the lock from the service", () => {
  test.each(["pve2", "pve3"])("on %s without a restart, and each guest is started once", (node) =>
    simulate({}, async (sim) => {
      await serviceInStartDelay(sim);
      await sim.run(node, failover());
      await sim.wait(60_000);
      expect(said(sim)).toMatch(/waiting until tailmox-takeover.service on pve2 \(process \d+\)/);
      expect([sim.logged(RESTART), sim.logged(/qm start/)]).toEqual([[], ["pve2: qm start 100"]]);
      expect(records(sim)).toMatchObject(Array(2).fill({ keeper: node, mustStart: false }));
      expect(isActive(sim.node(node), "tailmox-takeover.service")).toBe(true);
    }),
  );

  test("after which the service changes nothing, even when its pause ends", () =>
    simulate({}, async (sim) => {
      await serviceInStartDelay(sim);
      await sim.wait(120_000);
      // The command is still in its own start delay when that of the service ends.
      const running = sim.run("pve2", failover());
      await sim.wait(540_000);
      expect(sim.logged(/qm start/)).toEqual([]);
      await running;
      expect(sim.runningOn("100")).toEqual(["pve2"]);
    }));

  test("and the service takes it back if that run is killed too", () =>
    simulate({}, async (sim) => {
      await serviceInStartDelay(sim);
      await killBefore(sim, /systemctl start tailmox-takeover/);
      await sim.wait(700_000);
      expect([sim.logged(RESTART), sim.runningOn("100")]).toEqual([[], ["pve2"]]);
    }));

  test("in the middle of a restore, which continues", () =>
    simulate(LAYOUT, async (sim) => {
      const { saved } = await backedUp(sim);
      await sim.crash("pve1");
      await killBefore(sim, /systemd-run.*restore/);
      await sim.wait(RESTORE_MS / 3);
      expect(sim.logged(/systemctl stop tailmox-restore/)).toEqual([]);
      expect(sim.node("pve2").read(SERVICE_FILE)).toEndWith("working\n");
      sim.log.length = 0;
      expect((await sim.run("pve2", failover())).left).toEqual([]);
      await sim.wait(30_000);
      expect([openDisks(sim), sim.logged(RESTART), sim.logged(/systemd-run.*restore/)]).toEqual([
        [saved],
        [],
        [],
      ]);
      expectNoLeftovers(sim);
    }));

  test("by a restart if that service has the release 8f9cf9ed, which knows no lock", () =>
    simulate({}, async (sim) => {
      await serviceInStartDelay(sim);
      sim.node("pve2").write(SERVICE_FILE, undefined);
      await sim.run("pve3", failover());
      expect(sim.log).toContain("pve2: systemctl restart tailmox-takeover.service");
      expect(sim.logged(/qm start/)).toEqual(["pve2: qm start 100"]);
    }));

  test("or names the service, and changes no record, if that never releases it", () =>
    simulate({}, async (sim) => {
      await failPve1(sim, { disks: ["shared"], replicas: [] });
      await killBefore(sim, /qm start/, { acceptRisks: ["alone"] });
      await sim.wait(30_000);
      const node = sim.node("pve2");
      node.write(SERVICE_FILE, "1 0 pve1 working\n");
      // The service itself must not overwrite that.
      const process = node.units.get("tailmox-takeover.service")?.process;
      if (process) process.isAlive = false;
      sim.log.length = 0;
      expect(await errorOf(sim.run("pve3", failover({ acceptRisks: ["alone"] })))).toMatchObject({
        code: "E_RUN_LOCKED",
        message: expect.stringContaining("tailmox-takeover.service on pve2 (process 1)"),
      });
      expect(sim.logged(/takeovers|qm start/)).toEqual([]);
    }));
});

describe("the command and the service agree", () => {
  test("that a guest on shared storage does not start while its former node runs it", () =>
    simulate({}, async (sim) => {
      await failPve1(sim, { disks: ["shared"], replicas: [] });
      await killBefore(sim, /qm start/, { acceptRisks: ["alone"] });
      // The service cannot stop that instance.
      sim.interceptors.push((line) =>
        /^pve1: stop-instance.sh 100/.test(line) ? { stdout: "running\n" } : undefined,
      );
      sim.node("pve1").boot();
      sim.node("pve1").running.set("100", []);
      await sim.wait(40_000);
      expect(await errorOf(sim.run("pve2", failover()))).toMatchObject({
        code: "E_GUEST_FAILED",
        likely: expect.stringContaining("still runs on pve1"),
      });
      expect(sim.runningOn("100")).toEqual(["pve1"]);
    }));

  test("that the other nodes get their protection although a guest has not started", () =>
    simulate({ isProtected: false }, async (sim) => {
      await failPve1(sim);
      failing(sim, /qm start/);
      expect(await errorOf(sim.run("pve2", failover()))).toMatchObject({ code: "E_GUEST_FAILED" });
      expect(isActive(sim.node("pve3"), "tailmox-protect.service")).toBe(true);
    }));

  test("that an unexpected error in one restore does not keep the next guest off", () =>
    simulate({}, async (sim) => {
      const bug = new TypeError("a bug");
      const restore = (id: string, work: Step["do"]): Step => ({
        ...{ name: `restore ${id}`, title: "", usually: "", optional: id },
        do: work,
      });
      const restoring = [restore("100", () => Promise.reject(bug)), restore("101", async () => "running")];
      const { errors } = await sim.run("pve2", ({ here }, { progress }) =>
        executeRun(here, { starting: [], restoring, closing: [] }, progress),
      );
      expect([errors, sim.output]).toEqual([[bug], ["restore 100: a bug", "restore 101: running"]]);
    }));

  test("that the owner learns why a restore could not begin", () =>
    simulate(LAYOUT, async (sim) => {
      await backedUp(sim);
      await sim.crash("pve1");
      await killBefore(sim, /systemd-run.*restore/);
      failing(sim, /systemd-run.*restore/);
      await sim.wait(300_000);
      expect(records(sim)[0]?.notStarted).toContain("it broke");
    }));
});

test("a service that removes itself just as a command begins is there for the new record", () =>
  simulate({}, async (sim) => {
    await failPve1(sim);
    await sim.run("pve2", failover());
    const node = sim.node("pve2");
    before(sim, /pve2: systemctl disable .*tailmox-takeover/, () =>
      node.write("/run/tailmox/failover-request", "another request\n"),
    );
    sim.log.length = 0;
    await sim.boot("pve1");
    await sim.wait(90_000);
    expect(sim.logged(/^pve2: systemctl (?:disable|enable) .*tailmox-takeover/)).toMatchObject(
      ["disable", "enable", "disable"].map((verb) => expect.stringContaining(verb)),
    );
  }));
