import { expect } from "bun:test";
import type { FailoverOptions } from "../../../src/failover/failover.ts";
import { addBackupStorage, addThinGuest, backUp, RESTORE_MS } from "../../sim/programs/backups.ts";
import type { Simulator, Work } from "../../sim/simulator.ts";
import { before, OPTIONS } from "./on-simulator.ts";
import { testFailover } from "./test-one-node.ts";

export const LAYOUT = { nodes: 2, qdevice: true };
export const FIREWALL = "/etc/pve/firewall/100.fw";
export const KINDS = [
  ["a VM from a file", "vm", "nfs"],
  ["a container", "ct", "nfs"],
  ["a VM live", "vm", "pbs"],
] as const;

/** Guest 100 writes once before its backup and once after it. Its firewall rules change in between. */
export async function backedUp(
  sim: Simulator,
  kind: "vm" | "ct" = "vm",
  type: "nfs" | "pbs" = "nfs",
  config = "",
) {
  const vault = addBackupStorage(sim, type);
  await addThinGuest(sim, "100", kind, config);
  const [saved] = sim.write("100");
  sim.node("pve1").write(FIREWALL, "old rules\n");
  backUp(sim, "100");
  await sim.wait(60_000);
  sim.node("pve1").write(FIREWALL, "new rules\n");
  const [unsaved] = sim.write("100");
  return { vault, saved, unsaved };
}

export function configOf(sim: Simulator, id = "100") {
  const { node, path = "" } = sim.node("pve2").db.guests.get(id) ?? {};
  return { node, text: sim.node("pve2").read(path) ?? "" };
}

export function editConfig(sim: Simulator, edit: (text: string) => string): void {
  sim.node("pve1").write(sim.node("pve1").db.guests.get("100")?.path ?? "", edit(configOf(sim).text));
}

export const volumesOn = (sim: Simulator, name: string) => [...sim.node(name).volumes.keys()].sort();
export const openDisks = (sim: Simulator) =>
  sim
    .node("pve2")
    .running.get("100")
    ?.map(({ data }) => data.at(-1));
export const said = (sim: Simulator) => sim.output.join("\n");

/** No spare guest, no volume or firewall file of one, and no unfinished record. */
export function expectNoLeftovers(sim: Simulator): void {
  const node = sim.node("pve2");
  expect([...node.find("/etc/pve"), ...node.volumes.keys()].filter((name) => /999998/.test(name))).toEqual(
    [],
  );
  expect(node.read("/etc/pve/tailmox-restores.json") ?? "").not.toContain('"vmid"');
}

export const rehearse =
  (options: Partial<FailoverOptions> = {}): Work<Awaited<ReturnType<typeof testFailover>>> =>
  (cluster, ui) =>
    testFailover(cluster, { ...OPTIONS, ...options, waitMs: 60_000 }, ui);

/** Calls `action` early in a live restore, when the failover has seen its VM run. */
export function whenLiveVmRuns(sim: Simulator, action: () => void): void {
  before(sim, /--live-restore/, () => sim.clock.after(RESTORE_MS / 10, action));
}
