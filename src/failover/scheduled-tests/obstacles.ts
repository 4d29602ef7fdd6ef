/** The reasons for which a scheduled test failover does not begin, or ends early. */

import { dirname } from "node:path/posix";
import type { Cluster } from "../../cluster/cluster.ts";
import { movedProblems, readEntries } from "../../cluster/sites/moved.ts";
import { describeSpace } from "../../cluster/storages/space.ts";
import { messageOf } from "../../errors.ts";
import { size } from "../../format.ts";
import type { Reader } from "../../host/host.ts";
import { unix } from "../../host/unix-text.ts";
import { nodeObstacle } from "../../parts/runner.ts";
import { memoryNeedOf } from "../../placement/memory.ts";
import { readMemoryUse } from "../../placement/node-facts.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { listRunning, readMembers } from "../../pve/membership.ts";
import { findJob } from "../../pve/replication/jobs.ts";
import { shortageOf } from "../../space/decide.ts";
import { readFailovers } from "../../state/records/failover-file.ts";
import { isOpen } from "../../state/records/failovers.ts";
import { PLANNED_ABSENCE_STATE } from "../../state/records/planned-absence.ts";
import { UPGRADE_RECORD } from "../../state/records/upgrade.ts";
import { driver } from "../../storage/disks.ts";
import { replicatedVolumes } from "../../storage/names.ts";

/** Says why all tests have to wait. Whatever cannot be read is a reason too. */
export function clusterObstacle(cluster: Cluster): Promise<string | undefined> {
  return findObstacle(cluster).catch(messageOf);
}

/** The lasting states come first, because they are found without starting a program. */
async function findObstacle(cluster: Cluster): Promise<string | undefined> {
  const { here } = cluster;
  const members = await readMembers(here);
  if (!members?.cluster?.quorate) return "there is no quorum";
  const away = (await cluster.state(PLANNED_ABSENCE_STATE).read())?.nodes ?? [];
  for (const [name, { online }] of members.nodes)
    if (!online && !away.some((one) => one.name === name)) return `${name} is offline`;
  if ((await readFailovers(here)).some(isOpen)) return "a failover is unfinished";
  if ((await here.text(UPGRADE_RECORD)) !== undefined) return "an upgrade is unfinished";
  const [moved] = (await readEntries(here)).flatMap(movedProblems);
  return moved?.what ?? nodeObstacle(cluster);
}

/** What must be left for the node beside a clone. A running test ends at half of it. */
const RESERVE_BYTES = 2 ** 30;

/**
 * A VM takes its memory only as it uses it, so all that the running ones may take counts as needed. The limits of
 * containers often add up to more than a node has, so for them only `shortage` watches what is really free.
 */
export async function lackOfRoom(cluster: Cluster, guest: GuestSetup): Promise<string | undefined> {
  const { here } = cluster;
  const { freeBytes, totalBytes } = await readMemory(here);
  const running = await cluster.guests.list(here.name, await listRunning(here));
  const promised = running.reduce((sum, one) => sum + (one.tool === "qm" ? one.memoryBytes : 0), 0);
  const spare = Math.max(0, Math.min(freeBytes, totalBytes - promised) - RESERVE_BYTES);
  const needed = memoryNeedOf(guest, await readMemoryUse(here)).bytes;
  if (needed <= spare) return lackOfSpace(cluster, guest);
  return `it needs ${size(needed)} of memory, but ${here.name} can spare only ${size(spare)}`;
}

/** The same while the clone runs. */
export async function shortage(cluster: Cluster, guest: GuestSetup): Promise<string | undefined> {
  const { here } = cluster;
  const { freeBytes } = await readMemory(here);
  return freeBytes < RESERVE_BYTES / 2 ? `${here.name} ran short of memory` : lackOfSpace(cluster, guest);
}

/** A figure that cannot be read counts as 0. ZFS's cache shrinks to its minimum when guests need the memory. */
async function readMemory(here: Reader) {
  const texts = await Promise.all([here.text("/proc/meminfo"), here.text("/proc/spl/kstat/zfs/arcstats")]);
  const figure = (pattern: RegExp) => Number(pattern.exec(texts.join("\n"))?.[1] ?? 0);
  const cached = Math.max(0, figure(unix(/^size +\d +(\d+)/m)) - figure(unix(/^c_min +\d +(\d+)/m)));
  return {
    freeBytes: 1024 * figure(unix(/^MemAvailable: +(\d+)/m)) + cached,
    totalBytes: 1024 * figure(unix(/^MemTotal: +(\d+)/m)),
  };
}

/** The storage onto which a backup is restored is not known here. See backups.ts. */
async function lackOfSpace(cluster: Cluster, guest: GuestSetup): Promise<string | undefined> {
  const { here } = cluster;
  if (!findJob(await cluster.config(), { guest: guest.id, target: here.name })) return undefined;
  const volumes = replicatedVolumes(guest);
  const spaces = await driver.space(here, volumes).catch(() => undefined);
  if (!spaces) return `the free space on ${here.name} could not be read`;

  const scarce = volumes
    .flatMap((volume) => spaces.get(dirname(volume)) ?? [])
    .find((space) => shortageOf(space, { purpose: "test" }));
  return scarce && describeSpace(here.name, scarce);
}
