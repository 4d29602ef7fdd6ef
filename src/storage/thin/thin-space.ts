/** Asks `decideSpace` about thin pools, and deletes what gives way. A full thin pool stops all of its guests. */

import { dirname } from "node:path/posix";
import { RoomError, type SpaceNeed } from "../../cluster/storages/space.ts";
import { size } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Host, Reader } from "../../host/host.ts";
import { waitFor } from "../../host/run.ts";
import { usableState } from "../../host/state-file.ts";
import { routinely } from "../../host/unattended.ts";
import type { Section } from "../../pve/files/section-file.ts";
import {
  type Claim,
  type Decision,
  decideSpace,
  heedsThreshold,
  type Pool,
  roomFor,
  type Shortage,
  shortageOf,
} from "../../space/decide.ts";
import { percentOf } from "../../space/limits.ts";
import { THIN_POOLS_STATE } from "../../state/records/thin-pools.ts";
import { findLv, type Lv, listThin, lvPath, type ThinPool } from "../../storage-tools/lvm/list.ts";
import { THRESHOLD_SETTING, type Threshold, thresholdAdvice } from "../../storage-tools/lvm/thresholds.ts";
import { THIN_PREFIX } from "../../storage-tools/volume-names.ts";
import { asPool, isIn, measureHoldings, pointsIn, type ThinHolding, usedIn } from "./holdings.ts";
import { readThin, type ThinNode } from "./pools.ts";
import { deleteLvs } from "./store.ts";

/** Each need counts as one new volume. */
export interface RoomClaim extends Pick<Claim, "purpose" | "guest"> {
  /** What the new volumes build on. */
  readonly spared?: readonly Pick<Lv, "vg" | "name">[];
  /** The bytes that other transfers are still going to take, by VG/POOL. */
  readonly claimed?: ReadonlyMap<string, number>;
  /** The default is `poolFor`. */
  readonly poolOf?: (thin: ThinNode, volume: string) => ThinPool | undefined;
}

interface Demand {
  /** Such as "lvmthin:local-lvm". */
  readonly storage: string;
  readonly pool: ThinPool;
  readonly claim: Claim;
  readonly threshold?: Threshold | undefined;
}

interface RoomPlan extends Demand {
  readonly decision: Decision<ThinHolding>;
}

function demandsOf(thin: ThinNode, needs: readonly SpaceNeed[], claim: RoomClaim): Demand[] {
  const { purpose, guest, claimed, poolOf = poolFor } = claim;
  return [...Map.groupBy(needs, ({ dataset }) => poolOf(thin, dataset))].flatMap(([pool, own]) => {
    const bytes = own.reduce((sum, need) => sum + need.bytes, (pool && claimed?.get(lvPath(pool))) ?? 0);
    const storage = dirname(own[0]?.dataset ?? "");
    return pool ? { storage, pool, claim: { purpose, guest, bytes, volumes: own.length } } : [];
  });
}

/** The node's watch over its pools has read the thresholds, so that no restore point has to ask LVM. */
async function withThresholds(node: Reader, demands: readonly Demand[]): Promise<readonly Demand[]> {
  if (!demands.some(({ claim }) => heedsThreshold(claim.purpose))) return demands;
  const watched = usableState(THIN_POOLS_STATE, await node.text(THIN_POOLS_STATE.path))?.thinPools ?? [];
  return demands.map((one) => ({
    ...one,
    threshold: watched.find(({ id }) => id === lvPath(one.pool))?.threshold,
  }));
}

function spaceOf({ pool, threshold }: Demand, lvs: readonly Lv[]): Pool {
  return { ...asPool(pool, lvs), threshold: threshold && threshold.percent / 100 };
}

function lacks(thin: ThinNode, demand: Demand): Shortage | undefined {
  return shortageOf(spaceOf(demand, [...thin.volumes.values()]), demand.claim);
}

/** Whether the needs fit without anything giving way. `thin` is what the node has. */
export async function hasRoom(
  node: Reader,
  thin: ThinNode,
  needs: readonly SpaceNeed[],
  claim: RoomClaim,
): Promise<boolean> {
  const demands = await withThresholds(node, demandsOf(thin, needs, claim));
  return demands.every((one) => one.pool.health === "ok" && !lacks(thin, one));
}

/** The decision for each pool of these volumes. It changes nothing. `known` is what the node has, if that has been read. */
export async function planRoom(
  node: Reader,
  needs: readonly SpaceNeed[],
  claim: RoomClaim,
  known?: ThinNode,
): Promise<RoomPlan[]> {
  // What gives way may belong to any guest.
  const isEnough = known && (known.onlyGuest === undefined || (await hasRoom(node, known, needs, claim)));
  const thin = isEnough ? known : await readThin(node);
  const lvs = [...new Set(thin.volumes.values())];
  const plans: RoomPlan[] = [];
  for (const demand of await withThresholds(node, demandsOf(thin, needs, claim))) {
    const { pool } = demand;
    const decide = (holdings: readonly ThinHolding[]) =>
      decideSpace(spaceOf(demand, lvs), demand.claim, holdings, clock.now());
    const shortage = lacks(thin, demand);
    const points = (shortage ? pointsIn(lvs) : [])
      .filter((one) => (shortage?.of === "list" ? one.lvs[0]?.vg === pool.vg : isIn(pool, one)))
      .filter((one) => !one.lvs.some((lv) => findLv(claim.spared ?? [], lv)));
    const rough = decide(points);
    const isMeasured = rough.verdict === "free" && rough.shortage.of === "data";
    plans.push({
      ...demand,
      decision: isMeasured ? decide(await measureHoldings(node, pool, { lvs }, points)) : rough,
    });
  }
  return plans;
}

