import { dirname } from "node:path/posix";
import type { Reader } from "../../../host/host.ts";
import type { PoolSpace } from "../../../storage/pool.ts";
import { parseVolume } from "../../../storage/volume-names.ts";
import type { VersionDriver } from "../driver.ts";
import { cloneVolume, createVolume, deleteVolumes, mountVolume, renameVolume } from "./clones.ts";
import { exchangeVolumes } from "./exchange.ts";
import { gatherVolumes } from "./gather.ts";
import { listThinVolumes } from "./inventory.ts";
import { thinPoints } from "./points.ts";
import { readThin } from "./pools.ts";
import { verifyReplica } from "./verify.ts";
import { volumesIn } from "./volumes.ts";

/** The missing members deal with snapshots that depend on each other, and with reservations. LVM-thin has neither. */
interface ThinVersions extends Omit<VersionDriver, "points" | "live"> {
  readonly points: typeof thinPoints;
  readonly live: Pick<VersionDriver["live"], "gather" | "exchange" | "send">;
}

export const thinVersions: ThinVersions = {
  list: listThinVolumes,
  space: readSpace,
  clone: cloneVolume,
  create: createVolume,
  rename: renameVolume,
  mount: mountVolume,
  delete: deleteVolumes,
  verify: verifyReplica,
  points: thinPoints,
  live: {
    gather: gatherVolumes,
    exchange: exchangeVolumes,
    send: async (cluster, { node }, job) => cluster.replication.run(await cluster.node(node), job.id),
  },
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
