import { expect, test } from "bun:test";
import type { Cluster } from "../../../../src/cluster/cluster.ts";
import { CHECKS, diagnose } from "../../../../src/health/diagnose.ts";
import { diagnoseCluster, repairCluster } from "../../../../src/health/doctor.ts";
import type { Finding } from "../../../../src/health/finding.ts";
import type { Ui } from "../../../../src/host/ui.ts";
import { setPlannedAbsence } from "../../../../src/membership/planned-absence.ts";
import { playHostNetworks } from "../../../sim/programs/host-networks.ts";
import { type Layout, type Simulator, simulate } from "../../../sim/simulator.ts";

/* Healthy homes whose networks a story then changes. */

export const PAIR = { nodes: 2, primary: "pve1", namedSites: { home: ["pve1"], parents: ["pve2"] } };
export const YES = { yes: true, dryRun: false };
const OPTIONS = { withinMs: 8_000, comparesSettings: true };

export function story(title: string, layout: Layout, body: (sim: Simulator) => Promise<void>): void {
  const play = async (sim: Simulator) => {
    sim.interceptors.push((line) => (line.includes("--showformat") ? { stdout: "installed" } : undefined));
    playHostNetworks(sim);
    await body(sim);
  };
  test(title, () => simulate(layout, play));
}

/** Lets `doctor --fix` complete the setup, as `up` would have. */
export async function settle(sim: Simulator): Promise<void> {
  await sim.applySettings();
  await fix(sim);
  await sim.applySettings();
  expect(await alerts(sim)).toEqual([]);
}

export async function doctor(sim: Simulator, on = "pve1"): Promise<readonly Finding[]> {
  const { findings } = await sim.run(on, (cluster) => diagnoseCluster(cluster, OPTIONS.withinMs, OPTIONS));
  // The simulator has Debian's version of corosync.
  return findings.filter(({ id }) => id !== "old-corosync");
}

export function mark(command: "away" | "back", node: string) {
  return (cluster: Cluster, ui: Ui) =>
    setPlannedAbsence(cluster, { ...YES, nodes: [node], undo: command === "back" }, ui);
}

export function fix(sim: Simulator, on = "pve1") {
  return sim.run(on, (cluster, ui) => repairCluster(cluster, { ...OPTIONS, ...YES }, ui));
}

/** What the monitor's checks would alert about, without anybody running a command. */
export async function alerts(sim: Simulator, on = "pve1"): Promise<Finding[]> {
  const inspection = await sim.run(on, (cluster) => cluster.inspect({ withinMs: OPTIONS.withinMs }));
  return inspection ? diagnose(inspection.facts, CHECKS).filter(({ level }) => level !== "advice") : [];
}

export const idsOf = (findings: readonly Finding[]) => findings.map(({ id }) => id).sort();

export function only(findings: readonly Finding[], id: string): Finding {
  const [first, ...more] = findings.filter((one) => one.id === id);
  if (!first || more.length > 0) throw new Error(`expected one ${id} among ${idsOf(findings).join(", ")}`);
  return first;
}

/** Lets the timer run on all nodes, with these pauses between its runs. */
export async function timer(sim: Simulator, runs = 1, minutes = 5): Promise<void> {
  for (let run = 0; run < runs; run++) {
    sim.clock.leap(minutes);
    await sim.wait(40_000);
    await sim.applySettings();
  }
}
