import { expect, test } from "bun:test";
import type { Cluster } from "../../../../src/cluster/cluster.ts";
import { diagnoseCluster } from "../../../../src/health/doctor.ts";
import { linesOf } from "../../../../src/host/plan.ts";
import type { Ui } from "../../../../src/host/ui.ts";
import { measureAfterJoin } from "../../../../src/links/bandwidth/after-join.ts";
import { readBandwidthFacts } from "../../../../src/links/bandwidth/nodes.ts";
import { measureRates } from "../../../../src/links/bandwidth/rates.ts";
import { sampleLink } from "../../../../src/links/bandwidth/sample.ts";
import { planMigrations } from "../../../../src/migrate/migrate.ts";
import { findMigrations } from "../../../../src/migrate/plan.ts";
import { replicateAutomatically } from "../../../../src/replication/replicate.ts";
import { STAGES } from "../../../../src/setup/setup.ts";
import { readUplinks } from "../../../../src/state/records/bandwidth.ts";
import { simulateLinks } from "../../../sim/programs/links.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { requestOf } from "../../migrate/simulated.ts";
import { replicate } from "../../replication/simulated.ts";
import { runSetup } from "../../setup/simulated.ts";

const REPORTED = {
  kernel: "7.0.14-4-pve",
  tailscale: "1.102.2",
  driver: "bnxt_en",
  knobs: '{"NeverGSOEqualTail":true}',
};

function equip(sim: Simulator, changes: Partial<typeof REPORTED> = {}): void {
  const { kernel, tailscale, driver, knobs } = { ...REPORTED, ...changes };
  sim.node("pve1").write(`/sys/bus/pci/drivers/${driver}/0000:01:00.0`, "");
  sim.interceptors.push((line) => {
    const stdout = {
      "pve1: uname -r": kernel,
      "pve1: tailscale version": tailscale,
      "pve1: tailscale debug control-knobs": knobs,
    }[line];
    return stdout === undefined ? undefined : { exitCode: 0, stdout };
  });
}

async function faults(sim: Simulator) {
  const { findings } = await sim.run("pve2", (cluster) => diagnoseCluster(cluster, 8_000));
  return findings.filter(({ id }) => id.startsWith("offload-"));
}

test.each([
  [{}, "offload-crash"],
  [{ tailscale: "", knobs: "" }, "offload-crash"],
  [{ tailscale: "1.98.9", knobs: "{}" }, ""],
  [{ kernel: "6.17.2-1-pve" }, ""],
  [{ knobs: '{"DisableUDPGSO":true}' }, ""],
  [{ driver: "igc", kernel: "7.0.2-6-pve" }, ""],
  [{ driver: "igc", kernel: "7.0.2-6-pve", knobs: "{}" }, "offload-loss"],
  [{ driver: "igc", kernel: "7.0.12-1-pve", knobs: "{}" }, ""],
])("a host that differs from the reports in %j has the finding %j", (changes, id) =>
  simulate({ nodes: 2 }, async (sim) => {
    equip(sim, changes);
    expect((await faults(sim)).map((one) => one.id).join()).toBe(id);
  }),
);

const DRY = { yes: true, dryRun: true };
const WARNING = "may crash the Broadcom network card of pve1";
const PLANS: Record<string, (cluster: Cluster, ui: Ui) => Promise<unknown>> = {
  replicate: replicate(DRY),
  "replicate --auto": (cluster, ui) =>
    replicateAutomatically(cluster, { ...DRY, command: "replicate", limitMbit: 20 }, ui),
  async migrate(cluster, { progress }) {
    const request = requestOf({ limitMbit: 20 });
    const { migrations } = await findMigrations(cluster, request);
    progress.note(...linesOf((await planMigrations(cluster, migrations, request)).losses));
  },
  "bandwidth measure": async (cluster, ui) =>
    measureRates(cluster, await readBandwidthFacts(cluster), undefined, DRY, ui),
};

test.each(Object.entries(PLANS))("the plan of %s warns once", (_, plan) =>
  simulate({ nodes: 2 }, async (sim) => {
    simulateLinks(sim);
    await sim.addGuest("100", {});
    equip(sim);
    await sim.run("pve1", plan);
    expect(sim.output.join().split(WARNING)).toHaveLength(2);
  }),
);

test("no test transfer starts by itself until the advice has been followed", () =>
  simulate({ nodes: 2 }, async (sim) => {
    simulateLinks(sim);
    equip(sim);
    const samplesAfterJoin = () =>
      sim.run("pve2", async (cluster, ui) => {
        await measureAfterJoin(cluster, { node: "pve2", status: await cluster.status() }, ui);
        return (await readUplinks(cluster.here)).samples ?? [];
      });
    expect(await samplesAfterJoin()).toEqual([]);
    expect(sim.output.join()).toContain(WARNING);
    const refusal = await sim
      .run("pve2", (cluster) => sampleLink(cluster, "pve2", "pve1"))
      .catch((error: unknown) => error);
    expect(refusal).toMatchObject({ likely: expect.stringContaining("network card") });
    const [, line, path = ""] = /add the line (\S+) to (\S+)/.exec((await faults(sim))[0]?.fix ?? "") ?? [];
    sim.node("pve1").write(path, `PORT="41641"\n${line}\n`);
    expect(await samplesAfterJoin()).toHaveLength(2);
  }));

test("setup warns instead of measuring without a plan", () =>
  simulate({ nodes: 2, namedSites: { home: ["pve1"], parents: ["pve2"] } }, async (sim) => {
    simulateLinks(sim);
    equip(sim);
    expect(
      await runSetup(sim, { skip: STAGES.map(({ id }) => id).filter((id) => id !== "traffic-shaping") }),
    ).toMatchObject({
      "traffic-shaping": "missing",
    });
    expect(sim.output.join().split(WARNING)).toHaveLength(2);
    expect((await sim.run("pve1", ({ here }) => readUplinks(here))).ways).toEqual([]);
  }));
