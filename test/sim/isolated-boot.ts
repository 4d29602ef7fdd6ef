import { formatState } from "../../src/host/state-file.ts";
import { SETTINGS_STATE } from "../../src/state/records/settings.ts";
import { START_WITHOUT_QUORUM, type StartMode } from "../../src/state/settings/keys.ts";
import { parseSettings } from "../../src/state/settings/settings.ts";
import { OFFLINE_ISLAND } from "./programs/linux.ts";
import type { Simulator } from "./simulator.ts";
import type { SimNode } from "./world.ts";

/* What tests of the setting start-without-quorum share. */

export function storeSettings(node: SimNode, values: Record<string, string>): void {
  const settings = { ...Object.fromEntries(parseSettings(node.read(SETTINGS_STATE.path)).texts), ...values };
  node.write(SETTINGS_STATE.path, formatState(SETTINGS_STATE, { settings }));
}

/** Stores the setting, lets the timer apply it, and flushes /etc/pve. */
export async function setStartMode(sim: Simulator, mode: StartMode): Promise<void> {
  storeSettings(sim.nodes.find(({ canWrite }) => canWrite) ?? sim.node("pve1"), {
    [START_WITHOUT_QUORUM.key]: mode,
  });
  await sim.applySettings();
  for (const node of sim.nodes) node.sync();
}

/** Only these nodes are without internet from now on. */
export async function cutInternet(sim: Simulator, ...names: readonly string[]): Promise<void> {
  for (const node of sim.nodes) node.island = names.includes(node.name) ? OFFLINE_ISLAND + node.id : 0;
  sim.networkChanged();
  await sim.wait(10_000);
}

/** Cuts the node's power if it is on, and boots it without contact. `sim.partition()` lets the sites meet. */
export async function bootIsolated(sim: Simulator, name: string, waitMs = 60_000): Promise<void> {
  sim.node(name).crash();
  await sim.partition(name);
  sim.node(name).boot();
  await sim.wait(waitMs);
}
