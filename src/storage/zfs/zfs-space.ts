/** Applies src/space/ to the ZFS pools of any node. */

import { dirname } from "node:path/posix";
import { findHindrance } from "../../activity/read.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { poolTitle } from "../../cluster/storages/space.ts";
import { clock } from "../../host/clock.ts";
import { routinely } from "../../host/unattended.ts";
import { readSetup } from "../../pve/guests/guest.ts";
import { lacksQuorum } from "../../pve/membership.ts";
import { REPLICATION_S } from "../../pve/replication/replication.ts";
import { decideSpace, outranksHistory, shortageOf } from "../../space/decide.ts";
import { deleteSavedConfig } from "../../state/records/saved-configs.ts";
import { isThin, poolOf } from "../../storage-tools/volume-names.ts";
import { untilFreed } from "../../storage-tools/zfs/freed.ts";
import { pointSnapshot } from "../../storage-tools/zfs/names.ts";
import type { ShortPool, SpaceRequest } from "../driver.ts";
import { type HeldPoint, readHoldings } from "./holdings.ts";
import { readPoolsOf, readSnapshots } from "./list.ts";

/** The needs on LVM-thin are passed over. */
export interface RoomRequest extends SpaceRequest {
  /** Which points must stay besides `spared`. */
  readonly spare?: ((point: HeldPoint) => boolean) | undefined;
}

/** It only reads, and returns nothing if the request fits. The points are measured only in a pool that is short. */
export async function planRoom(cluster: Cluster, request: RoomRequest): Promise<ShortPool<HeldPoint>[]> {
  const { node, purpose, guest, incoming, spare, spared = [] } = request;
  const mustStay = (point: HeldPoint) =>
    spare?.(point) || point.copies.some(({ snapshot }) => spared.includes(snapshot.guid));
  const needs = request.needs.filter(({ dataset }) => !isThin(dataset));
  if (needs.length === 0) return [];
  const host = await cluster.node(node);
  const read = async () => {
    const pools = await readPoolsOf(
      host,
      needs.map(({ dataset }) => dirname(dataset)),
    );
    return new Map([...pools.values()].map((pool) => [pool.name, pool]));
  };
  const short: ShortPool<HeldPoint>[] = [];
  for (const [name, seen] of await read()) {
    const own = needs.filter(({ dataset }) => dataset.startsWith(`${name}/`));
    const claim = { purpose, guest, bytes: own.reduce((sum, { bytes }) => sum + bytes, 0) };
    if (!shortageOf(seen, claim)) continue;
    const holdings = await readHoldings(cluster, {
      node,
      dataset: name,
      incoming,
      isUrgent: outranksHistory(purpose),
    });
    // If another node deletes points meanwhile, an older figure would make this one delete as many again.
    const pool = (await read()).get(name) ?? seen;
    const decision = decideSpace(
      pool,
      claim,
      holdings.filter((one) => !mustStay(one)),
      clock.now(),
    );
    if (decision.verdict !== "go") short.push({ pool, decision });
  }
  return short;
}

/**
 * Deletes the points that `planRoom` names, and returns the pools that still lack room. A guest that is busy keeps its
 * points, and those of others go instead, unless the claim can wait.
 */
export async function makeRoom(cluster: Cluster, request: RoomRequest): Promise<ShortPool<HeldPoint>[]> {
  const { node, purpose } = request;
  const busy = new Set<string>();
  for (;;) {
    const spare = (point: HeldPoint) => busy.has(point.guest) || request.spare?.(point) === true;
    const short = await planRoom(cluster, { ...request, spare });
    const left: ShortPool<HeldPoint>[] = [];
    const known = busy.size;
    for (const { pool, decision } of short) {
      const points = decision.verdict === "free" ? decision.first : [];
      let { missingBytes } = decision.shortage;
      for (const [guest, own] of Map.groupBy(points, (one) => one.guest)) {
        const why = `${poolTitle(node, pool)} needs the space`;
        if (await routinely(why, () => deleteHeld(cluster, own)))
          missingBytes -= own.reduce((sum, { bytes }) => sum + bytes, 0);
        else busy.add(guest);
      }
      if (points.length > 0) await untilFreed(await cluster.node(node), poolOf(pool.name));
      if (missingBytes > 0)
        left.push({ pool, decision: { verdict: "wait", shortage: { ...decision.shortage, missingBytes } } });
    }
    if (busy.size === known || purpose === "history") return left;
  }
}

/** Deletes points of one guest. Returns false if it is busy. */
async function deleteHeld(cluster: Cluster, points: readonly HeldPoint[]): Promise<boolean> {
  const { replication } = cluster;
  for (const { setup, guest, kind, name, copies } of points) {
    // The point of a guest whose node does not answer has no copy there.
    const isAtHome = copies.some(({ node }) => node === setup.home);
    const home =
      isAtHome || (await cluster.isOnline(setup.home)) ? await cluster.node(setup.home) : undefined;
    if (home && !(await replication.isIdle(home, guest, REPLICATION_S))) return false;
    const config = await cluster.config();
    if (config.homes.get(guest) !== setup.home) return false;
    if (await findHindrance(config, "points", await readSetup(config, guest))) return false;
    for (const { node, snapshot } of copies) {
      const host = await cluster.node(node);
      const path = `${snapshot.volume}@${pointSnapshot(name)}`;
      const isGone = await replication
        .whileIdle(host, guest, "destroy", [path])
        .catch(async (error: unknown) => {
          // A run or the other node may have been quicker.
          if ((await readSnapshots(host, [snapshot.volume])).some(({ guid }) => guid === snapshot.guid))
            throw error;
          return true;
        });
      if (!isGone) return false;
    }
    // Another node still has a kept point. Without quorum, the part of the restore points deletes the settings later.
    if (kind === "point" && home && !(await lacksQuorum(home)))
      await deleteSavedConfig(home, { guest, point: name });
  }
  return true;
}
