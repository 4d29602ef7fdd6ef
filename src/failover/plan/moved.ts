/** Finds the guests that have left the failed node before this run, usually because HA has recovered them. */

import { dirname } from "node:path/posix";
import type { Reader } from "../../host/host.ts";
import { type GuestSetup, readSetup } from "../../pve/guests/guest.ts";
import type { HaMemory } from "../../pve/ha/memory.ts";
import { listRunning } from "../../pve/membership.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { findJob, hasThinJob, jobsOf, type ReplicationJob } from "../../pve/replication/jobs.ts";
import { REPLICATION_STATE, untriedJobs } from "../../pve/replication/state.ts";
import { isDepartureOf, readAdjustments } from "../../state/records/adjustments.ts";
import { dueStart, type OutageRecord } from "../../state/records/failovers.ts";
import { driver } from "../../storage/disks.ts";
import { isThin, withoutThin } from "../../storage-tools/volume-names.ts";

interface Moved {
  readonly guest: GuestSetup;
  readonly from: string;
  readonly copiedMs: number;
}

function datasetsOf(config: ClusterConfig, { id, disks }: GuestSetup): string[] {
  return disks.flatMap(({ dataset }) =>
    dataset && (!isThin(dataset) || hasThinJob(config, id)) ? dataset : [],
  );
}

/** A node whose LVM cannot be read seems to lack its thin pools, which means unknown. Its guests on ZFS are not affected. */
async function readDisks(config: ClusterConfig, host: Reader, guests: readonly GuestSetup[]) {
  const names = guests.flatMap((guest) => datasetsOf(config, guest));
  return new Map([
    ...(await driver.read(host, withoutThin(names))),
    ...(await driver.read(host, names.filter(isThin), guests).catch(() => [])),
  ]);
}

/** Finds the guests that have moved to `host`, and whose job has not yet overwritten their volumes on one of `nodes`. */
export async function findMovedGuests(
  config: ClusterConfig,
  host: Reader,
  nodes: readonly string[],
): Promise<Moved[]> {
  const state = (await host.text(REPLICATION_STATE)) ?? "";
  const untried = [
    ...untriedJobs(host.name, config.homes, config.jobs, state).filter(
      ({ guest }) => !hasThinJob(config, guest),
    ),
    ...jobsOf(config).filter(({ kind, source }) => kind === "thin" && source === host.name),
  ].filter(({ target }) => nodes.includes(target));
  const guests = await Promise.all(
    [...new Set(untried.map(({ guest }) => guest))].map((id) => readSetup(config, id)),
  );
  const datasets = await readDisks(config, host, guests);
  return guests.flatMap((guest) => {
    const own = datasetsOf(config, guest).map((name) => datasets.get(name));
    const times = own.flatMap((one) => one?.syncedMs || []);
    const jobs = untried.flatMap((one) => (one.guest === guest.id && findJob(config, one)) || []);
    // On LVM-thin, a guest that has moved without its disks has only the versions that one of its jobs has brought.
    const isBroughtBy = ({ id }: ReplicationJob) =>
      own.some((one) => one?.needsPromotion && one.lastJob === id);
    if (hasThinJob(config, guest.id) && !jobs.some(isBroughtBy)) return [];
    // The job that brought the replica here has been reversed, and so leads to the node on which the guest ran.
    const job =
      jobs.find(({ awaitsReversal }) => awaitsReversal) ??
      jobs.find(({ id }) => id === own[0]?.lastJob) ??
      jobs[0];
    return job && times.length > 0 ? { guest, from: job.target, copiedMs: Math.min(...times) } : [];
  });
}

/** The nodes among `down` from which HA may have recovered a guest. No job replicates a guest to its own node. */
export function possibleOrigins(
  config: ClusterConfig,
  down: readonly string[],
  id: string,
  { moved, earlier }: Known,
): readonly string[] {
  const known =
    earlier.findLast(({ guest }) => guest === id)?.fromNode ??
    moved.find(({ guest }) => guest.id === id)?.from;
  if (known !== undefined) return [known];
  const untargeted = down.filter((target) => !findJob(config, { guest: id, target }));
  return untargeted.length > 0 ? untargeted : down;
}

interface Known {
  readonly moved: readonly Moved[];
  /** The unfinished records about the failed node. */
  readonly earlier: readonly OutageRecord[];
  readonly ha: HaMemory | undefined;
}

/**
 * Finds the guests that HA has recovered from the failed node, but that do not run. HA does not record where a guest came
 * from, so this goes by its replication jobs, by tailmox's records, or by the user's word. A replicated guest on a node
 * that has none of its disks can only have been put there by a recovery.
 */
export async function findStuckGuests(
  config: ClusterConfig,
  remaining: readonly Reader[],
  named: readonly string[],
  { moved, earlier, ha }: Known,
): Promise<{ readonly guest: GuestSetup; readonly hasDisks: boolean }[]> {
  const adjustments = await readAdjustments(config.here);
  const recordOf = (id: string) => earlier.findLast(({ guest }) => guest === id);
  const cameFromNode = (id: string) => {
    const record = recordOf(id);
    // Once its adjustments are recorded, the interrupted run only has to be resumed.
    if (record && dueStart(record)) return !adjustments.some((one) => isDepartureOf(one, record));
    const isNamed = named.includes(id) && ha?.states.get(id) === "error";
    return record !== undefined || isNamed || moved.some(({ guest }) => guest.id === id);
  };
  // Proxmox cannot start a guest that the owner has moved to its replica on LVM-thin either.
  const awaitsDisks = (id: string) =>
    hasThinJob(config, id) &&
    (moved.some(({ guest }) => guest.id === id) || earlier.some((one) => one.guest === id && dueStart(one)));
  const found = remaining.map(async (host) => {
    const ids = [...config.homes]
      .filter(
        ([id, home]) =>
          home === host.name && (ha?.states.has(id) || recordOf(id)?.haState || awaitsDisks(id)),
      )
      .map(([id]) => id);
    if (ids.length === 0) return [];
    const running = await listRunning(host);
    const guests = await Promise.all(
      ids.filter((id) => !running.includes(id)).map((id) => readSetup(config, id)),
    );
    const datasets = await readDisks(config, host, guests);
    return guests.flatMap((guest) => {
      const names = datasetsOf(config, guest);
      // The disks in a pool that is not imported are invisible, but not gone.
      const hasDisks =
        names.length === 0 || names.some((name) => datasets.has(name) || !datasets.has(dirname(name)));
      const isMeantToRun =
        guest.ha === "started" || recordOf(guest.id)?.haState !== undefined || awaitsDisks(guest.id);
      const isStuck =
        isMeantToRun && (cameFromNode(guest.id) || (!hasDisks && jobsOf(config, guest.id).length > 0));
      return isStuck ? { guest, hasDisks } : [];
    });
  });
  return (await Promise.all(found)).flat();
}
