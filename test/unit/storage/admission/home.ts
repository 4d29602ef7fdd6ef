import { changeSetting } from "../../../../src/settings/change.ts";
import { readKnownSettings } from "../../../../src/settings/list.ts";
import { blocksOfData } from "../../../sim/guest-writes.ts";
import { type GuestSpec, type Layout, type Simulator, simulate } from "../../../sim/simulator.ts";
import { thinPoolOn } from "../../../sim/thin-pools.ts";
import { limitUplinks } from "../../../sim/uplink.ts";
import { PAIR } from "../thin/service/simulated.ts";

export const [MINUTE, HOUR] = [60_000, 3_600_000];

/** The guests run on pve1, and have current replicas on pve2. The pools have 140 GB, and the uplinks 20 Mbit/s. */
export function atHome(
  guests: Readonly<Record<string, GuestSpec>>,
  story: (sim: Simulator) => Promise<void>,
  layout: Layout = PAIR,
): Promise<void> {
  return simulate(layout, async (sim) => {
    for (const node of sim.nodes)
      if (node.hasZfsPool) node.zfsPools.set("rpool", { totalBytes: 140e9, otherBytes: 0 });
      else thinPoolOn(node).dataBytes = 140e9;
    for (const [id, spec] of Object.entries(guests))
      await sim.addGuest(id, { replicas: ["pve2"], schedule: "*/15", ...spec });
    await sim.wait(2 * MINUTE);
    limitUplinks(sim, 20);
    await story(sim);
  });
}

/** The guest writes this much to its first disk. Returns the last write. */
export function add(sim: Simulator, id: string, bytes: number): string {
  const blocks = blocksOfData(sim, bytes, Math.max(Math.min(bytes, 20e6), bytes / 100));
  for (const { running } of sim.nodes)
    for (const disk of running.get(id)?.slice(0, 1) ?? []) disk.data = [...disk.data, ...blocks];
  return blocks.at(-1) ?? "";
}

/** Whether a complete version on the node has this write. */
export function hasArrived(sim: Simulator, write: string | undefined, node = "pve2"): boolean {
  return sim.whereIs(write).some((place) => place.startsWith(`${node}:`) && !place.includes("tmxpart_"));
}

/** Returns how long it has taken. */
export async function untilArrived(sim: Simulator, write: string, withinMs: number, node = "pve2") {
  const startMs = sim.clock.monotonic();
  while (!hasArrived(sim, write, node)) {
    if (sim.clock.monotonic() - startMs > withinMs) throw new Error(`${write} has not arrived in time`);
    await sim.wait(5_000);
  }
  return sim.clock.monotonic() - startMs;
}

/** Lets each guest write this much every 10 s until `isOver`. Returns the greatest age that its replica has had, in seconds. */
export async function worstAges(
  sim: Simulator,
  bytes: Readonly<Record<string, number>>,
  isOver: () => boolean,
) {
  const guests = Object.keys(bytes).map((id) => ({ id, worst: 0, unsent: [] as [string, number][] }));
  for (const startMs = sim.clock.monotonic(); !isOver() && sim.clock.monotonic() - startMs < 5 * HOUR;) {
    for (const guest of guests) {
      const { id, unsent } = guest;
      // The replica may lack anything that was written after the write before the oldest unsent one.
      guest.worst = Math.max(guest.worst, (sim.clock.monotonic() - (unsent[0]?.[1] ?? Infinity)) / 1_000);
      while (unsent[0] && hasArrived(sim, unsent[0][0])) unsent.shift();
      unsent.push([add(sim, id, bytes[id] ?? 0), sim.clock.monotonic() - 10_000]);
    }
    await sim.wait(10_000);
  }
  return Object.fromEntries(guests.map(({ id, worst }) => [id, worst]));
}

/** Runs `tailmox config set`, or `config unset`. */
export function setLimit(sim: Simulator, value: string | undefined, key = "transfer-limit") {
  return sim.run("pve1", async (cluster, ui) => {
    const found = (await readKnownSettings(cluster)).known.find(({ setting }) => setting.key === key);
    if (!found) throw new Error(`there is no setting ${key}`);
    return changeSetting(cluster, found, value, { yes: true, dryRun: false }, ui);
  });
}
