import { releaseFailovers } from "../../activity/pauses.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { formatGuests } from "../../format.ts";
import { editFailovers, readOpenFailovers, syncFailovers } from "../../state/records/failover-file.ts";
import {
  closeFailover,
  type Failover,
  type FailoverRecord,
  hasSavedData,
  isOpen,
  nameOf,
} from "../../state/records/failovers.ts";
import { Transfers } from "../../storage-tools/pipe.ts";

/**
 * Collects the results of one step of many records, and writes them to /etc/pve together, because each write sends a
 * whole file to every node. If the service is killed before `commit`, it repeats the step.
 */
export class Batch {
  readonly transfers = new Transfers();
  private readonly changes = new Map<string, Partial<Failover>>();
  private readonly closing = new Set<string>();
  private synced: Promise<void> | undefined;

  constructor(private readonly cluster: Cluster) {}

  update(failover: Failover, changes: Partial<Failover>): void {
    this.changes.set(keyOf(failover), { ...this.changes.get(keyOf(failover)), ...changes });
  }

  /** Enables the jobs that the record has paused, and ends it. */
  close(failover: Failover): void {
    this.closing.add(keyOf(failover));
  }

  /** Makes the records, as they were read before this batch began, survive a power failure. */
  sync(): Promise<void> {
    this.synced ??= syncFailovers(this.cluster.here);
    return this.synced;
  }

  async commit(): Promise<void> {
    const { cluster, changes, closing } = this;
    if (changes.size + closing.size === 0) return;
    const records = await readOpenFailovers(cluster.here);
    const ending = records.filter((one) => closing.has(keyOf(one)));
    await releaseFailovers(cluster, ending);
    const what = [
      ...[...changes].map(([key, change]) => `${key}: ${JSON.stringify(change)}`),
      ...(ending.length > 0 ? [`ended for ${formatGuests(ending.map(({ guest }) => guest))}`] : []),
    ];
    await editFailovers(cluster.here, `record the state of failover ${what.join(", ")}`, (all) =>
      all.flatMap((one): FailoverRecord[] => {
        if (!isOpen(one)) return [one];
        const next = { ...one, ...changes.get(keyOf(one)) };
        if (!closing.has(keyOf(one))) return [next];
        // The owner has to learn that an instance was stopped, even if nothing was saved.
        return hasSavedData(next) || next.ranTwice ? [closeFailover(next)] : [];
      }),
    );
  }
}

/** A result does not apply to a record whose stage another process, or another /etc/pve, has changed meanwhile. */
function keyOf(failover: Failover): string {
  return `${nameOf(failover)} (${failover.stage})`;
}
