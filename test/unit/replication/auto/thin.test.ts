import { expect, test } from "bun:test";
import { removeFromCluster } from "../../../../src/membership/remove/remove.ts";
import { changeSettings } from "../../../../src/settings/index.ts";
import { REPLICATE_THIN } from "../../../../src/state/settings/keys.ts";
import { acceptDefaults, alarmsOn } from "../../../everyday/simulated.ts";
import { meters } from "../../../sim/meter.ts";
import { authorize } from "../../../sim/programs/join.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { failing } from "../../failover/on-simulator.ts";
import { prepareHosts, runUp, skipForecast } from "../../membership/up/simulated.ts";
import { jobsIn, ours, PAIR } from "../../storage/thin/service/simulated.ts";
import { replicate } from "../simulated.ts";
import { auto, CONSENT, set, settle, shell, TWO_SITES, tick, withAuto } from "./simulated.ts";

const optIn = (sim: Simulator) =>
  sim.run("pve1", (cluster, ui) =>
    changeSettings(cluster, REPLICATE_THIN, [[REPLICATE_THIN, "on"]], CONSENT, ui),
  );

test("with replicate-auto from an earlier release, nothing touches LVM until the owner follows the advice", () =>
  withAuto(async (sim) => {
    await sim.addGuest("100");
    const lines: string[] = [];
    meters.set(sim, (line) => void lines.push(line));
    await sim.applySettings();
    expect(await settle(sim)).toMatchObject([
      { level: "advice", fix: expect.stringContaining("tailmox config set replicate-thin on") },
    ]);
    expect(lines.filter((line) => /lvs|lvm\.pl|dmsetup/.test(line))).toEqual([]);
    await optIn(sim);
    expect(sim.output.filter((line) => line.includes("never deletes saved data"))).toHaveLength(1);
    await settle(sim);
    await sim.addGuest("101", { on: "pve2", kind: "ct" });
    expect(await settle(sim)).toEqual([]);
    expect(await jobsIn(sim)).toEqual(["100-thin0 pve1 pve2", "101-thin0 pve2 pve1"]);
  }, PAIR));

test("--auto leaves LVM-thin alone if the owner has said so", () =>
  simulate(PAIR, async (sim) => {
    await sim.addGuest("100");
    await set(sim, [REPLICATE_THIN, "off"]);
    await sim.run("pve1", auto());
    expect(await settle(sim)).toEqual([]);
    expect(ours(sim, "pve1")).toEqual([]);
  }));

test("setup protects the guests of two default hosts with those hosts alone", () =>
  simulate(PAIR, async (sim) => {
    await sim.addGuest("100", { address: "192.168.1.100" });
    expect(await acceptDefaults(sim)).toMatchObject({
      replication: "done",
      backups: "not needed",
      "restore-points": "done",
      "scheduled-tests": "done",
      "test-failover": "done",
    });
    await sim.applySettings();
    await sim.wait(120_000);
    expect(ours(sim, "pve1").join()).toContain("_auto-");
    expect(await alarmsOn(sim)).toEqual([]);
  }));

test("a job that has ended with its node frees its snapshot, and returns on the replacement without --auto", () =>
  simulate({ ...TWO_SITES, standalone: 1, storage: "thin" }, async (sim) => {
    prepareHosts(sim);
    skipForecast(sim);
    await sim.addGuest("100", { replicas: ["pve3"] });
    await sim.run("pve1", replicate({ target: "pve3", limitMbit: 4, schedule: "2:30" }));
    await sim.crash("pve3");
    await sim.run("pve1", (cluster, ui) =>
      removeFromCluster(cluster, { ...CONSENT, node: "pve3", acceptRisks: [], plane: undefined }, ui),
    );
    await sim.wait(120_000);
    expect(ours(sim, "pve1")).toEqual([]);
    expect(await settle(sim)).toMatchObject([{ id: "protection-lost" }]);
    for (const name of ["pve1", "pve2"]) authorize(sim.node(name), sim.node("pve4"));
    await runUp(sim, "pve4", { join: "pve1", site: "parents" });
    expect(await settle(sim)).toEqual([]);
    expect(await sim.run("pve1", ({ replication }) => replication.jobs())).toMatchObject([
      { kind: "thin", target: "pve4", schedule: "2:30", limitMbit: 4, isEnabled: true },
    ]);
  }));

test("a new guest does not inherit the job of a deleted one, although the timer sees it before the service does", () =>
  simulate(PAIR, async (sim) => {
    await sim.addGuest("100", { running: false });
    await sim.run("pve1", auto());
    await settle(sim);
    const repair = failing(sim, /^pve1: systemctl stop tailmox-sync-100/);
    await shell(sim, "pve1", "qm destroy 100");
    await shell(sim, "pve1", "qm create 100 --name other --scsi0 local-lvm:1");
    expect([await tick(sim), await jobsIn(sim)]).toEqual([[], ["100-thin0 pve1 pve2"]]);
    repair();
    await sim.wait(120_000);
    expect(await jobsIn(sim)).toEqual([]);
    expect(await settle(sim)).toEqual([]);
    expect(await jobsIn(sim)).toEqual(["100-thin0 pve1 pve2"]);
  }));

test("--auto needs no ZFS module", () =>
  simulate(PAIR, async (sim) => {
    sim.interceptors.push((line) =>
      /: (?:zfs|zpool) /.test(line) ? { exitCode: 1, stderr: "The ZFS modules are not loaded." } : undefined,
    );
    await sim.addGuest("100");
    await sim.run("pve1", auto());
    expect(await settle(sim)).toEqual([]);
    expect(await jobsIn(sim)).toHaveLength(1);
  }));
