import { type Pause, pauseJobs, readPauses, wantedJobs } from "../../activity/pauses.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { clock } from "../../host/clock.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { zfsPoolOf } from "../../pve/guests/storage.ts";
import { editFailovers } from "../../state/records/failover-file.ts";
import {
  type Failover,
  type FailoverRecord,
  freeTime,
  isOpen,
  poolsToSearch,
  withDisksOf,
} from "../../state/records/failovers.ts";

/** One guest as the two sides of a split have it. */
interface Outcome extends Pick<Failover, "haState"> {
  readonly mustStart: boolean;
  readonly winner: GuestSetup;
  readonly loser: GuestSetup;
  /** When their histories parted, if that is known. */
  readonly sinceMs: number | undefined;
  /** What the records of the other side have paused, if they are being discarded. */
  readonly inherited?: readonly Pause[];
}

/**
 * Pauses a guest's replication, and makes sure that exactly one failover record waits for the instance that does not
 * continue. The failover service then stops that instance and saves its data, on any storage. Call it only for a choice
 * that the owner has made.
 */
export async function recordStaleInstance(
  cluster: Cluster,
  { winner, loser, sinceMs, mustStart, haState, inherited = [] }: Outcome,
): Promise<void> {
  const [config, serviceNode, guest] = [await cluster.config(), await cluster.ownName(), winner.id];
  // The record that closes last enables the jobs.
  const jobs = wantedJobs(config, guest, [...(await readPauses(config)).all, ...inherited]);
  const pools = loser.pools.filter((pool) => winner.pools.includes(pool));
  const disks = loser.disks.flatMap(({ volid, isShared, storage }) =>
    isShared || zfsPoolOf(storage) ? [] : volid,
  );
  await editFailovers(cluster.here, `record that ${winner.title} continues on ${winner.home}`, (records) => {
    const takenMs = freeTime(records, guest, clock.now());
    const fresh: Failover = {
      ...{
        guest,
        fromNode: loser.home,
        serviceNode,
        takenMs,
        copiedMs: Math.min(takenMs, sinceMs ?? takenMs),
      },
      ...{ ...poolsToSearch(config, guest, pools), ...(disks.length > 0 && { oldDisks: disks }) },
      ...{ jobs: [], cause: "detected", stage: "away", savedDisks: [] },
    };
    const known = records.filter(isOpen).find((one) => isSameWait(one, fresh));
    const record: Failover = {
      ...(known ?? fresh),
      isChosen: true,
      jobs: [...new Set([...(known?.jobs ?? []), ...jobs])],
      ...(mustStart && { serviceNode, start: { ...known?.start, state: "pending", attempts: 0 } }),
      ...(haState && { haState }),
    };
    const all = known ? records.map((one) => (one === known ? record : one)) : [...records, record];
    // If both sides have failed the guest over from one node, two services would save the same data.
    const single = all.filter((one, index) => !all.slice(0, index).some((other) => isSameWait(one, other)));
    const duplicatesOf = (one: FailoverRecord) => [...all, fresh].filter((other) => isSameWait(one, other));
    return single.map((one) => withDisksOf(one, duplicatesOf(one)));
  });
  await pauseJobs(cluster, [{ jobs }]);
}

function isSameWait(one: FailoverRecord, other: FailoverRecord): boolean {
  const isWaiting = ({ stage }: FailoverRecord) => stage === "away" || stage === "saving";
  return one.guest === other.guest && one.fromNode === other.fromNode && isWaiting(one) && isWaiting(other);
}
