import { thinStoragesOn } from "../../pve/guests/storage-on-node.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { lvPath } from "../../storage-tools/lvm/list.ts";
import { createLv, removeLvs, setLvActive, snapshotLvs } from "../../storage-tools/lvm/lvm.ts";
import { mirrorName, parseMirrorName } from "../../storage-tools/mirror-names.ts";
import { THIN_PREFIX } from "../../storage-tools/volume-names.ts";
import type { MirrorPool, MirrorVolume } from "../mirrors/volumes.ts";
import { freedByLvs } from "./freed.ts";
import { readThin } from "./pools.ts";

export async function thinMirrorPools(node: PveNode): Promise<MirrorPool[]> {
  const { storages, name: nodeName, pools, volumes } = await readThin(node);
  return thinStoragesOn(storages, nodeName).flatMap(({ id }): MirrorPool | [] => {
    const name = THIN_PREFIX + id;
    const pool = pools.get(name);
    if (!pool) return [];
    const own = [...volumes.values()].filter((lv) => lv.vg === pool.vg && lv.pool === pool.name);
    return {
      name,
      create: (mirror, sizeBytes) =>
        createLv(node, pool, { name: mirrorName({ id: mirror }), as: "scratch", sizeBytes }),
      measure: (sets, withinMs) =>
        freedByLvs(
          node,
          sets.map((set) => own.filter((lv) => set.some((one) => mirrorName(one) === lv.name))),
          withinMs,
        ),
      volumes: own.flatMap((lv): MirrorVolume | [] => {
        const parsed = parseMirrorName(lv.name);
        if (!parsed) return [];
        return {
          ...parsed,
          pool: name,
          device: `/dev/${lvPath(lv)}`,
          removal: `lvremove -f ${lvPath(lv)}`,
          async activate() {
            if (!lv.isActive) await setLvActive(node, lv, true);
          },
          derive(next) {
            const as = next.use === "live" ? "host" : next.use || !next.version ? "scratch" : "sealed";
            return snapshotLvs(node, [{ origin: lv, name: mirrorName(next), as }]);
          },
          remove: () => removeLvs(node, [lv]),
        };
      }),
    };
  });
}
