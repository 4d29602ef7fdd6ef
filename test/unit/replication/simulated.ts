import { expect } from "bun:test";
import type { Cluster } from "../../../src/cluster/cluster.ts";
import { poll } from "../../../src/host/run.ts";
import type { Ui } from "../../../src/host/ui.ts";
import { removeReplicas, replicateGuests } from "../../../src/replication/replicate.ts";
import { QUEUE_FILE } from "../../../src/state/records/initial-syncs.ts";
import { JOBS } from "../../sim/programs/replication.ts";
import { volumeOn } from "../../sim/programs/zfs.ts";
import type { Simulator } from "../../sim/simulator.ts";

/* Unless a test says otherwise, guest 100 is on pve1 and its replica is on pve2. */

export const DISK = "rpool/data/vm-100-disk-0";
const REQUEST = { guests: ["100"], target: "pve2", command: "replicate", yes: true, dryRun: false };

export function replicate(options: Partial<Parameters<typeof replicateGuests>[1]> = {}) {
  return (cluster: Cluster, ui: Ui) =>
    replicateGuests(cluster, { ...REQUEST, limitMbit: 80, ...options }, ui);
}

export function remove(options: Partial<Parameters<typeof removeReplicas>[1]> = {}) {
  return (cluster: Cluster, ui: Ui) => removeReplicas(cluster, { ...REQUEST, keep: false, ...options }, ui);
}

export const jobsText = (sim: Simulator) => sim.node("pve1").read(JOBS) ?? "";
export const queueText = (sim: Simulator) => sim.node("pve1").read(QUEUE_FILE);
export const diskOn = (sim: Simulator, node: string) => volumeOn(sim.node(node), DISK);
export const snapshotsOn = (sim: Simulator, node: string) =>
  diskOn(sim, node).snapshots.map(({ name }) => name);

export async function until(isMet: () => boolean): Promise<void> {
  expect(await poll(1_200_000, 100, async () => isMet() || undefined)).toBe(true);
}

export const untilSynced = (sim: Simulator) => until(() => queueText(sim) === undefined);

/** Runs `action` just before the first command that matches. */
export function before(sim: Simulator, command: RegExp, action: () => unknown): void {
  let isDone = false;
  sim.interceptors.push((line) => {
    if (isDone || !command.test(line)) return undefined;
    isDone = true;
    action();
    return undefined;
  });
}

/** Writes to the replica, as a guest that ran on pve2 would have done. */
export function writeOnTarget(sim: Simulator): string {
  const disk = diskOn(sim, "pve2");
  disk.data = [...disk.data, "only on pve2"];
  return "only on pve2";
}

/** Moves the guest's configuration, without migrating its disks. */
export function reassign(sim: Simulator, to: string): void {
  const [node, path] = [sim.node("pve1"), "qemu-server/100.conf"];
  node.write(`/etc/pve/nodes/${to}/${path}`, node.read(`/etc/pve/nodes/pve1/${path}`));
  node.write(`/etc/pve/nodes/pve1/${path}`, undefined);
}
