import { readSetups } from "../../../pve/guests/guest.ts";
import { thinPoolsOf } from "../../../pve/guests/storage.ts";
import { byKind, isThin } from "../../../storage/volume-names.ts";
import type { Cluster } from "../../cluster.ts";
import { readFailovers } from "../../records/failover-file.ts";
import { type DataSwitch, unswitchedOf } from "../../records/switches.ts";
import type { Inventory, VersionDriver } from "../driver.ts";
import { thinVersions as thin } from "../thin/versions.ts";
import { zfsVersions as zfs } from "../zfs/versions.ts";

/** Each storage is asked only about its own volumes, so that a node needs only one, and the other's troubles stay there. */
export const routedVersions: VersionDriver = {
  list,
  async space(node, volumes) {
    const found = await Promise.all(split(volumes).map(([one, own]) => one.space(node, own)));
    return new Map(found.flatMap((spaces) => [...spaces]));
  },
  clone: (node, content, ...rest) => driverOf(content.volume).clone(node, content, ...rest),
  create: (node, volume, bytes) => driverOf(volume).create(node, volume, bytes),
  rename: (node, from, to) => driverOf(from).rename(node, from, to),
  mount: (node, volume, sinceMs) => driverOf(volume).mount(node, volume, sinceMs),
  async delete(cluster, copies) {
    for (const [one, own] of Map.groupBy(copies, ({ volume }) => driverOf(volume)))
      await one.delete(cluster, own);
  },
  verify: (cluster, guest, ...rest) => driverOf(...guest.pools).verify(cluster, guest, ...rest),
  points: {
    areIndependent: (volume) => driverOf(volume).points.areIndependent(volume),
    async snapshots(node, volumes) {
      return (await Promise.all(split(volumes).map(([one, own]) => one.points.snapshots(node, own)))).flat();
    },
    take: (cluster, guest, volumes, point) =>
      driverOf(...volumes).points.take(cluster, guest, volumes, point),
    delete: (cluster, guest, snapshot) => driverOf(snapshot.volume).points.delete(cluster, guest, snapshot),
    async needed(cluster, guest, all, count) {
      const groups = [...Map.groupBy(all, ({ volume }) => driverOf(volume))];
      return (
        await Promise.all(groups.map(([one, own]) => one.points.needed(cluster, guest, own, count)))
      ).flat();
    },
    obstructs: (node, volumes, snapshot) => zfs.points.obstructs(node, byKind(volumes).zfs, snapshot),
    clear: (node, volumes, snapshot) => zfs.points.clear(node, byKind(volumes).zfs, snapshot),
  },
  live: {
    async gather(cluster, change, ...rest) {
      for (const [one, own] of splitSwitch(change)) await one.live.gather(cluster, own, ...rest);
    },
    async exchange(cluster, change, wanted) {
      for (const [one, own] of splitSwitch(change)) await one.live.exchange(cluster, own, wanted);
    },
    async rebase(cluster, change) {
      for (const [one, own] of splitSwitch(change)) if (one === zfs) await zfs.live.rebase(cluster, own);
    },
    send(cluster, change, job) {
      const one = job.kind === "thin" ? thin : zfs;
      return one.live.send(cluster, partFor(one, change), job);
    },
    reserve: zfs.live.reserve,
    isUntidy: zfs.live.isUntidy,
    tidy: zfs.live.tidy,
  },
};

type Driver = typeof thin;

function driverOf(...names: readonly string[]): Driver {
  return names.some(isThin) ? thin : zfs;
}

function split(names: readonly string[]) {
  return [...Map.groupBy(names, (name) => driverOf(name))];
}

function splitSwitch(change: DataSwitch) {
  const volumes = [...change.disks.map(({ volume }) => volume), ...unswitchedOf(change)];
  return split(volumes).map(([one]) => [one, partFor(one, change)] as const);
}

function partFor(one: Driver, change: DataSwitch): DataSwitch {
  const isOwn = (volume: string) => driverOf(volume) === one;
  const disks = change.disks.filter(({ volume }) => isOwn(volume));
  return change.kind === "restore"
    ? { ...change, disks, unswitched: change.unswitched.filter(isOwn) }
    : { ...change, disks };
}

async function list(
  cluster: Cluster,
  names: readonly string[],
  guests: readonly string[],
): Promise<Inventory> {
  const lists = (await driversFor(cluster, guests)).map(
    async (one) => [one, await one.list(cluster, names, guests)] as const,
  );
  const found = new Map(await Promise.all(lists));
  const all = [...found.values()];
  const unknown = new Map(all.flatMap((one) => [...one.unknown]));
  const volumesOn = (name: string) => new Map(all.flatMap(({ nodes }) => [...(nodes.get(name) ?? [])]));
  return {
    nodes: new Map(names.filter((name) => !unknown.has(name)).map((name) => [name, volumesOn(name)])),
    unknown,
    replacement: (change, volume, copies) => found.get(driverOf(volume))?.replacement(change, volume, copies),
    async assertPossible(change, ...rest) {
      for (const [one, own] of splitSwitch(change)) await found.get(one)?.assertPossible(own, ...rest);
    },
  };
}

/** Those that have the guests' disks or saved data. A guest without either may have left a mounted clone anywhere. */
async function driversFor(cluster: Cluster, guests: readonly string[]): Promise<Driver[]> {
  const config = await cluster.config();
  if (thinPoolsOf(config).length === 0) return [zfs];
  const [setups, records] = await Promise.all([
    readSetups(
      config,
      guests.filter((id) => config.homes.has(id)),
    ),
    readFailovers(cluster.here),
  ]);
  const saved = records.flatMap(({ guest, savedDisks }) => (guests.includes(guest) ? savedDisks : []));
  const used = split([...setups.flatMap(({ pools }) => pools), ...saved.map(({ dataset }) => dataset)]);
  return used.length > 0 ? used.map(([one]) => one) : [zfs, thin];
}
