import { applySettings } from "../../../src/settings/apply.ts";
import type { Applied } from "../../../src/state/records/applied.ts";
import type { Simulator } from "../simulator.ts";
import type { SimNode } from "../world.ts";

/** Plays tailmox-config.timer on each node, whatever else is going on. Returns the function that stops it. */
export function startTimers(sim: Simulator, everyS: number): () => void {
  const timers = sim.nodes.map((node, index) => ({
    node,
    bootedMs: node.bootedMs,
    // Some nodes run at the same moment.
    dueMs: sim.clock.monotonic() + 6_000 * (index % 2) + 300 * everyS,
  }));
  return sim.clock.every(2_000, () => {
    const nowMs = sim.clock.monotonic();
    for (const timer of timers) {
      const { node } = timer;
      // corosync takes 8 s, so the first run after a boot comes before, at or after the new membership.
      if (timer.bootedMs !== node.bootedMs)
        Object.assign(timer, { bootedMs: node.bootedMs, dueMs: nowMs + (nowMs % 14_000) });
      if (!node.isOn || nowMs < timer.dueMs) continue;
      timer.dueMs = nowMs + 1_000 * everyS;
      void runStep(sim, node);
    }
  });
}

/** Runs the step once, and kills it after so many changes. It never throws, and records a bug as a defect. */
export async function runStep(sim: Simulator, node: SimNode, changes = Infinity): Promise<Applied["parts"]> {
  try {
    const outcome = await sim.runUntilKilled(node.name, changes, (cluster) => applySettings(cluster), {
      isService: true,
    });
    const parts = outcome === "killed" ? [] : outcome.result.parts;
    for (const { id, done, error, waiting, pending } of parts) {
      const news = [
        ...done,
        error && `FAILED: ${error.what}: ${error.likely}`,
        pending.length > 0 && waiting,
      ];
      for (const line of news.filter(Boolean)) sim.log.push(`(step) ${node.name}, ${id}: ${line}`);
      if (error?.likely.includes("a bug in tailmox"))
        throw new Error(`the part ${id} has crashed: ${error.what}`);
    }
    return parts;
  } catch (error) {
    sim.defects.push(error);
    return [];
  }
}
