import { formatGuests } from "../../format.ts";
import { commandFailed, runOrThrow, SYNC_MS } from "../../host/run.ts";
import type { Cluster } from "../../model/cluster.ts";
import { type Failover, hasSavedData, isOpen, nameOf } from "../../model/records/failovers.ts";
import { endOvertakenSwitches, readPausedJobs } from "../../model/records/switches.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { jobsOf, type ReplicationJob } from "../../pve/replication/jobs.ts";
import { Transfers } from "../../storage/zfs/pipe.ts";
import { editRecords, readFailovers } from "./records.ts";

/**
 * Collects the results of one step of many records, and writes them to /etc/pve together, because each write sends a
 * whole file to every node. If the service is killed before `commit`, it repeats the step.
 */
export class Batch {
  readonly transfers = new Transfers();
  private readonly changes = new Map<string, Partial<Failover>>();
  private readonly closed = new Set<string>();
  private synced: Promise<void> | undefined;

  constructor(private readonly cluster: Cluster) {}

  update(failover: Failover, changes: Partial<Failover>): void {
    this.changes.set(keyOf(failover), { ...this.changes.get(keyOf(failover)), ...changes });
  }

  /** Enables the jobs that the record has paused, and ends it. */
  close(failover: Failover): void {
    this.closed.add(keyOf(failover));
  }

  /** Makes the records, as they were read before this batch began, survive a power failure. */
  sync(): Promise<void> {
    // `syncNode` ignores a failure, but a rollback cannot be undone and can wait for the next round.
    this.synced ??= this.cluster.here.change({ what: "sync", undo: "nothing" }, async (writer) => {
      await runOrThrow(writer, ["sync", "--file-system", "/var/lib/pve-cluster"], commandFailed(writer), {
        timeoutMs: SYNC_MS,
      });
    });
    return this.synced;
  }

  async commit(): Promise<void> {
    const { cluster, changes, closed } = this;
    if (changes.size + closed.size === 0) return;
    const records = await readFailovers(cluster.here);
    const ending = records.filter((one) => closed.has(keyOf(one)));
    const others = records.filter((one) => !ending.includes(one));
    const config = await cluster.config();
    const jobs = ending.flatMap((one) => resumableJobs(config, one, others)).map(({ id }) => id);
    // A guest that has stayed on the failed node may still be in the middle of `failback --undo`.
    const hasStayed = ending.some(({ guest, lost }) => config.homes.get(guest) === lost);
    const paused = hasStayed ? await readPausedJobs(config) : [];
    await cluster.replication.setEnabled(
      jobs.filter((id) => !paused.includes(id)),
      true,
    );
    await endOvertakenSwitches(
      cluster.here,
      config,
      ending.map(({ guest }) => guest),
    );
    const what = [
      ...[...changes].map(([key, change]) => `${key}: ${JSON.stringify(change)}`),
      ...(ending.length > 0 ? [`ended for ${formatGuests(ending.map(({ guest }) => guest))}`] : []),
    ];
    await editRecords(cluster, `record the state of failover ${what.join(", ")}`, ({ takeovers }) => ({
      takeovers: takeovers.flatMap((one): Failover[] => {
        const next = { ...one, ...changes.get(keyOf(one)) };
        if (!closed.has(keyOf(one))) return [next];
        // The owner has to learn that an instance was stopped, even if nothing was saved.
        return hasSavedData(next) || next.ranTwice ? [{ ...next, stage: "kept" }] : [];
      }),
    }));
  }
}

/** A result does not apply to a record whose stage another process, or another /etc/pve, has changed meanwhile. */
function keyOf(failover: Failover): string {
  return `${nameOf(failover)} (${failover.stage})`;
}

/** Returns the jobs that a failover has paused, except those that involve a node for which one of `records` waits. */
export function resumableJobs(
  config: Pick<ClusterConfig, "jobs" | "homes">,
  { guest, jobs }: Failover,
  records: readonly Failover[],
): ReplicationJob[] {
  const awaited = records.filter((one) => one.guest === guest && isOpen(one)).map(({ lost }) => lost);
  return jobsOf(config, guest)
    .filter(({ id, isEnabled }) => jobs.includes(id) && !isEnabled)
    .filter(({ source = "", target }) => !awaited.includes(target) && !awaited.includes(source));
}
