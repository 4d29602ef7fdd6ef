import { expect } from "bun:test";
import { nameOf } from "../../../src/state/records/failovers.ts";
import { GUEST_COPIES } from "../../../src/state/records/hold-units.ts";
import { JOBS } from "../../sim/programs/replication.ts";
import { POOL } from "../../sim/programs/zfs.ts";
import type { GuestSpec, Simulator } from "../../sim/simulator.ts";
import { records } from "../failover/on-simulator.ts";

/* Unless a test says otherwise, guest 100 is on pve1 and its replica is on pve2. */

export const DISK = `${POOL}/vm-100-disk-0`;
export const OLD = "smbios1: uuid=aaaa-1\n";
export const NEW = "smbios1: uuid=bbbb-2\n";
export const COMPARE = "tailmox-compare.service";

export function configOf(sim: Simulator): { readonly path: string; readonly text: string } {
  const node = sim.nodes.find(({ canWrite }) => canWrite) ?? sim.node("pve1");
  const path = node.db.guests.get("100")?.path ?? "";
  return { path, text: node.read(path) ?? "" };
}

/** Creates the guest, and replicates one write to each of its disks. */
export async function addOldGuest(sim: Simulator, spec: GuestSpec = {}) {
  const { replicas = ["pve2"] } = spec;
  await sim.addGuest("100", { config: OLD, ...spec, replicas });
  const writes = sim.write("100");
  for (const index of replicas.keys()) await sim.runJob(`100-${index}`);
  return { writes, text: configOf(sim).text };
}
export type OldGuest = Awaited<ReturnType<typeof addOldGuest>>;

export async function destroy(sim: Simulator, on = "pve1"): Promise<void> {
  const node = sim.node(on);
  node.running.delete("100");
  await sim.exec(node, node.system, ["qm", "destroy", "100", "--purge"]);
}

/** Like `addGuest`, but no time passes, and the job does not run. */
export function createAtOnce(
  sim: Simulator,
  { on = "pve1", disk = "vm-100-disk-0", target = "" } = {},
): void {
  const node = sim.node(on);
  node.volumes.set(`${POOL}/${disk}`, { data: ["new guest"], snapshots: [] });
  node.write(`/etc/pve/nodes/${on}/qemu-server/100.conf`, `${NEW}scsi0: local-zfs:${disk},size=1G\n`);
  if (target) node.write(JOBS, `local: 100-0\n\ttarget ${target}\n\tschedule 2099-01-01\n\tsource ${on}\n\n`);
}

export function formerFiles(sim: Simulator): string[] {
  return sim.nodes.flatMap((node) =>
    node.find(GUEST_COPIES).filter((path) => /\.(?:former|earlier)$/.test(path)),
  );
}

export function pinsOn(sim: Simulator, name: string): string[] {
  return [...sim.node(name).volumes.values()]
    .flatMap(({ snapshots }) => snapshots)
    .filter((one) => one.holds.size > 0 || /^(?:tailmox-lost|recv)-/.test(one.name))
    .map((one) => one.name);
}

export function savedConfigs(sim: Simulator): Record<string, string | undefined> {
  const node = sim.node("pve2");
  const directory = "/etc/pve/priv/tailmox-saved";
  return Object.fromEntries(node.list(directory).map((name) => [name, node.read(`${directory}/${name}`)]));
}

/** Expects that exactly these nodes have a complete record of the old guest, and that no work is left. */
export function expectSetAside(sim: Simulator, { writes, text }: OldGuest, nodes = ["pve2"]): void {
  const all = records(sim).toSorted((one, other) => one.lost.localeCompare(other.lost));
  const marks = { reason: "deleted", stage: "shown", failedBack: true, isUndone: true, pools: [POOL] };
  expect(all).toMatchObject(nodes.map((node) => ({ guest: "100", lost: node, keeper: node, ...marks })));
  expect(savedConfigs(sim)).toEqual(Object.fromEntries(all.map((one) => [`${nameOf(one)}.conf`, text])));
  expect(new Set(all.map(nameOf)).size).toBe(nodes.length);
  for (const record of all) {
    const { volumes } = sim.node(record.lost);
    const names = record.kept.map(({ dataset }) => dataset).sort();
    expect(names).toEqual(
      [...volumes.keys()].filter((name) => name.includes(`/kept-${nameOf(record)}-`)).sort(),
    );
    expect(names.map((name) => volumes.get(name)?.data.at(-1))).toEqual(writes);
    expect(pinsOn(sim, record.lost)).toEqual([]);
  }
  expect(formerFiles(sim)).toEqual([]);
}
