/** Measures sets of volumes in all of a node's thin pools. */

import type { Reader } from "../../host/host.ts";
import { freedBy } from "../../storage-tools/lvm/freed.ts";
import type { Lv } from "../../storage-tools/lvm/list.ts";
import type { Driver } from "../driver.ts";
import { mountedName, partsOf } from "./clones.ts";
import { versionDisksIn } from "./inventory.ts";
import { readThin } from "./pools.ts";
import { snapshotGuid } from "./volumes.ts";

export const freedOnThin: Driver["freed"] = async (node, sets, withinMs) => {
  const thin = await readThin(node);
  const byGuid = new Map([
    ...[...thin.volumes.values()].map((lv) => [snapshotGuid(lv), lv] as const),
    ...versionDisksIn(thin).map(({ guid, lv }) => [guid, lv] as const),
  ]);
  const lvs = sets.map((set) =>
    set.flatMap(({ volume, snapshot }) =>
      snapshot
        ? (byGuid.get(snapshot.guid) ?? [])
        : [...partsOf(thin, volume), ...partsOf(thin, mountedName(volume))],
    ),
  );
  return freedByLvs(node, lvs, withinMs);
};

export async function freedByLvs(node: Reader, sets: readonly (readonly Lv[])[], withinMs?: number) {
  const pools = new Map(sets.flat().map(({ vg, pool }) => [`${vg}/${pool}`, { vg, name: pool }]));
  const found = await Promise.all([...pools.values()].map((pool) => freedBy(node, pool, sets, withinMs)));
  return sets.map((_, index) => found.reduce((sum, bytes) => sum + (bytes[index] ?? 0), 0));
}
