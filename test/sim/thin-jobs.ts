import { waitFor } from "../../src/host/run.ts";
import { requestPart } from "../../src/parts/steps.ts";
import { guestOfJob } from "../../src/pve/replication/jobs.ts";
import { readThinStates } from "../../src/pve/replication/thin-state.ts";
import { thinPart } from "../../src/storage/thin/part.ts";
import type { Simulator } from "./simulator.ts";

/* Proxmox cannot replicate LVM-thin, so such a guest gets its jobs and replicas from tailmox's own code. */

export async function addThinReplica(
  sim: Simulator,
  guest: string,
  target: string,
  schedule: string,
): Promise<void> {
  const source = ownerOf(sim, guest);
  await sim.run(source, async ({ here, replication }) => {
    await replication.create(here, { guest, target }, "thin");
    const id = (await replication.jobs(guest)).find((job) => job.target === target)?.id ?? "";
    await replication.update(here, id, { schedule });
    await replication.run(here, id);
    await replication.setEnabled([id], true);
  });
  for (const name of [source, target]) await sim.run(name, ({ here }) => requestPart(thinPart, here));
}

export function runThinJob(sim: Simulator, id: string): Promise<void> {
  return sim.run(ownerOf(sim, guestOfJob(id)), ({ here, replication }) => replication.run(here, id));
}

/** Leaves the run to tailmox's scheduler, which may have reasons not to start it. */
export async function runAsDue(sim: Simulator, id: string): Promise<void> {
  const source = ownerOf(sim, guestOfJob(id));
  await sim.runUntilKilled(source, Infinity, async ({ here, replication }) => {
    const job = (await replication.jobs()).find((one) => one.id === id);
    if (!job) return;
    await replication.scheduleNow(here, id);
    await waitFor(
      70_000,
      2_000,
      async () => (await readThinStates(here, job.guest))[job.target]?.last_try !== 0,
    );
  });
}

function ownerOf({ nodes }: Simulator, guest: string): string {
  return nodes.find(({ canWrite, db, name }) => canWrite && db.guests.get(guest)?.node === name)?.name ?? "";
}
