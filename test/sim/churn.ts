import { spyOn } from "bun:test";
import { formatState } from "../../src/host/state-file.ts";
import * as notify from "../../src/monitor/notify.ts";
import { SETTINGS_STATE } from "../../src/state/records/settings.ts";
import { owner, runSetup } from "../unit/setup/simulated.ts";
import { Routine, untilIdle } from "./days.ts";
import { blocksOfData } from "./guest-writes.ts";
import type { Monitors } from "./monitors.ts";
import { zfsFillOf } from "./pool-space.ts";
import { configOn } from "./programs/guests.ts";
import { simulateLinks } from "./programs/links.ts";
import { serveDashboards } from "./programs/monitor.ts";
import { type Simulator, simulate } from "./simulator.ts";
import { DEFAULT_POOL, thinPoolOn, usageOf } from "./thin-pools.ts";
import type { SimNode } from "./world.ts";

/* Two hosts whose pools are well filled, and whose guests overwrite their data. See docs/dev/testing.md#space-and-time. */

export { discard, grow, overwrite } from "./guest-writes.ts";

export interface PairOptions {
  readonly storage: "thin" | "zfs";
  /** The size of both pools, or of pve1's and pve2's. The default is 140 GB. */
  readonly poolBytes?: number | readonly [number, number];
  /** The bytes of data of the VMs 100, 101 and so on, which run on pve1. Each has one disk, with a quarter to spare. */
  readonly guests: readonly number[];
  /** It must divide an hour, or be whole hours that divide 12. The default is 6 hours. */
  readonly syncMinutes?: number;
  /** Settings that the owner has chosen before `setup`. */
  readonly settings?: Readonly<Record<string, string>>;
  /** Runs when the guests exist, before `setup`. */
  readonly beforeSetup?: (sim: Simulator) => unknown;
}

const GIB = 2 ** 30;
const routines = new WeakMap<Simulator, Routine>();

/** Plays `story` after `setup` with its defaults, and after the initial syncs from pve1 at home to pve2. */
export function livedInPair<T>(options: PairOptions, story: (sim: Simulator) => Promise<T>): Promise<T> {
  const { storage, poolBytes = 140e9, guests, syncMinutes = 360 } = options;
  return simulate({ nodes: 2, storage, namedSites: { home: ["pve1"], parents: ["pve2"] } }, async (sim) => {
    using _mail = spyOn(notify, "mailToRoot").mockReturnValue({ name: "mail", send: async () => undefined });
    serveDashboards(sim);
    simulateLinks(sim, { only: /^(?:tc|measure|cat -- \/sys|systemctl|corosync-cmap|sysctl)/ });
    for (const [index, node] of sim.nodes.entries())
      setPoolSize(node, [poolBytes, poolBytes].flat()[index] ?? 0);
    for (const [index, bytes] of guests.entries()) await addLivedInGuest(sim, String(100 + index), bytes);
    const schedule = syncMinutes < 60 ? `*/${syncMinutes}` : `*/${syncMinutes / 60}:00`;
    const sites = { "site.pve1": "home", "site.pve2": "parents" };
    const settings = { ...sites, "replicate-schedule": schedule, ...options.settings };
    sim.node("pve1").write(SETTINGS_STATE.path, formatState(SETTINGS_STATE, { settings }));
    await options.beforeSetup?.(sim);
    await sim.applySettings();
    await runSetup(sim, { guide: owner(sim), skip: ["qdevice", "test-failover"] });
    for (let round = 0; round < 3; round++) {
      await sim.applySettings();
      await sim.wait(60_000);
      await untilIdle(sim);
    }
    routines.set(sim, new Routine(sim, syncMinutes));
    // The mock has to outlast the story.
    return await story(sim);
  });
}

/** Adds a running VM with this much data to pve1. */
export async function addLivedInGuest(sim: Simulator, id: string, bytes: number): Promise<void> {
  await sim.addGuest(id);
  const node = sim.node("pve1");
  const gib = Math.ceil(bytes / 0.75 / GIB);
  for (const disk of node.running.get(id) ?? [])
    Object.assign(disk, { data: blocksOfData(sim, bytes), size: gib * GIB });
  const { path, text } = configOn(node, id);
  node.write(path, text.replace("size=1G", `size=${gib}G`));
}

function routineOf(sim: Simulator): Routine {
  const routine = routines.get(sim);
  if (!routine) throw new Error("this needs the cluster of livedInPair");
  return routine;
}

/**
 * Calls `eachPeriod` before each sync, with the number of whole days that have passed in this call. With `periodMinutes`,
 * the services act only that often, whatever the schedule.
 */
export function passDays(
  sim: Simulator,
  days: number,
  eachPeriod?: (day: number) => unknown,
  { periodMinutes }: { readonly periodMinutes?: number } = {},
): Promise<void> {
  return routineOf(sim).passDays(days, eachPeriod, periodMinutes);
}

export const monitorsOf = (sim: Simulator): Monitors => routineOf(sim).monitors;

/** The alerts so far, each with its title in the first line. Reminders, resolutions and weekly reports are left out. */
export function alertsOf(sim: Simulator): string[] {
  return monitorsOf(sim).sent.flatMap(({ kind, title, text }) =>
    kind === "alert" ? `${title}\n${text}` : [],
  );
}

export function setPoolSize(node: SimNode, totalBytes: number): void {
  if (node.hasZfsPool) node.zfsPools.set("rpool", { totalBytes, otherBytes: 0 });
  else thinPoolOn(node).dataBytes = totalBytes;
}

export const poolRecordOf = (node: SimNode) => node.recordOf(node.hasZfsPool ? "rpool" : DEFAULT_POOL);

/** From 0 to 1. */
export function fillOfPool(sim: Simulator, name: string): number {
  const node = sim.node(name);
  return node.hasZfsPool ? zfsFillOf(node) : usageOf(node).data;
}

/** It is 1 if a write has ever failed there. */
export function peakFill(sim: Simulator, name: string): number {
  return Math.max(fillOfPool(sim, name), poolRecordOf(sim.node(name)).peak);
}

/** The number of blocks that guests could not write. */
export const failedWrites = (sim: Simulator, name: string) => poolRecordOf(sim.node(name)).failedWrites;

/** What the node has sent since the beginning, in syncs and migrations. */
export function sentBytes(sim: Simulator, name: string): number {
  const { thinPools, zfsSentBytes } = sim.node(name);
  return [...thinPools.values()].reduce((sum, pool) => sum + pool.sentBytes, zfsSentBytes);
}

/** The long runs print what docs/dev/evidence/README.md quotes. `history` has each guest's mean, in days. */
export function printFigures(sim: Simulator, history: readonly number[]): void {
  if (!process.env.TAILMOX_FAULTS) return;
  const peaks = sim.nodes.map(({ name }) => `${(100 * peakFill(sim, name)).toFixed(1)} % on ${name}`);
  const days = history.map((one) => one.toFixed(1));
  const figures = [`peak ${peaks.join(", ")}`, `${days.join(", ")} days of history`];
  process.stdout.write(`${figures.join("; ")}; ${alertsOf(sim).length} alerts\n`);
}
