import { expect } from "bun:test";
import { comparePass } from "../../../src/failover/unreplicated/holds.ts";
import type { RunResult } from "../../../src/host/run.ts";
import { REPLICATION_STATE } from "../../../src/pve/replication/state.ts";
import { REPLICATED_FILE } from "../../../src/state/records/hold-units.ts";
import { moveConfig } from "../../sim/programs/guests.ts";
import { JOBS } from "../../sim/programs/replication.ts";
import { addSnapshot, POOL } from "../../sim/programs/zfs.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import type { Volume } from "../../sim/world.ts";

/* These tests set up ZFS states directly, so they run without tailmox-protect.service. */

export const LAYOUT = { isProtected: false };
export const DISK = "vm-100-disk-0";
export const PIN = "tailmox-lost-1";
/** The snapshot that job 100-0 takes at a time. */
export const synced = (time: number) => `__replicate_100-0_${time}__`;
/** The snapshots of a volume, each with the number of writes before it. A name is also its guid. */
type Snapshots = Readonly<Record<string, number>>;
export const UNCHANGED = { [synced(1000)]: 9, [PIN]: 0 };
export const CHANGED = { [synced(1000)]: 9, [PIN]: 4 };

export function addVolume(sim: Simulator, node: string, snapshots: Snapshots, name = DISK): Volume {
  const volume: Volume = { data: [], snapshots: [] };
  for (const [snapshot, writes] of Object.entries(snapshots)) {
    const data = [...volume.data, ...Array<string>(writes).fill(snapshot)];
    const { holds } = addSnapshot(volume, { name: snapshot, guid: snapshot, data });
    if (/^(?:tailmox-lost|recv)-/.test(snapshot)) holds.add("tailmox");
  }
  sim.node(node).volumes.set(`${POOL}/${name}`, volume);
  return volume;
}

export interface Setup {
  /** The default is pve2, with a job to pve1. */
  readonly home?: string;
  readonly targets?: readonly string[];
  readonly config?: string;
  readonly disk?: string;
}

/** VM 100 has a disk on pve2 that was synced at time 1000, and pve1 has just booted with these snapshots. */
export function prepare(sim: Simulator, snapshots: Snapshots, setup: Setup = {}): Volume {
  const { home = "pve2", targets = ["pve1"], config = "", disk = DISK } = setup;
  const pve1 = sim.node("pve1");
  pve1.write(`/etc/pve/nodes/${home}/qemu-server/100.conf`, `scsi0: local-zfs:${DISK}\n${config}`);
  pve1.write(JOBS, targets.map((to) => `local: 100-0\n\ttarget ${to}\n\tsource ${home}\n`).join(""));
  pve1.write(REPLICATED_FILE, `pool ${POOL}\n`);
  answer(sim, /systemctl start tailmox-takeover/, {});
  addVolume(sim, "pve2", { [synced(1000)]: 9 }, disk);
  return addVolume(sim, "pve1", snapshots, disk);
}

export function booted(
  snapshots: Snapshots,
  setup: Setup,
  body: (sim: Simulator, volume: Volume) => Promise<void>,
) {
  return simulate(LAYOUT, (sim) => body(sim, prepare(sim, snapshots, setup)));
}

export function answer(sim: Simulator, command: RegExp, result: Partial<RunResult>): void {
  sim.interceptors.push((line) => (command.test(line) ? result : undefined));
}

export function setJobState(sim: Simulator, state: object): void {
  sim.node("pve2").write(REPLICATION_STATE, JSON.stringify({ 100: { "local/pve1": state } }));
}

/** Makes a node believe that `owner` has VM 100, until the returned function is called. */
export function claimGuest(sim: Simulator, name: string, owner = name): () => void {
  const node = sim.node(name);
  const { db } = node;
  node.db = db.clone();
  moveConfig(node, "100", owner);
  return () => Object.assign(node, { db });
}

export function hasHold(sim: Simulator, node: string): boolean {
  const snapshots = [...sim.node(node).volumes.values()].flatMap((volume) => volume.snapshots);
  return snapshots.some(({ holds }) => holds.has("tailmox"));
}

/** Runs one pass on pve1, and returns what became of its hold. */
export async function outcome(sim: Simulator): Promise<string> {
  const [held] = (await sim.run("pve1", comparePass)) ?? [];
  expect(hasHold(sim, "pve1")).toBe(held !== undefined);
  return held ? `${held.state}: ${held.reason}` : "released";
}
