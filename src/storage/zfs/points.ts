/** A scheduled point is a snapshot that Proxmox replicates, but does not list (docs/dev/facts/zfs.md#restore-points). */

import { dirname } from "node:path/posix";
import type { Cluster } from "../../cluster/cluster.ts";
import type { Reader } from "../../host/host.ts";
import { routinely } from "../../host/unattended.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { configPath } from "../../pve/guests/guest.ts";
import type { PveNode } from "../../pve/nodes.ts";
import type { ReplicationJob } from "../../pve/replication/jobs.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { shortageOf } from "../../space/decide.ts";
import { parseVolume, poolOf, withoutThin } from "../../storage-tools/volume-names.ts";
import { isInUse, readSnapshotUses } from "../../storage-tools/zfs/dependents.ts";
import { jobPrefix, ORIGIN_PREFIX, originSnapshot, pointSnapshot } from "../../storage-tools/zfs/names.ts";
import type { DiskSnapshot, Driver, UsedSnapshot } from "../driver.ts";
import { pointOf } from "../driver.ts";
import { replicatedVolumes } from "../names.ts";
import { isTwin } from "./lineage.ts";
import { readPoolsOf, readSnapshots } from "./list.ts";
import { isAwaitedTwin } from "./twins.ts";

export const zfsPoints: Pick<Driver, "snapshots" | "takePoint" | "deleteSnapshot" | "neededSnapshots"> = {
  snapshots: readSnapshots,
  async takePoint({ here, replication }, guest, volumes, point) {
    const name = pointSnapshot(point);
    let partial: string[] = [];
    try {
      // One `zfs snapshot` cannot span pools.
      for (const datasets of [...Map.groupBy(volumes, poolOf).values()].reverse()) {
        // A migration that has just been waited for has taken the guest away.
        if ((await readPveFile(here, configPath(guest, guest.home))) !== guest.text) return "changed";
        const snapshots = datasets.map((dataset) => `${dataset}@${name}`);
        if (!(await replication.whileIdle(here, guest.id, "snapshot", snapshots))) return "busy";
        partial.push(...datasets);
      }
      partial = [];
      return "taken";
    } finally {
      // A part of a point would count towards the retention, and displace a complete one.
      for (const dataset of partial)
        await routinely("the restore point is incomplete", () => here.zfs.destroySnapshots(dataset, [name]));
    }
  },
  async deleteSnapshot(cluster, { id, home }, { volume, kind, name }) {
    const snapshot = `${volume}@${kind === "point" ? pointSnapshot(name) : name}`;
    return cluster.replication.whileIdle(await cluster.node(home), id, "destroy", [snapshot]);
  },
  async neededSnapshots(cluster, guest, all, count) {
    const jobs = jobsOf(await cluster.config(), guest.id);
    const bases = await Promise.all(jobs.map((job) => neededBy(cluster, guest, all, job, count)));
    return [...bases.flat(), ...all.filter((one) => isTwin(one) && isAwaitedTwin(guest, one))];
  },
};

/** The snapshots that a replica depends on. */
async function neededBy(
  cluster: Cluster,
  guest: GuestSetup,
  all: readonly UsedSnapshot[],
  job: ReplicationJob,
  count: number | undefined,
) {
  const datasets = [...new Set(all.map(({ volume }) => volume))];
  const isOnline = await cluster.isOnline(job.target);
  const there = isOnline ? await readSnapshots(await cluster.node(job.target), datasets) : undefined;
  const isUrgent =
    !there && (count === undefined || (await hasShortPool(await cluster.node(guest.home), datasets)));
  return neededAmong(guest, all, job, there, { count, isUrgent });
}

/** `there` has the replica's snapshots, unless its node cannot be asked. */
export function neededAmong(
  guest: GuestSetup,
  all: readonly UsedSnapshot[],
  job: ReplicationJob,
  there: readonly UsedSnapshot[] | undefined,
  { count, isUrgent }: { readonly count?: number | undefined; readonly isUrgent: boolean },
): UsedSnapshot[] {
  const copyOf = ({ guid }: DiskSnapshot) => there?.find((one) => one.guid === guid);
  return [...Map.groupBy(all, ({ volume }) => volume)].flatMap(([dataset, own]) => {
    const lastRun = own.findLastIndex(({ name }) => name.startsWith(jobPrefix(job.id)));
    const lacksRun = lastRun < 0 && replicatedVolumes(guest).includes(dataset);
    // Proxmox then refuses to delete the snapshots that it lists, because the job's next run may build on one.
    const listed = lacksRun ? own.filter(({ name }) => guest.sections.has(name)) : [];
    if (there) {
      const base = own.findLast(copyOf);
      // A run fails if it cannot destroy on the replica what is gone here.
      return [...listed, ...own.filter((one) => one === base || copyOf(one)?.isInUse)];
    }
    // The base is among the oldest points, because the later ones were taken while that node was away.
    const later = own.filter(pointOf).slice(count ?? own.length);
    if (lacksRun) return own.filter((one) => !later.includes(one));
    // Whatever has reached that node may have a clone there. That is rare, and matters less than a low pool or
    // the owner's command.
    return isUrgent ? [] : own.slice(0, lastRun + 1);
  });
}

async function hasShortPool(node: Reader, datasets: readonly string[]): Promise<boolean> {
  const pools = await readPoolsOf(node, datasets.map(dirname));
  return [...pools.values()].some((pool) => shortageOf(pool, { purpose: "history" }));
}

/**
 * Whether tailmox is the reason why Proxmox has failed to delete one of its own snapshots. It is also true if only origins
 * are left of the snapshot, as after an interrupted repair.
 */
export async function obstructs(node: PveNode, volumes: readonly string[], name: string): Promise<boolean> {
  const datasets = withoutThin(volumes);
  const all = await readSnapshotUses(node, datasets);
  const left = all.filter((one) => one.name === name);
  if (left.length === 0) return all.some((one) => one.name.startsWith(ORIGIN_PREFIX));
  // These are saved data, mounted restore points, and the disks of `tailmox restore --as`, as in give-way.pl.
  if (left.some(({ clones }) => clones.some(parseVolume))) return true;
  const found = [...(await node.zfs.selected(datasets)).values()];
  return found.some(({ snapshots }) => snapshots.some((one) => one.name === name && one.isHeld));
}

/**
 * Takes such a snapshot off the volumes. What has a clone or a hold disappears together with that, and gets a name that
 * Proxmox does not use meanwhile. Those disks come last, because they are how `obstructs` recognises an interrupted repair.
 */
export async function clearSnapshot(node: PveNode, volumes: readonly string[], name: string): Promise<void> {
  const left = (await readSnapshotUses(node, withoutThin(volumes))).filter((one) => one.name === name);
  for (const one of left.sort((a, b) => Number(isInUse(a)) - Number(isInUse(b)))) {
    await node.zfs.destroySnapshots(one.dataset, [name]);
    if (isInUse(one))
      await node.zfs.rename(`${one.dataset}@${name}`, `${one.dataset}@${originSnapshot(one.guid)}`);
  }
}
