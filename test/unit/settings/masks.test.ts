import { expect, test } from "bun:test";
import { disableNetwork } from "../../../src/guest-network/disable.ts";
import { diagnose } from "../../../src/health/diagnose.ts";
import { startService } from "../../../src/host/service.ts";
import { unitPath } from "../../../src/host/unit.ts";
import { holdServicePart } from "../../../src/parts/holds.ts";
import { maskProblem } from "../../../src/parts/masks.ts";
import { partSteps } from "../../../src/parts/steps.ts";
import { startAfterUpdate } from "../../../src/parts/timer.ts";
import { SERVICE } from "../../../src/replication/queue.ts";
import { SCRIPT_PATH } from "../../../src/state/records/hold-units.ts";
import { PERMANENT_UNITS } from "../../../src/state/registry/units.ts";
import { setStartMode, storeSettings } from "../../sim/isolated-boot.ts";
import { addRouter } from "../../sim/programs/routers.ts";
import {
  EARLY_UNITS,
  isActive,
  isMasked,
  maskUnit,
  RUNTIME_UNITS,
  replaceProgram,
} from "../../sim/programs/systemd.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { failover } from "../failover/on-simulator.ts";

const SITES = { sites: [["pve1"], ["pve2"]], nodes: 2 };
const PERMANENT = PERMANENT_UNITS.flatMap(({ names }) => names);
const OTHERS = ["stop-guests", "copy", "takeover", "restore-points"].map((name) => `tailmox-${name}.service`);

async function findings(sim: Simulator) {
  const inspection = await sim.run("pve2", (cluster) => cluster.inspect({ withinMs: 10_000 }));
  if (!inspection) throw new Error("pve2 is in no cluster");
  return diagnose(inspection.facts);
}

async function expectApplied(sim: Simulator): Promise<void> {
  const parts = (await sim.applySettings("pve1")).flatMap((applied) => applied.parts);
  expect(parts.filter(({ error, pending }) => error ?? pending.length > 0)).toEqual([]);
}

test.each([
  ...[...PERMANENT, ...OTHERS].map((unit) => [unit, "/etc/systemd/system"]),
  ...["protect", "config", "start-guests", "network", "monitor"].map((name) => [
    `tailmox-${name}.service`,
    EARLY_UNITS,
  ]),
])("%s stays masked in %s through an update, and comes back when it is unmasked", (unit, directory) =>
  simulate(SITES, async (sim) => {
    const node = sim.node("pve1");
    await sim.addGuest("100", { address: "192.168.1.50", replicas: ["pve2"] });
    sim.interceptors.push((line) =>
      /dpkg-query .*(?:nftables|dnsmasq-base|conntrack)$/.test(line) ? { stdout: "installed" } : undefined,
    );
    if (unit.includes("network")) await sim.enableNetwork();
    storeSettings(node, { monitor: "on" });
    await setStartMode(sim, "all");
    const [text, wasActive] = [node.read(unitPath(unit)), isActive(node, unit)];
    maskUnit(node, unit, directory);
    replaceProgram(node);
    node.write(SCRIPT_PATH, "of an earlier release");

    await expectApplied(sim);
    await sim.run("pve1", startAfterUpdate);
    await sim.wait(10_000);

    expect([isMasked(node, unit), isActive(node, unit)]).toEqual([true, false]);
    expect(await sim.run("pve1", ({ here }) => partSteps(holdServicePart, [here]))).toEqual([]);
    const found = (await findings(sim)).filter(({ id }) => /^(?:unit|settings|unprotected)/.test(id));
    expect(found.map(({ what }) => what)).toEqual([`pve1 has masked ${unit}`]);
    expect(found[0]?.fix).toContain(directory === EARLY_UNITS ? "boot without" : "systemctl unmask");

    node.write(`${directory}/${unit}`, undefined);
    await expectApplied(sim);
    expect(node.read(unitPath(unit))).toBe(text);
    if (text && wasActive && directory !== EARLY_UNITS) expect(isActive(node, unit)).toBe(true);
    expect((await findings(sim)).map(({ id }) => id)).not.toContain("unit-masked");
  }),
);

test("each permanent unit has a loss of its own", () => {
  expect(PERMANENT.filter((unit) => maskProblem("pve1", unit).why.startsWith("Whatever"))).toEqual([]);
});

test("a command that needs a masked unit says so, and writes no file that would take precedence", () =>
  simulate({}, async (sim) => {
    maskUnit(sim.node("pve1"), SERVICE.unit, RUNTIME_UNITS);
    const error = await sim
      .run("pve1", ({ here }) => startService(here, SERVICE))
      .catch((one: unknown) => one);
    expect(error).toMatchObject({ fix: expect.stringContaining(`unmask --runtime ${SERVICE.unit}`) });
    expect(isMasked(sim.node("pve1"), SERVICE.unit)).toBe(true);
  }));

test("switching features off keeps their masks", () =>
  simulate(SITES, async (sim) => {
    const units = ["tailmox-network.service", "tailmox-start-guests.service"];
    await sim.enableNetwork();
    await setStartMode(sim, "all");
    for (const unit of units) maskUnit(sim.node("pve1"), unit);
    await sim.run("pve1", (cluster, ui) => disableNetwork(cluster, { yes: true, dryRun: false }, ui));
    await setStartMode(sim, "off");
    await expectApplied(sim);
    expect(units.filter((unit) => isMasked(sim.node("pve1"), unit))).toEqual(units);
  }));

test.each(["pve-guests.service", "tailmox-start-guests.service"])(
  "a mask of %s endangers a node behind its router",
  (unit) =>
    simulate(SITES, async (sim) => {
      await addRouter(sim, "100");
      await setStartMode(sim, "all");
      maskUnit(sim.node("pve1"), unit);
      await expectApplied(sim);
      expect((await findings(sim)).find(({ id }) => id === "router-guest")?.why).toContain(
        `${unit} is masked`,
      );
    }),
);

test("a failover refuses before any change while its own service is masked, and works with other masks", () =>
  simulate({}, async (sim) => {
    const node = sim.node("pve2");
    await sim.addGuest("100", { replicas: ["pve2"] });
    await sim.crash("pve1");
    for (const name of ["takeover", "protect", "config"]) maskUnit(node, `tailmox-${name}.service`);
    sim.log.length = 0;
    expect(await sim.run("pve2", failover()).catch(String)).toContain("tailmox-takeover.service is masked");
    expect(sim.logged(/^pve2: /)).toEqual([]);
    node.write(unitPath("tailmox-takeover.service"), undefined);
    await sim.run("pve2", failover());
    expect([sim.runningOn("100"), isMasked(node, "tailmox-protect.service")]).toEqual([["pve2"], true]);
  }));
