import type { VersionDriver } from "../driver.ts";
import { cloneDataset, deleteDatasets, mountDataset, renameDataset } from "./clones.ts";
import { exchangeDisks, rebaseReplicas, reserveSpace, updateReplica } from "./exchange.ts";
import { gatherSaved } from "./gather.ts";
import { listVolumesOf, readPools } from "./list.ts";
import { zfsPoints } from "./points.ts";
import { readyTwins, swapTwins } from "./twins.ts";

export const zfsVersions: VersionDriver = {
  list: listVolumesOf,
  space: readPools,
  clone: cloneDataset,
  create: (node, volume, bytes) => node.zfs.createVolume(volume, bytes),
  rename: renameDataset,
  mount: mountDataset,
  delete: deleteDatasets,
  verify: async () => "needless",
  points: zfsPoints,
  live: {
    gather: gatherSaved,
    exchange: exchangeDisks,
    rebase: rebaseReplicas,
    reserve: reserveSpace,
    send: updateReplica,
    isUntidy: async (...args) => (await readyTwins(...args)).length > 0,
    tidy: swapTwins,
  },
};
