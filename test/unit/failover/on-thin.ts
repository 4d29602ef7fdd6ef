import { expect, test } from "bun:test";
import { basename } from "node:path/posix";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import { THIN_JOBS_FILE } from "../../../src/pve/files/job-files.ts";
import { type GuestSpec, type Layout, type Simulator, simulate } from "../../sim/simulator.ts";
import { lvsOn } from "../../sim/thin-pools.ts";

export const THIN: Layout = { nodes: 2, qdevice: true, storage: "thin" };
export const JOB = "100-thin0";
export const DISKS = ["vm-100-disk-0", "vm-100-disk-1"];

export function it(title: string, body: (sim: Simulator) => Promise<void>, layout = THIN): void {
  test(title, () => simulate(layout, body));
}

/** Guest 100 has two disks on pve1, and writes to both before and after its last sync to pve2. */
export async function addWritten(sim: Simulator, spec: GuestSpec = {}) {
  await sim.addGuest("100", { replicas: ["pve2"], disks: ["local-lvm", "local-lvm"], ...spec });
  const synced = sim.write("100");
  await sim.runJob(JOB);
  return { synced, unsynced: sim.write("100") };
}

export async function on(sim: Simulator, name: string, command: string): Promise<void> {
  const node = sim.node(name);
  await sim.exec(node, node.system, command.split(" "));
}

/** A node's volumes other than versions, with "kept" for the name of any record. */
export function disksOn(sim: Simulator, name: string): string[] {
  return lvsOn(sim.node(name))
    .map((path) => basename(path).replace(/kept-100-\d+-\d+/, "kept"))
    .filter((lv) => !lv.startsWith("tmx_"));
}

/** The last write on each disk of the running guest. */
export function dataOn(sim: Simulator, name: string) {
  return sim
    .node(name)
    .running.get("100")
    ?.map(({ data }) => data.at(-1));
}

export async function bootAndSave(sim: Simulator, name = "pve1"): Promise<void> {
  await sim.boot(name);
  await sim.wait(45_000);
}

export function expectSaved(sim: Simulator, writes: readonly (string | undefined)[], node = "pve1"): void {
  for (const write of writes) expect(sim.whereIs(write).join()).toContain(`${node}:kept-100-`);
  expect(sim.node(node).read(THIN_JOBS_FILE)).not.toContain("disable");
}

/** What `doctor` advises for a guest that is off. */
export async function adviceToStart(sim: Simulator): Promise<string[]> {
  const { findings } = await sim.run("pve2", (cluster) => diagnoseCluster(cluster, 8_000));
  return findings.flatMap(({ id, fix }) => (["guest-diskless", "guest-off"].includes(id) ? fix : []));
}

/** Cuts a node's power just before its `count`th change to LVM. The result says whether it has come to that. */
export function cutPowerAt(sim: Simulator, name: string, count: number): () => boolean {
  let seen = 0;
  sim.interceptors.push((line) => {
    if (!line.startsWith(`${name}: lvm.pl`) || ++seen !== count) return undefined;
    sim.node(name).crash();
    return { exitCode: 255 };
  });
  return () => seen >= count;
}
