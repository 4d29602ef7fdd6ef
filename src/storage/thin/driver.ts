import { dirname } from "node:path/posix";
import type { Reader } from "../../host/host.ts";
import type { PoolSpace } from "../../storage-tools/pool.ts";
import { guestOfDisk, parseVolume } from "../../storage-tools/volume-names.ts";
import type { Driver } from "../driver.ts";
import type { ComparableVolume } from "../volume.ts";
import {
  cloneVolume,
  createVolume,
  deletedWith,
  deleteVolumes,
  isClonedVolume,
  mountVolume,
  renameVolume,
} from "./clones.ts";
import { discardPresent, switchNeeds } from "./discard.ts";
import { exchangeVolumes } from "./exchange.ts";
import { thinFootprint } from "./footprint.ts";
import { freedOnThin } from "./freed.ts";
import { gatherVolumes } from "./gather.ts";
import { listThinVolumes, versionDisksIn } from "./inventory.ts";
import { versionsIn } from "./layout.ts";
import { thinRoom } from "./make-room.ts";
import { readScope, readThin } from "./pools.ts";
import { discardSync, planRemoval, renumber } from "./remove.ts";
import { withFollowedNames } from "./renamed.ts";
import { advanceSync, readReplica, replicaReader } from "./replicas.ts";
import { savedOn } from "./saved.ts";
import { deleteVersion, readStore } from "./store.ts";
import { takeVersion } from "./take.ts";
import { compare, isReplaced, saveChanges, setAside, turnIntoReplica } from "./unreplicated.ts";
import type { ThinVolume } from "./volumes.ts";
import { volumesIn } from "./volumes.ts";

export const thinDriver: Driver = {
  async names(node, pools) {
    const all = [...volumesIn(await readThin(node)).keys()];
    return all.filter((name) => pools.includes(name) || pools.includes(dirname(name)));
  },
  async read(node, names, guests = []) {
    const wanted = new Set([...names, ...names.map(dirname)]);
    const thin = withFollowedNames(await readThin(node), guests);
    return new Map([...volumesIn(thin)].filter(([name]) => wanted.has(name)));
  },
  async volumesOf(node, scope) {
    const all = [...volumesIn(await readScope(node, scope)).values()];
    const own = all.filter(({ name }) => guestOfDisk(name) === scope.guest);
    return new Map(own.map((one) => [one.name, asComparable(one)]));
  },
  async listSaved(nodes, record) {
    const found = nodes.map(async (node) => savedOn(node.name, await readScope(node, record), record));
    return (await Promise.all(found)).flat();
  },
  list: listThinVolumes,
  space: readSpace,
  footprint: thinFootprint,
  freed: freedOnThin,
  ...thinRoom,
  create: createVolume,
  clone: cloneVolume,
  isCloned: isClonedVolume,
  rename: renameVolume,
  mount: mountVolume,
  delete: deleteVolumes,
  deletedWith,
  switchNeeds,
  gather: gatherVolumes,
  discard: discardPresent,
  // No snapshot depends on the present state.
  discardedWith: async () => [],
  exchange: exchangeVolumes,
  // A scheduled point is a version like that of a sync. Nothing depends on it, and it is in the way of nothing.
  async snapshots(node, volumes) {
    const guests = new Set(volumes.map((volume) => parseVolume(volume)?.guest));
    const isLeftOver = (volume: string) =>
      parseVolume(volume)?.kind === "disk" && guests.has(parseVolume(volume)?.guest);
    return versionDisksIn(await readThin(node))
      .filter(({ volume, kind }) => volumes.includes(volume) || (kind === "point" && isLeftOver(volume)))
      .map(({ lv, ...snapshot }) => ({ ...snapshot, isInUse: lv.isOpen, clones: [] }));
  },
  async takePoint(cluster, guest, volumes, point) {
    const version = await takeVersion(cluster, guest, volumes, { point });
    return "reason" in version ? version.outcome : "taken";
  },
  // The other disks go too, because they would no longer be listed.
  async deleteSnapshot(cluster, { id, home }, { guid }) {
    const node = await cluster.node(home);
    const version = versionsIn((await readStore(node)).lvs, id).find(({ disks }) =>
      disks.some((one) => one.guid === guid),
    );
    if (!version) return true;
    if (version.disks.some(({ lv }) => lv.isOpen) || !(await cluster.replication.isIdle(node, id, 0)))
      return false;
    await deleteVersion(node, version);
    return true;
  },
  neededSnapshots: async (_cluster, _guest, all) => all.filter(({ kind }) => kind === "sync"),
  readReplica,
  replicaReader,
  advanceSync,
  discardSync,
  planRemoval,
  renumber,
  compare,
  hasReplacedDisk: isReplaced,
  saveChanges,
  turnIntoReplica,
  setAside,
};

function asComparable(volume: ThinVolume): ComparableVolume {
  return {
    ...volume,
    isReplicaOf: async ({ syncs }) => syncs.some((name) => volume.syncs.includes(name)),
    // A sync never writes to a disk, and saves a newer replica before it deletes it.
    isAheadOf: () => false,
    hasOwnChanges: async () => volume.wasWritten,
  };
}

/** A pool is as full as its data or its metadata, and one whose use is unknown has no space. */
async function readSpace(node: Reader): Promise<Map<string, PoolSpace>> {
  const thin = await readThin(node);
  const byPool = Map.groupBy(volumesIn(thin).keys(), dirname);
  const spaces = [...thin.pools].map(
    ([name, { sizeBytes, dataPercent = 100, metadataPercent = 100, health }]) => {
      const volumes = byPool.get(name) ?? [];
      const freeBytes =
        health === "ok" ? Math.round(sizeBytes * (1 - Math.max(dataPercent, metadataPercent) / 100)) : 0;
      const guests = volumes.flatMap((volume) => parseVolume(volume)?.guest ?? []);
      return { name, freeBytes, totalBytes: sizeBytes, guests, fullVolumes: freeBytes === 0 ? volumes : [] };
    },
  );
  return new Map(spaces.map((one) => [one.name, one]));
}
