/** These stories make tailmox write each of its names, tags and holds, and keep the pools for later releases to read. */

import { z } from "zod";
import { readSetup } from "../../src/pve/guests/guest.ts";
import { driver } from "../../src/storage/disks.ts";
import { editConfig } from "../sim/programs/guest-tasks.ts";
import { moveConfig } from "../sim/programs/guests.ts";
import { slowLinks } from "../sim/programs/zfs-streams.ts";
import type { Layout, Simulator } from "../sim/simulator.ts";
import { createLv, lvOn, lvsOn, removeLv } from "../sim/thin-pools.ts";
import type { Answer } from "./command-line.ts";
import type { Stage, Story } from "./play.ts";

export const MINUTE = 60_000;
export const JOB = "100-thin0";
export const TWO_SITES: Layout = {
  nodes: 2,
  qdevice: true,
  storage: "thin",
  namedSites: { home: ["pve1"], parents: ["pve2"], rented: ["qdevice"] },
};
export const TWO_ZFS_SITES: Layout = { ...TWO_SITES, storage: "zfs" };
export const ZFS_JOB = "100-0";
const THREE_NODES: Layout = { storage: "thin" };

export async function byHand(sim: Simulator, name: string, line: string): Promise<void> {
  await sim.exec(sim.node(name), sim.node(name).system, line.split(" "));
}

/** The name under which a restore has saved the guest's former state. */
export function savedBy({ json }: Answer): string {
  return z.object({ result: z.object({ saved: z.string() }) }).parse(json).result.saved;
}

const jobOf = (sim: Simulator) => (sim.node("pve1").hasZfsPool ? ZFS_JOB : JOB);

/** Guest 100 has two disks on pve1, a scheduled point, the snapshot "one", and a replica on pve2. */
async function addHistory({ sim, tailmox }: Stage): Promise<void> {
  const storage = sim.node("pve1").hasZfsPool ? "local-zfs" : "local-lvm";
  await sim.addGuest("100", { replicas: ["pve2"], disks: [storage, storage] });
  sim.write("100");
  await tailmox("pve1", "config set restore-points keep-daily=2 --yes");
  await sim.applySettings();
  await sim.wait(MINUTE);
  sim.write("100");
  await byHand(sim, "pve1", "qm snapshot 100 one");
  sim.write("100");
  await sim.runJob(jobOf(sim));
}

async function failover(stage: Stage): Promise<void> {
  const { sim, scene, tailmox, keep } = stage;
  scene("replicated");
  await addHistory(stage);
  sim.write("100");
  keep();

  scene("failed over");
  await sim.crash("pve1");
  await tailmox("pve2", "failover pve1 --yes");
  sim.write("100");
  keep();

  scene("returned");
  await sim.boot("pve1");
  await sim.wait(2 * MINUTE);
  keep();

  scene("undone");
  await tailmox("pve2", "failback 100 --undo --yes");
}

async function restore(stage: Stage): Promise<void> {
  const { sim, scene, tailmox, keep } = stage;
  scene("restored");
  await addHistory(stage);
  await byHand(sim, "pve1", "qm snapshot 100 two");
  sim.write("100");
  const saved = savedBy(await tailmox("pve1", "restore 100 one --yes"));
  await sim.runJob(jobOf(sim));
  keep();

  // The saved data and its snapshot have to follow the guest to the other node.
  scene("restored elsewhere");
  await tailmox("pve1", "restore 100 one --delete --yes");
  await tailmox("pve1", "migrate 100 pve2 --yes");
  await tailmox("pve2", `restore 100 ${saved} --yes`, "restore 100 SAVED --yes");
}

async function faults({ sim, scene, tailmox, keep }: Stage): Promise<void> {
  await sim.addGuest("100", { replicas: ["pve2"] });
  const pve2 = sim.node("pve2");

  scene("interrupted sync");
  for (let count = 0; count < 4; count++) sim.write("100");
  slowLinks.add(sim);
  const syncing = sim.runJob(JOB);
  await sim.wait(30_000);
  keep();
  slowLinks.delete(sim);
  await syncing;

  scene("damaged replica");
  for (const volume of lvsOn(pve2).map((path) => lvOn(pve2, path))) volume.data = volume.data.with(0, "rot");
  await sim.run("pve2", async (cluster) =>
    driver.verify(cluster, await readSetup(await cluster.config(), "100"), "pve2", async () => false),
  );
  keep();

  scene("failed sync");
  sim.write("100");
  sim.interceptors.push((line) => (line.startsWith("pve2: lvm.pl") ? { exitCode: 5 } : undefined));
  await sim.runJob(JOB).catch(() => undefined);
  sim.interceptors.pop();
  await tailmox("pve1", "replicate");
  keep();
}

/** The replica is all that is left of a guest that the owner has moved by hand. */
async function emptyDisks(stage: Stage): Promise<void> {
  const { sim, scene, keep } = stage;
  scene("saved replica");
  await addHistory(stage);
  for (const line of ["qm stop 100", "qm delsnapshot 100 one"]) await byHand(sim, "pve1", line);
  for (const path of lvsOn(sim.node("pve1"))) removeLv(sim.node("pve1"), path);
  moveConfig(sim.node("pve3"), "100", "pve3");
  for (const index of [0, 1]) createLv(sim.node("pve3"), `pve/vm-100-disk-${index}`);
  await sim.runJob(JOB);
  keep();
}

/** Proxmox's own migration exchanges the names of the disks, and leaves tailmox's snapshots on the former node. */
async function migration({ sim }: Stage): Promise<void> {
  // The versions also note the task that has deleted an earlier guest with this VMID.
  await sim.addGuest("100", { running: false });
  await byHand(sim, "pve1", "qm destroy 100");
  await sim.addGuest("100", { replicas: ["pve2"], disks: ["local-lvm", "local-lvm"] });
  const disk = (number: number) => `local-lvm:vm-100-disk-${number},size=1G`;
  editConfig(sim.node("pve1"), "100", { scsi0: disk(1), scsi1: disk(0) });
  sim.write("100");
  await sim.runJob(JOB);
  await byHand(sim, "pve1", "qm migrate 100 pve3 --online --with-local-disks");
  await sim.runJob(JOB);
}

async function deletion(stage: Stage): Promise<void> {
  const { sim, scene, tailmox, keep } = stage;
  scene("deleted");
  await addHistory(stage);
  for (const line of ["qm stop 100", "qm destroy 100 --purge"]) await byHand(sim, "pve1", line);
  await sim.wait(5 * MINUTE);
  keep();
  await tailmox("pve2", "restore 100 --yes");
}

export const POOL_STORIES: Readonly<Record<string, Story>> = {
  "pool-failover": { layout: TWO_SITES, tell: failover },
  "pool-restore": { layout: TWO_SITES, tell: restore },
  "pool-faults": { layout: TWO_SITES, tell: faults },
  "pool-empty-disks": { layout: THREE_NODES, tell: emptyDisks },
  "pool-migration": { layout: THREE_NODES, tell: migration },
  "pool-deletion": { layout: TWO_SITES, tell: deletion },
  "zfs-failover": { layout: TWO_ZFS_SITES, tell: failover },
  "zfs-restore": { layout: TWO_ZFS_SITES, tell: restore },
  "zfs-deletion": { layout: TWO_ZFS_SITES, tell: deletion },
};
