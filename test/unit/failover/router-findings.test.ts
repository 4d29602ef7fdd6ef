import { expect, test } from "bun:test";
import { readSurvey } from "../../../src/failover/plan/place.ts";
import { assessProtection, formatVerdict } from "../../../src/health/guest-protection.ts";
import { siteLines, sitesReport } from "../../../src/health/site-loss.ts";
import { ROUTERS_STATE } from "../../../src/state/records/routers.ts";
import { blockingFindings } from "../../../src/upgrade/health.ts";
import { bootIsolated } from "../../sim/isolated-boot.ts";
import { simulate } from "../../sim/simulator.ts";
import { said } from "./backed-up.ts";
import { failback } from "./failback/simulated.ts";
import { disabledJobs, failover, records } from "./on-simulator.ts";
import { CONFIG, findings, inspect, LAYOUT, meet, recordNeed, runTwice, withRouter } from "./with-router.ts";

test("the prediction says that a router needs naming, and gives the memory to the other guests first", () =>
  simulate(LAYOUT, async (sim) => {
    await withRouter(sim, { config: "" });
    await sim.addGuest("101", { replicas: ["pve2"] });
    await sim.run("pve2", async (cluster) => {
      const guests = await cluster.guests.list("pve1");
      const { facts, nodes } = await readSurvey(cluster, [cluster.here], guests);
      const verdicts = (memoryBytes: number) =>
        assessProtection(
          facts,
          guests.map((one) => ({
            ...one,
            memoryBytes,
            settings: new Map(one.settings).set("memory", `${memoryBytes / 2 ** 20}`),
          })),
          nodes,
        ).map(({ assessment }) => formatVerdict(assessment, 0));
      expect(verdicts(2 ** 29)).toEqual(["starts on pve2 (a router: only if you name it)", "starts on pve2"]);
      expect(verdicts(5 * 2 ** 30)).toEqual([expect.stringContaining("CANNOT START"), "starts on pve2"]);
      const report = sitesReport(
        { sites: await cluster.sites(), guests: { cluster: facts, guests, nodes } },
        0,
      );
      expect(siteLines(report, true).join(" ").replace(/\s+/g, " ")).toContain(
        "router, only if you name it: 100",
      );
    });
  }));

test("a spared router blocks an upgrade, and the advice ends that without stopping it", () =>
  simulate(LAYOUT, async (sim) => {
    await withRouter(sim);
    await runTwice(sim);
    sim.node("pve2").write(ROUTERS_STATE.path, undefined);
    await meet(sim, 20_000);
    const blocking = blockingFindings(await inspect(sim)).filter(({ id }) => /stray|takeover/.test(id));
    expect(blocking).toMatchObject([
      { fix: expect.stringMatching(/^do not stop it.*: tailmox failback pve1 100$/) },
    ]);
    await sim.run("pve1", failback({ node: "pve1", guests: ["100"] }));
    await sim.wait(20_000);
    expect([await findings(sim, "guest-stray"), sim.runningOn("100")]).toEqual([[], ["pve1"]]);
  }));

test("a router that was deleted by hand keeps running until the owner restores its configuration", () =>
  simulate(LAYOUT, async (sim) => {
    const config = await withRouter(sim);
    await bootIsolated(sim, "pve1", 20_000);
    sim.write("100");
    sim.node("pve2").write(CONFIG, undefined);
    await sim.applySettings("pve2");
    await meet(sim, 20_000);
    await sim.applySettings();
    await sim.wait(65_000);
    expect(await findings(sim, "guest-stray")).toMatchObject([
      { fix: expect.stringMatching(new RegExp(`^do not stop it.*${CONFIG}$`)) },
    ]);
    sim.node("pve1").write(CONFIG, config);
    await sim.wait(70_000);
    expect([sim.runningOn("100"), disabledJobs(sim)]).toEqual([["pve1"], []]);
    // Only the replica has been set aside, and not the disk of the instance that runs.
    expect(records(sim)).toMatchObject([{ reason: "deleted", lost: "pve2" }]);
  }));

test("the failover of a needed DNS server stands, and blocks an upgrade until it is back", () =>
  simulate(LAYOUT, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    sim.node("pve1").write("/etc/resolv.conf", "nameserver 192.168.1.53\n");
    recordNeed(sim, false, "pve1");
    await sim.partition("pve1");
    await sim.run("pve2", failover());
    expect(said(sim)).toContain("fail that guest back before you reboot");
    await meet(sim, 20_000);
    expect(sim.runningOn("100")).toEqual(["pve2"]);
    expect(blockingFindings(await inspect(sim)).map(({ id }) => id)).toContain("needed-guest-away");
    await sim.run("pve2", failback());
    expect(await findings(sim, "needed-guest-away")).toEqual([]);
  }));
