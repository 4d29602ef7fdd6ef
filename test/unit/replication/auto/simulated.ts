import { expect } from "bun:test";
import { setting } from "../../../../src/pve/files/section-file.ts";
import { replicationPart } from "../../../../src/replication/index.ts";
import { replicateAutomatically } from "../../../../src/replication/replicate.ts";
import { applySettings } from "../../../../src/settings/apply.ts";
import { QUEUE_FILE } from "../../../../src/state/records/initial-syncs.ts";
import { AUTO_REPLICATE, REPLICATE_RATE } from "../../../../src/state/settings/keys.ts";
import { type SettingChange, writeSettings } from "../../../../src/state/settings/settings.ts";
import { jobsOf } from "../../../sim/programs/replication.ts";
import { type Layout, type Simulator, simulate, type Work } from "../../../sim/simulator.ts";
import { until } from "../simulated.ts";

/* Unless a test says otherwise, pve1 and pve2 are at one site and pve3 at another. */

export const TWO_SITES = { namedSites: { home: ["pve1", "pve2"], parents: ["pve3"] } };
export const TWO_TARGETS = { namedSites: { home: ["pve1"], parents: ["pve2", "pve3"] } };
export const CONSENT = { command: "replicate", yes: true, dryRun: false };
export const AUTO: readonly SettingChange[] = [
  [AUTO_REPLICATE, "on"],
  [REPLICATE_RATE, "80mbit"],
];

export function withAuto(body: (sim: Simulator) => Promise<void>, layout: Layout = TWO_SITES): Promise<void> {
  return simulate(layout, (sim) => set(sim, ...AUTO).then(() => body(sim)));
}

export function auto(options: Partial<Parameters<typeof replicateAutomatically>[1]> = {}): Work<unknown> {
  return (cluster, ui) => replicateAutomatically(cluster, { ...CONSENT, limitMbit: 80, ...options }, ui);
}

const members = (sim: Simulator) => sim.nodes.filter((node) => node.canWrite && !node.isStandalone);
const anyNode = (sim: Simulator) => members(sim)[0] ?? sim.node("pve1");

export function set(sim: Simulator, ...changes: readonly SettingChange[]): Promise<void> {
  return sim.run(anyNode(sim).name, ({ here }) => writeSettings(here, changes));
}

export const applyPart = (cluster: Parameters<Work<unknown>>[0]) =>
  applySettings(cluster, {}, [replicationPart]);

/** Runs this part on all nodes at once, as their timers would, and returns its findings. */
export async function tick(sim: Simulator) {
  const reports = await Promise.all(
    members(sim).map(({ name }) => sim.run(name, applyPart, { isService: true })),
  );
  const parts = reports.flatMap((report) => report.parts);
  expect(parts.flatMap(({ error, waiting }) => error ?? waiting ?? [])).toEqual([]);
  return parts.flatMap(({ problems }) => problems);
}

export const untilIdle = (sim: Simulator) =>
  until(() => members(sim).every((node) => !node.read(QUEUE_FILE)));

/** The findings that remain once the initial syncs have ended. */
export async function settle(sim: Simulator) {
  await tick(sim);
  await untilIdle(sim);
  return tick(sim);
}

/** Each job as its ID, followed by the values of these keys. */
export function jobs(sim: Simulator, keys = ["target"]): string[] {
  return jobsOf(anyNode(sim).db)
    .map((job) => [job.id, ...keys.flatMap((key) => setting(job, key) ?? [])].join(" "))
    .sort();
}

export const SETTINGS = ["target", "schedule", "rate", "disable"];

/** Runs a command as the owner would. */
export async function shell(sim: Simulator, node: string, line: string): Promise<void> {
  const [program = "", ...args] = line.split(" ");
  const result = await sim.run(node, ({ here }) =>
    here.change({ what: line, undo: "nothing" }, (writer) => writer.run([program, ...args])),
  );
  expect(result).toMatchObject({ exitCode: 0 });
}

export function editGuest(sim: Simulator, id: string, edit: (text: string) => string | undefined): void {
  const node = anyNode(sim);
  const path = node.db.guests.get(id)?.path ?? "";
  node.write(path, edit(node.read(path) ?? ""));
}

export const tagged = (text: string) => `${text}tags: web;tailmox-no-replica\n`;

/** A window of an hour that begins in two hours. */
export function laterWindow(sim: Simulator): string {
  const hour = new Date(sim.clock.now()).getHours();
  return `${(hour + 2) % 24}:00-${(hour + 3) % 24}:00`;
}