/** Throws E_COPY_ROOM unless every plan can succeed. */
export function assertPlanned(node: string, plans: readonly RoomPlan[]): void {
  for (const plan of plans) {
    const { decision, pool } = plan;
    // A pool that is not healthy is refused, unless it is merely full and deleting restore points would cure that.
    const isSick = pool.health !== "ok" && (pool.health !== "full" || decision.verdict !== "free");
    if (isSick || decision.verdict === "wait")
      throw noRoom(node, plan, decision.verdict === "wait" ? decision.shortage : undefined);
  }
}

/** The kernel frees nothing while another program of ours reads the pool's metadata. */
const FREEING_MS = 60_000;

/** Deletes the points that give way to these needs. Throws E_COPY_ROOM, and deletes nothing, if that would not be enough. */
export async function makeRoom(
  node: Host,
  needs: readonly SpaceNeed[],
  claim: RoomClaim,
  known?: ThinNode,
): Promise<void> {
  const plans = await planRoom(node, needs, claim, known);
  assertPlanned(node.name, plans);
  for (const plan of plans) {
    const { decision } = plan;
    if (decision.verdict !== "free") continue;
    // What others have claimed keeps arriving meanwhile, so in the end only the claim's own part has to fit.
    const own = {
      ...plan.claim,
      bytes: (plan.claim.bytes ?? 0) - (claim.claimed?.get(lvPath(plan.pool)) ?? 0),
    };
    const readShortage = async (wanted: Claim = own) => {
      const { pools, lvs } = await listThin(node);
      return shortageOf(spaceOf({ ...plan, pool: findLv(pools, plan.pool) ?? plan.pool }, lvs), wanted);
    };
    for (const { lvs } of decision.first) {
      await routinely(`the thin pool ${lvPath(plan.pool)} needs the room for newer data`, () =>
        deleteLvs(node, lvs),
      );
      if (!(await readShortage(plan.claim))) break;
    }
    await waitFor(FREEING_MS, 5_000, async () => !(await readShortage()));
    const left = await readShortage();
    if (left) throw noRoom(node.name, plan, left);
  }
}

function noRoom(
  node: string,
  { storage, pool, claim, threshold }: Demand,
  shortage: Shortage | undefined,
): RoomError {
  const place = { node, pool: storage, isOfList: shortage?.of === "list" };
  if (place.isOfList)
    return new RoomError(place, `the volume group ${pool.vg} on ${node} has too many volumes and snapshots`, {
      likely: `the area in which LVM lists them is ${Math.floor(pool.groupPercent)} % full, and Proxmox needs the rest`,
      fix: `delete snapshots or disks that you no longer need. To list them, run on ${node}: lvs ${pool.vg}`,
    });
  if (shortage?.isOfThreshold)
    return new RoomError(place, nearThreshold(node, pool), {
      likely: `Proxmox can create no disk or snapshot beyond ${threshold?.percent} %, so restore points stay below that`,
      fix: `free up space on ${node}, or, ${thresholdAdvice(node, threshold?.profile)}`,
    });
  const amount = shortage?.missingBytes ? `, at least ${size(shortage.missingBytes)}` : "";
  return new RoomError(
    place,
    `the thin pool ${lvPath(pool)} on ${node} ${problemOf(pool, claim, shortage)}`,
    {
      likely: `a full pool stops all of its guests, so tailmox adds nothing beyond ${percentOf(shortage?.level ?? "sync")} %`,
      fix: `free up space on ${node}${amount}. To see what uses it, run there: tailmox doctor --space; lvs`,
    },
  );
}

export function nearThreshold(node: string, pool: ThinPool): string {
  return `the thin pool ${lvPath(pool)} on ${node} is too close to LVM's ${THRESHOLD_SETTING}`;
}

function problemOf(pool: ThinPool, { bytes = 0 }: Claim, shortage: Shortage | undefined): string {
  const { health, dataPercent = 0, metadataPercent = 0 } = pool;
  if (health !== "ok" || !shortage) return `is in the state "${health}"`;
  if (shortage.of === "metadata") return `has used ${Math.floor(metadataPercent)} % of its metadata`;
  if (shortage.missingBytes >= bytes) return `is ${Math.floor(dataPercent)} % full`;
  return `can take ${size(bytes - shortage.missingBytes)}, but ${size(bytes)} is needed`;
}

/** How much a storage's pool takes before it is reported as filling, or before a replica is refused. */
export function freeIn({ pools }: Pick<ThinNode, "pools">, { id }: Section, purpose: "move" | "replica") {
  const pool = pools.get(THIN_PREFIX + id);
  if (pool?.dataPercent === undefined) return undefined;
  return Math.max(0, roomFor(asPool(pool), purpose));
}

/** Throws E_COPY_STORAGE if the node has no storage for this volume. */
export function poolFor(thin: ThinNode, volume: string): ThinPool | undefined {
  const { vg, pool } = thin.placeOf(volume);
  return findLv([...thin.pools.values()], { vg, name: pool });
}

/** Whether `dataBytes` can answer for these volumes without the rest of the node's. */
export function knowsData({ onlyGuest, volumes }: ThinNode, names: readonly string[]): boolean {
  return onlyGuest === undefined || names.every((name) => volumes.get(name)?.mappedBytes !== undefined);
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
