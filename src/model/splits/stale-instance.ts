import { clock } from "../../host/clock.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { otherPoolsOf } from "../../pve/guests/storage.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import type { Cluster } from "../cluster.ts";
import {
  FAILOVERS_STATE,
  type Failover,
  failoversIn,
  isOpen,
  nameOf,
  withDisksOf,
} from "../records/failovers.ts";

/** One guest as the two sides of a split have it. */
interface Outcome extends Pick<Failover, "mustStart" | "haState"> {
  readonly winner: GuestSetup;
  readonly loser: GuestSetup;
  /** When their histories parted, if that is known. */
  readonly sinceMs: number | undefined;
}

/**
 * Pauses a guest's replication, and makes sure that exactly one failover record waits for the instance that does not
 * continue. The failover service then stops that instance and saves its data, on any storage. Call it only for a choice
 * that the owner has made.
 */
export async function recordStaleInstance(
  cluster: Cluster,
  { winner, loser, sinceMs, mustStart, haState }: Outcome,
): Promise<void> {
  const [config, keeper, guest] = [await cluster.config(), await cluster.ownName(), winner.id];
  const jobs = jobsOf(config, guest).flatMap(({ id, isEnabled }) => (isEnabled ? id : []));
  const pools = loser.pools.filter((pool) => winner.pools.includes(pool));
  const disks = loser.disks.flatMap(({ volid, isShared, dataset }) => (isShared || dataset ? [] : volid));
  const change = {
    what: `record that ${winner.title} continues on ${winner.home}`,
    undo: "tailmox failback --undo",
  };
  await cluster.state(FAILOVERS_STATE).update(change, (records = failoversIn(undefined)) => {
    const { takeovers } = records;
    let takenMs = clock.now();
    while (takeovers.some((one) => nameOf(one) === nameOf({ guest, takenMs }))) takenMs += 1_000;
    const fresh: Failover = {
      ...{ guest, lost: loser.home, keeper, takenMs, copiedMs: Math.min(takenMs, sinceMs ?? takenMs) },
      ...{ pools, otherPools: otherPoolsOf(config, pools), ...(disks.length > 0 && { disks }) },
      ...{ jobs: [], mustStart: false, stage: "away", kept: [], detected: true },
    };
    // The record that closes last enables the jobs.
    const paused = takeovers.flatMap((one) => (one.guest === guest && isOpen(one) ? one.jobs : []));
    const known = takeovers.find((one) => isSameWait(one, fresh));
    const record: Failover = {
      ...(known ?? fresh),
      isChosen: true,
      jobs: [...new Set([...paused, ...jobs])],
      ...(mustStart && { mustStart, keeper, attempts: 0, isGivenUp: false }),
      ...(haState && { haState }),
    };
    const all = known ? takeovers.map((one) => (one === known ? record : one)) : [...takeovers, record];
    // If both sides have failed the guest over from one node, two services would save the same data.
    const single = all.filter((one, index) => !all.slice(0, index).some((other) => isSameWait(one, other)));
    const twinsOf = (one: Failover) => [...all, fresh].filter((other) => isSameWait(one, other));
    return { ...records, takeovers: single.map((one) => withDisksOf(one, twinsOf(one))) };
  });
  await cluster.replication.setEnabled(jobs, false);
}

function isSameWait(one: Failover, other: Failover): boolean {
  const isWaiting = ({ stage }: Failover) => stage === "away" || stage === "saving";
  return one.guest === other.guest && one.lost === other.lost && isWaiting(one) && isWaiting(other);
}
