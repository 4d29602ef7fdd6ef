/**
 * Replaces the empty thin pool of a node by a ZFS pool, so that it can take the replicas of a node with ZFS. The pool is on
 * a plain volume, because one on a thin volume would hang the host when the thin pool runs full. storage.cfg changes last,
 * so an interrupted conversion is offered again, and continues where it has stopped.
 */

import type { Cluster } from "../../cluster/cluster.ts";
import { CLUSTER_FILES } from "../../cluster/guests/cluster-facts.ts";
import { UserError } from "../../errors.ts";
import { size } from "../../format.ts";
import type { Step } from "../../host/step.ts";
import { editSections, parseSections, putSections, setting } from "../../pve/files/section-file.ts";
import { editPveFile } from "../../pve/files/write.ts";
import { extendedTo, zfsPoolOf } from "../../pve/guests/storage.ts";
import { thinPoolIn } from "../../pve/guests/storage-on-node.ts";
import type { Conversion } from "../../replica-plan/zfs-advice.ts";
import { findLv, listThin, lvPath } from "../../storage-tools/lvm/list.ts";
import { removeEmptyPool } from "../../storage-tools/lvm/lvm.ts";
import { createDataset, createPool, whyNoPool } from "../../storage-tools/new-pool.ts";
import { poolOf } from "../../storage-tools/volume-names.ts";

/** The logical volume that holds the ZFS pool. */
const VOLUME = "zfs";

/** Returns undefined if the thin pool has any volume, such as an old disk or saved data. Throws if LVM cannot be read. */
export async function convertStep(cluster: Cluster, conversion: Conversion): Promise<Step | undefined> {
  const { node, thin, storage } = conversion;
  const host = await cluster.node(node);
  const old = thinPoolIn(thin);
  const { pools, lvs } = await listThin(host);
  if (lvs.some(({ vg, pool }) => vg === old.vg && pool === old.name)) return undefined;
  const bytes = findLv(pools, old)?.sizeBytes;
  const dataset = zfsPoolOf(storage) ?? "";
  const pool = poolOf(dataset);
  return {
    name: `pool of ${node}`,
    title: `replace the empty thin pool ${lvPath(old)} of ${node}${bytes ? ` (${size(bytes)})` : ""} by the ZFS pool ${pool}`,
    why: `${node} then has the storage ${storage.id} instead of ${thin.id}, and ZFS uses a part of its memory as a cache.`,
    usually: "usually 10 s",
    async do() {
      const volume = { vg: old.vg, name: VOLUME };
      if (findLv((await listThin(host)).pools, old)) {
        const obstacle = await whyNoPool(host, pool, volume);
        if (obstacle)
          throw new UserError("E_COPY_STORAGE", `the thin pool of ${node} was not replaced`, obstacle);
        await removeEmptyPool(host, old);
      }
      await createPool(host, pool, volume);
      await createDataset(host, dataset, setting(storage, "mountpoint") ?? `/${dataset}`);
      await editPveFile(
        cluster.here,
        CLUSTER_FILES.storages,
        `give ${node} the storage ${storage.id}`,
        (text = "") => {
          const now = parseSections(text).filter(({ id }) => id === storage.id);
          const offered = putSections(
            text,
            now.map((one) => extendedTo(one, node, one)),
          );
          return editSections(offered, ({ id }) => (id === thin.id ? undefined : {}));
        },
      );
      return `${node} has the storage ${storage.id}`;
    },
  };
}
