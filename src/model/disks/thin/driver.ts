import { dirname } from "node:path/posix";
import type { Reader } from "../../../host/host.ts";
import type { PoolSpace } from "../../../storage/pool.ts";
import { parseVolume } from "../../../storage/volume-names.ts";
import type { Driver } from "../driver.ts";
import { cloneVolume, deleteVolumes, mountVolume, renameVolume } from "./clones.ts";
import { exchangeVolumes } from "./exchange.ts";
import { thinFootprint } from "./footprint.ts";
import { gatherVolumes } from "./gather.ts";
import { listThinVolumes } from "./inventory.ts";
import { thinPoints } from "./points.ts";
import { readThin } from "./pools.ts";
import { thinVolumes } from "./reader.ts";
import { discardSync, planRemoval, renumber } from "./remove.ts";
import { advanceSync, readReplica, replicaReader } from "./replicas.ts";
import { compare, isReplaced, saveChanges, setAside, turnIntoReplica } from "./unreplicated.ts";
import { volumesIn } from "./volumes.ts";

export const thinDriver: Driver = {
  ...thinVolumes,
  list: listThinVolumes,
  space: readSpace,
  footprint: thinFootprint,
  clone: cloneVolume,
  rename: renameVolume,
  mount: mountVolume,
  delete: deleteVolumes,
  gather: gatherVolumes,
  exchange: exchangeVolumes,
  ...thinPoints,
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
