import { expect, spyOn, test } from "bun:test";
import { UserError } from "../../../src/errors.ts";
import * as interrupt from "../../../src/host/interrupt.ts";
import type { RunResult } from "../../../src/host/run.ts";
import { usableState } from "../../../src/host/state-file.ts";
import { UPGRADE_RECORD, UPGRADE_STATE } from "../../../src/state/records/upgrade.ts";
import { type UpgradeOptions, upgradeCluster } from "../../../src/upgrade/upgrade.ts";
import { LOADER, offerKernel } from "../../sim/programs/upgrade.ts";
import { type Layout, type Simulator, simulate } from "../../sim/simulator.ts";

export const OPTIONS = {
  command: "upgrade",
  move: [],
  acceptRisks: [],
  waitMs: 1_200_000,
  yes: true,
  dryRun: false,
};
export const APT = /systemd-run .*dist-upgrade/;
export const REBOOT_ORDER = /systemctl reboot$/;
export const BOTH_GUESTS = ["200 pve2", "201 pve2"];

/** pve2 has a new kernel to install and two guests that do not start at boot. The first has a replica on `replica`. */
export async function prepare(sim: Simulator, replica = sim.nodes.at(2)?.name ?? "pve1"): Promise<void> {
  offerKernel(sim.node("pve2"));
  await addGuest(sim, "200", { config: "startup: order=1,down=30\n", replicas: [replica] });
  await addGuest(sim, "201", { config: "startup: order=2\n" });
  sim.log.length = 0;
}

/** Adds a guest, by default to pve2. It starts at boot only if its `config` says so. */
export async function addGuest(sim: Simulator, id: string, spec: Parameters<Simulator["addGuest"]>[1] = {}) {
  await sim.addGuest(id, { on: "pve2", ...spec });
  const node = sim.node(spec.on ?? "pve2");
  const path = node.db.guests.get(id)?.path ?? "";
  node.write(path, node.read(path)?.replace("onboot: 1\n", ""));
}

/** A test on a cluster that `prepare` has set up. */
export function scenario(title: string, body: (sim: Simulator) => Promise<void>, layout: Layout = {}): void {
  test(title, () => simulate(layout, (sim) => prepare(sim).then(() => body(sim))));
}

export function upgrade(sim: Simulator, options: Partial<UpgradeOptions> = {}, on = "pve1") {
  return sim.run(on, (cluster, ui) => upgradeCluster(cluster, { ...OPTIONS, ...options }, ui));
}

/** The error with which the run has to end. */
export async function failure(sim: Simulator, options: Partial<UpgradeOptions> = {}): Promise<UserError> {
  const ended = await upgrade(sim, options).catch((error: unknown) => error);
  if (ended instanceof UserError) return ended;
  throw ended instanceof Error ? ended : new Error(`it succeeded: ${JSON.stringify(ended)}`);
}

type Reply = Partial<RunResult>;

/** Calls `hook` for each command that matches "NODE: ARGV". If it returns a reply, the command is not run. */
export function on(sim: Simulator, pattern: RegExp, hook: Reply | (() => Reply | undefined)): void {
  sim.interceptors.unshift((line) =>
    pattern.test(line) ? (typeof hook === "function" ? hook() : hook) : undefined,
  );
}

/** Calls `action` when the first matching command is about to run. */
export function once(sim: Simulator, pattern: RegExp, action: () => unknown): void {
  let isDone = false;
  on(sim, pattern, () => {
    if (!isDone) action();
    isDone = true;
    return undefined;
  });
}

/** The real flag cannot be reset, and would end all later tests in this process. The caller restores the mock. */
export function pressCtrlC(): void {
  spyOn(interrupt, "assertNotStopped").mockImplementation(() => {
    throw interrupt.interrupted("between");
  });
}

/** Such as ["200 pve2"]. */
export function running(sim: Simulator): string[] {
  return sim.nodes.flatMap((node) => [...node.running.keys()].map((id) => `${id} ${node.name}`)).sort();
}

/** The nodes that have rebooted, in their order. */
export function reboots(sim: Simulator): string[] {
  return sim.logged(/\(reboot\)/).map((line) => line.split(":")[0] ?? "");
}

export function checkpoint(sim: Simulator) {
  return usableState(UPGRADE_STATE, sim.node("pve1").read(UPGRADE_RECORD));
}

/** No node has rebooted, every guest runs where it belongs, and pve2's HA and boot loader are as before. */
export function expectUntouched(sim: Simulator): void {
  const pve2 = sim.node("pve2");
  expect(reboots(sim)).toEqual([]);
  expect(running(sim)).toEqual([...pve2.db.guests].map(([id, { node }]) => `${id} ${node}`).sort());
  expect([pve2.stopped.has("pve-ha-lrm"), pve2.read(LOADER)]).toEqual([false, undefined]);
}
