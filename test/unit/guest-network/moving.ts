import { expect, test } from "bun:test";
import { formatState, parseState } from "../../../src/host/state-file.ts";
import {
  type Card,
  NETWORK_FILE,
  NETWORK_STATE,
  type NetworkTable,
} from "../../../src/state/records/network.ts";
import { NETWORK_UNIT } from "../../../src/state/records/network-status.ts";
import { advertisersOf, plugsOf } from "../../sim/guest-network.ts";
import {
  type GuestSpec,
  killAtEachChange,
  type Simulator,
  simulate,
  type Work,
} from "../../sim/simulator.ts";
import { prepare } from "../migrate/simulated.ts";

/* Guest 100 lives on pve1, which shares its LAN with pve3. pve2 and pve4 are at two other sites. */

export const SITES = { sites: [["pve1", "pve3"], ["pve2"]] };
export const THREE_SITES = { nodes: 4, qdevice: true, sites: [["pve1", "pve3"], ["pve2"], ["pve4"]] };
export const ADDRESS = "192.168.1.50";

/** Returns the guest's configuration at home. */
async function prepareEnabled(sim: Simulator, spec: GuestSpec = {}): Promise<string> {
  await prepare(sim, { address: ADDRESS, ...spec });
  await sim.enableNetwork();
  sim.log.length = 0;
  return configOf(sim);
}

export function scenario(
  title: string,
  spec: GuestSpec,
  body: (sim: Simulator, original: string) => Promise<void>,
  layout = SITES,
): void {
  test(title, () => simulate(layout, async (sim) => body(sim, await prepareEnabled(sim, spec))));
}

/** `killAtEachChange` for a command on pve3. The guest must never be on the LAN of another site. */
export function killMoves(
  spec: GuestSpec,
  body: (
    sim: Simulator,
    original: string,
    interrupted: (work: Work<unknown>) => Promise<void>,
  ) => Promise<void>,
): Promise<number> {
  return killAtEachChange(SITES, async (sim, interrupted) => {
    const original = await prepareEnabled(sim, spec);
    const exposure = watchExposure(sim);
    await body(sim, original, (work) => interrupted("pve3", work));
    expect(exposure).toEqual([]);
  });
}

export function configOf(sim: Simulator): string {
  const pve3 = sim.node("pve3");
  return pve3.read(pve3.db.guests.get("100")?.path ?? "") ?? "";
}

function tableOn(sim: Simulator): NetworkTable | undefined {
  return parseState(NETWORK_STATE, sim.node("pve3").read(NETWORK_FILE));
}

export function entryOf(sim: Simulator, key = "net0"): Card | undefined {
  return tableOn(sim)?.cards.find((one) => one.guest === "100" && one.key === key);
}

export function editTable(sim: Simulator, edit: (table: NetworkTable) => NetworkTable): void {
  const table = tableOn(sim);
  if (table) sim.node("pve3").write(NETWORK_FILE, formatState(NETWORK_STATE, edit(table)));
}

export async function expectOffsite(sim: Simulator, original: string, node = "pve2"): Promise<void> {
  expect(plugsOf(sim, "100")).toEqual([`${node}:tmx1`]);
  expect(configOf(sim)).toBe(original.replaceAll("bridge=vmbr0", "bridge=tmx1"));
  expect(entryOf(sim)?.offsite).toEqual({ original: /^net0: (.*)/m.exec(original)?.[1] ?? "" });
  await sim.wait(10_000);
  expect(advertisersOf(sim, ADDRESS)).toEqual([node]);
}

export async function expectAtHome(sim: Simulator, original: string, node = "pve1"): Promise<void> {
  expect(plugsOf(sim, "100")).toEqual([`${node}:vmbr0`]);
  expect(configOf(sim)).toBe(original);
  expect(entryOf(sim)).toMatchObject({ lan: 1, address: ADDRESS });
  expect(entryOf(sim)?.offsite).toBeUndefined();
  await sim.wait(10_000);
  expect(advertisersOf(sim, ADDRESS).filter((name) => name !== node)).toEqual([]);
}

/** Returns a list that gets an item whenever the guest is seen on the LAN of another site. */
export function watchExposure(sim: Simulator): string[] {
  const seen: string[] = [];
  const look = () => void seen.push(...plugsOf(sim, "100").filter((plug) => /^pve[24]:vmbr/.test(plug)));
  sim.interceptors.push(look);
  sim.clock.every(500, look);
  return seen;
}

/** The service of pve2 stops working, although systemd still reports it as active. */
export function killService(sim: Simulator): void {
  const process = sim.node("pve2").units.get(NETWORK_UNIT)?.process;
  if (process) process.isAlive = false;
}

/** Restarts pve2's service once guest 100 is there, so that the service does not connect the guest itself. */
export async function missArrival(sim: Simulator): Promise<void> {
  while (sim.node("pve2").db.guests.get("100")?.node !== "pve2") await sim.wait(500);
  await sim.wait(2_000);
  await sim.run("pve2", ({ here }) =>
    here.change({ what: "restart", undo: "" }, (writer) =>
      writer.run(["systemctl", "restart", NETWORK_UNIT]),
    ),
  );
}
