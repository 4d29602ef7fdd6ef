/** A full thin pool stops all of its guests, so nothing of ours is added to one that is nearly full. */

import { dirname } from "node:path/posix";
import { UserError } from "../../../errors.ts";
import { size } from "../../../format.ts";
import type { Section } from "../../../pve/files/section-file.ts";
import { findLv, lvPath, type ThinPool } from "../../../storage/thin/list.ts";
import { THIN_PREFIX } from "../../../storage/volume-names.ts";
import { THIN_LIMITS } from "../../parts/thin.ts";
import { RoomError, type SpaceNeed } from "../../storages/space.ts";
import type { ThinNode } from "./pools.ts";

/** Throws E_COPY_ROOM unless the pools of these volumes stay below the limit with that much more in them. */
export function assertRoom(
  node: string,
  thin: ThinNode,
  needs: readonly SpaceNeed[],
  poolOf = poolFor,
): void {
  for (const [pool, own] of Map.groupBy(needs, ({ dataset }) => poolOf(thin, dataset))) {
    assertListRoom(node, pool, "sync");
    const problem =
      pool &&
      problemOf(
        pool,
        own.reduce((sum, { bytes }) => sum + bytes, 0),
      );
    if (!pool || !problem) continue;
    throw new RoomError(
      { node, pool: dirname(own[0]?.dataset ?? "") },
      `the thin pool ${lvPath(pool)} on ${node} ${problem}`,
      {
        likely: `a full pool stops all of its guests, so tailmox adds nothing beyond ${100 * THIN_LIMITS.refuse} %`,
        fix: `free up space on ${node}. To see what uses it, run there: tailmox doctor --space; lvs`,
      },
    );
  }
}

/** Points stop first, so that they cannot end the replication. The rest is left to Proxmox, and to a failover. */
const GROUP_PERCENT = { point: 60, sync: 80 };

/** Throws E_COPY_ROOM if more of our snapshots could keep Proxmox from creating volumes, however empty the pool is. */
export function assertListRoom(node: string, pool: ThinPool | undefined, kind: "point" | "sync"): void {
  if (!pool || pool.groupPercent < GROUP_PERCENT[kind]) return;
  throw new UserError(
    "E_COPY_ROOM",
    `the volume group ${pool.vg} on ${node} has too many volumes and snapshots`,
    {
      likely: `the area in which LVM lists them is ${Math.floor(pool.groupPercent)} % full, and Proxmox needs the rest`,
      fix: `keep fewer restore points (the setting restore-points), or delete snapshots. To list them, run on ${node}: lvs ${pool.vg}`,
    },
  );
}

function problemOf(pool: ThinPool, bytes: number): string | undefined {
  const { health, dataPercent = 0, metadataPercent = 0 } = pool;
  if (health !== "ok") return `is in the state "${health}"`;
  if (metadataPercent >= 100 * THIN_LIMITS.refuse)
    return `has used ${Math.floor(metadataPercent)} % of its metadata`;
  if (roomIn(pool) === 0) return `is ${Math.floor(dataPercent)} % full`;
  return bytes > roomIn(pool) ? `can take ${size(roomIn(pool))}, but ${size(bytes)} is needed` : undefined;
}

export function roomIn(pool: ThinPool, limit: number = THIN_LIMITS.refuse): number {
  return Math.max(0, Math.round(limit * pool.sizeBytes) - usedIn(pool));
}

/** How much a storage's pool takes before it is reported as filling, or before a replica is refused. */
export function freeIn({ pools }: Pick<ThinNode, "pools">, { id }: Section, purpose: "move" | "replica") {
  const pool = pools.get(THIN_PREFIX + id);
  if (pool?.dataPercent === undefined) return undefined;
  return roomIn(pool, purpose === "move" ? THIN_LIMITS.alert : THIN_LIMITS.refuse);
}

/** It is unknown for an inactive pool. The receiver of a transfer checks the limit again. */
export function usedIn({ sizeBytes, dataPercent = 0 }: ThinPool): number {
  return Math.round((sizeBytes * dataPercent) / 100);
}

/** Throws E_COPY_STORAGE if the node has no storage for this volume. */
export function poolFor(thin: ThinNode, volume: string): ThinPool | undefined {
  const { vg, pool } = thin.placeOf(volume);
  return findLv([...thin.pools.values()], { vg, name: pool });
}

/** LVM reports the data of active volumes only, so another one is estimated from what those leave unexplained. */
export function dataBytes(thin: ThinNode, volume: string): number {
  const lv = thin.volumes.get(volume);
  const pool = lv && poolFor(thin, volume);
  if (!lv || !pool) return 0;
  const known = [...new Set(thin.volumes.values())]
    .filter((one) => one.vg === lv.vg && one.pool === lv.pool && one.origin === undefined)
    .reduce((sum, { mappedBytes = 0 }) => sum + mappedBytes, 0);
  return lv.mappedBytes ?? Math.min(lv.sizeBytes, Math.max(0, usedIn(pool) - known));
}
