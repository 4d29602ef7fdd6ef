import type { Cluster } from "../cluster/cluster.ts";
import { clock } from "../host/clock.ts";
import type { Host, Reader } from "../host/host.ts";
import { uninterrupted } from "../host/interrupt.ts";
import { removeService, type Service, startService, stopService } from "../host/service.ts";
import { readState } from "../host/state-file.ts";
import { syncNode } from "../pve/publish-address.ts";
import { isSameReplica } from "../pve/replication/jobs.ts";
import { replaceState } from "../state/records/access.ts";
import { type InitialSync, isWithin, QUEUE_STATE } from "../state/records/initial-syncs.ts";
import { UNDO_SYNC, union } from "../storage/replicas.ts";

export const SERVICE: Service = {
  unit: "tailmox-copy.service",
  command: "copy",
  description: "sends the initial syncs of guests to other nodes",
};

/** Reads the initial syncs that a node still has to send. Throws E_COPY_FAILED if the file is damaged. */
export async function readQueue(host: Reader): Promise<InitialSync[]> {
  return (await readState(host, QUEUE_STATE))?.copies ?? [];
}

/** Whether stopping this node's service would interrupt nothing. */
export async function areSyncsWaiting(cluster: Cluster): Promise<boolean> {
  for (const { stage, trouble, only, target, cancelled } of await readQueue(cluster.here)) {
    if (cancelled) continue;
    const isHeldUp = trouble !== undefined || !isWithin(only, new Date(clock.now()));
    const isDue = stage === "handing over" || (stage === "queued" && !isHeldUp);
    if (stage === "sending" || (isDue && (await cluster.isOnline(target)))) return false;
  }
  return true;
}

/** Only the service writes the queue directly. Everything else does so within `editQueue`. */
export async function writeQueue(host: Host, queue: InitialSync[]): Promise<void> {
  const stored = { schemaVersion: 1, writtenMs: clock.now(), copies: queue } as const;
  await replaceState(host, QUEUE_STATE, stored, UNDO_SYNC);
}

/**
 * Stops the service during the edit, so that the file has only one writer. An interrupted stream resumes afterwards.
 */
export async function editQueue(
  host: Host,
  edit: (queue: InitialSync[]) => Promise<InitialSync[]>,
): Promise<void> {
  await uninterrupted(async () => {
    await stopService(host, SERVICE);
    try {
      await writeQueue(host, await edit(await readQueue(host)));
    } finally {
      await ((await readQueue(host)).length > 0 ? startService(host, SERVICE) : removeQueue(host));
    }
  });
}

/** Adds syncs to a node's queue. One that is already queued keeps its position and its record of what it has done. */
export async function enqueue(host: Host, requested: readonly InitialSync[]): Promise<void> {
  await editQueue(host, async (queue) => [
    ...queue.map((old) => {
      const sync = requested.find((one) => isSameReplica(one, old));
      if (!sync) return old;
      return { ...sync, sent: union(old.sent, sync.sent), datasets: union(old.datasets, sync.datasets) };
    }),
    ...requested.filter((one) => !queue.some((old) => isSameReplica(one, old))),
  ]);
}

/**
 * Call this before an entry leaves a queue. pmxcfs does not flush its database, so a power failure could otherwise bring
 * back the paused job without the entry that owes it. Any node's database may be the one that wins afterwards.
 */
export async function flushJobs(cluster: Cluster): Promise<void> {
  const flush = async (name: string) => {
    if (await cluster.isOnline(name)) await syncNode(await cluster.node(name));
  };
  // A node that does not answer must not hold up the queue.
  await Promise.allSettled([...(await cluster.config()).members.keys()].map(flush));
}

export async function removeQueue(host: Host): Promise<void> {
  await replaceState(host, QUEUE_STATE, undefined, "tailmox replicate VMID NODE");
  await removeService(host, SERVICE);
}
