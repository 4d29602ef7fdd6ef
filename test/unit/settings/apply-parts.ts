import { expect } from "bun:test";
import type { Part } from "../../../src/parts/part.ts";
import { type ApplyOptions, applySettings } from "../../../src/settings/apply.ts";
import type { Simulator } from "../../sim/simulator.ts";

/** Runs only these parts, by default on all running nodes at once. Returns their problems' IDs and their errors. */
export function applyParts(sim: Simulator, parts: readonly Part[], ...nodes: string[]): Promise<string[]> {
  return apply(sim, { parts: parts.map(({ id }) => id) }, parts, nodes);
}

/** The same as the timer would do it, when no command has asked for them. */
export function applyUnasked(sim: Simulator, parts: readonly Part[]): Promise<string[]> {
  return apply(sim, {}, parts, []);
}

async function apply(
  sim: Simulator,
  options: ApplyOptions,
  parts: readonly Part[],
  nodes: readonly string[],
) {
  const names = nodes.length > 0 ? nodes : sim.nodes.filter(({ isOn }) => isOn).map(({ name }) => name);
  const runs = names.map((name) =>
    sim.run(name, (cluster) => applySettings(cluster, options, parts), { isService: true }),
  );
  return (await Promise.all(runs))
    .flatMap((applied) => applied.parts)
    .flatMap(({ problems, error, waiting }) => error?.what ?? waiting ?? problems.map(({ id }) => id));
}

export async function expectIdle(sim: Simulator, parts: readonly Part[]): Promise<void> {
  sim.log.length = 0;
  expect(await applyParts(sim, parts)).toEqual([]);
  // The network service and the protection keep working in the background.
  expect(sim.logged(/^(?!.*(?:\/run\/tailmox-network|holds.json|touch -c))/)).toEqual([]);
}
