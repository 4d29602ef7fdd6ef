/** What takes the space in each pool. The totals are current, and the parts are those of the pool's last sample. */

import type { InspectedCluster, InspectedNode } from "../../cluster/inspection/inspected.ts";
import { size } from "../../format.ts";
import { fileSystemOf } from "../../host/free-space.ts";
import type { NodeFacts } from "../../placement/node-facts.ts";
import { type Capacity, fillOf } from "../../space/limits.ts";
import { bytesOf, LARGE_CHANGE, samplesOf, type Trend } from "../../space/trend.ts";
import { COPIES_PATH, COPIES_STORAGE } from "../../state/records/backup-copies.ts";
import type { SpaceSample } from "../../state/records/space-samples.ts";
import { hasArchiveVolume, listedPoolsOf } from "../../storage/probed.ts";
import { whenFull } from "../checks/growth.ts";
import type { KnownGuests } from "../situation/guests.ts";
import type { Figures, PoolFigures } from "./schema.ts";

export function poolFiguresOf(
  { members }: InspectedCluster,
  known: KnownGuests | undefined,
  nowMs: number,
): Pick<Figures, "pools" | "poolsUnknownOn"> {
  const jobs = members.find(({ here }) => here)?.replication?.jobs ?? [];
  const found = members.map((member) => {
    const offered = known?.nodes.find(({ name }) => name === member.name);
    const thin = thinPools(member, known, offered);
    const pools = [...zfsPools(member), ...thin.pools].map((pool) =>
      figuresOf(member, pool, nowMs + (member.clock?.aheadMs ?? 0)),
    );
    // A listing that came too late must not look like a node without pools.
    const isMissing =
      pools.length === 0 && jobs.some((job) => [job.source, job.target].includes(member.name));
    const isUnknown = member.silent !== undefined || member.poolsUnknown || thin.isUnknown || isMissing;
    return { pools: member.silent === undefined ? pools : [], unknown: isUnknown ? [member.name] : [] };
  });
  return {
    pools: found.flatMap(({ pools }) => pools),
    poolsUnknownOn: found.flatMap(({ unknown }) => unknown),
  };
}

export function backupStoragesOf(
  { members }: InspectedCluster,
  { cluster, nodes }: KnownGuests,
): Figures["backupStorages"] {
  return members.flatMap(({ name: node, condition }) => {
    const isUsed = cluster.backupCopies.some(
      ({ from, to, storage }) => to === node || (from === node && storage === COPIES_STORAGE),
    );
    const offered = nodes.find(({ name }) => name === node);
    if (!isUsed || (offered && hasArchiveVolume(offered))) return [];
    const found = fileSystemOf(condition?.fileSystems ?? [], COPIES_PATH);
    if (!found) return [];
    const { mountPoint, totalBytes, freeBytes } = found;
    return { node, mountPoint, totalBytes, freeBytes };
  });
}

interface Pool extends Capacity {
  readonly name: string;
  readonly group: "datasets" | "thinPools";
  readonly archiveBytes: number;
  /** It has a fault, or its metadata is running out. */
  readonly isTroubled: boolean;
}

function zfsPools({ replicatedPools = [], unhealthyPools }: InspectedNode): Pool[] {
  return [...new Map(replicatedPools.map((pool) => [pool.name, pool])).values()].map((pool) => ({
    ...pool,
    group: "datasets",
    archiveBytes: 0,
    isTroubled: unhealthyPools?.has(pool.name.split("/")[0] ?? "") ?? false,
  }));
}

/** The listing has the sizes, and the node's watch has the newer percentages. */
function thinPools(
  { poolWatch }: InspectedNode,
  known: KnownGuests | undefined,
  offered: NodeFacts | undefined,
) {
  const watched = poolWatch?.thinPools ?? [];
  const listed = (known && offered && listedPoolsOf(known.cluster.storages, offered)) ?? [];
  const pools = listed.flatMap(({ id: name, sizeBytes: totalBytes, archiveBytes, ...pool }): Pool | [] => {
    const {
      dataPercent: newer,
      metadataPercent = 0,
      faults = [],
    } = watched.find(({ id }) => id === name) ?? {};
    const isListingCurrent =
      poolWatch?.error || newer === undefined || newer === Math.floor(pool.dataPercent ?? -1);
    const percent = isListingCurrent ? pool.dataPercent : newer;
    if (percent === undefined) return [];
    const freeBytes = Math.round(totalBytes * (1 - percent / 100));
    const isTroubled =
      faults.length > 0 ||
      fillOf({ freeBytes: totalBytes * (1 - metadataPercent / 100), totalBytes }) !== "ok";
    return { name, totalBytes, freeBytes, archiveBytes, group: "thinPools", isTroubled };
  });
  const isUnknown =
    pools.length < listed.length || watched.some(({ id }) => !pools.some(({ name }) => name === id));
  return { pools, isUnknown };
}

function figuresOf(member: InspectedNode, pool: Pool, nowMs: number): PoolFigures {
  const { name: node, spaceSamples, trends } = member;
  const { name, group, totalBytes, freeBytes } = pool;
  const samples = samplesOf(spaceSamples?.[group], name, nowMs);
  const trend = trends?.[group].get(name);
  const last = samples.at(-1);
  const parts = last && !hasMovedGuests(member, last) ? partsOf(pool, last) : undefined;
  // Restore points give way by themselves, so only the rest makes a pool short of space.
  const lasting = {
    totalBytes,
    freeBytes: freeBytes + Math.min(last?.history ?? 0, parts?.points ?? Infinity),
  };
  const isShort = fillOf(fillOf(pool) === "filling" ? lasting : pool) !== "ok";
  const days = trend?.fullInDays;
  return {
    ...{ node, pool: name, totalBytes, freeBytes },
    level: isShort || pool.isTroubled ? "danger" : days !== undefined && days < SOON_DAYS ? "advice" : "good",
    parts: parts ?? { ...NOTHING, unmeasured: totalBytes - freeBytes },
    largest: largestIn(parts && last),
    measured: last && parts ? Math.floor(last.atMs / 1000) : null,
    bytesPerDay: trend?.bytesPerDay ?? null,
    fullInDays: days === undefined ? null : Math.round(days * 10) / 10,
    trend: describeTrend(trend, totalBytes, lasting.freeBytes - freeBytes),
    days: samples.map(({ atMs, usedBytes }) => ({ time: Math.floor(atMs / 1000), usedBytes })),
  };
}

const MOST_NAMED = 3;

function largestIn(sample: SpaceSample | undefined): PoolFigures["largest"] {
  return Object.entries(sample?.byGuest ?? {})
    .map(([guest, bytes]) => ({ guest, bytes }))
    .sort((a, b) => b.bytes - a.bytes)
    .slice(0, MOST_NAMED);
}

/** A failover or a migration turns replicas into guests, and guests into replicas, without changing the pool's fill. */
function hasMovedGuests(
  { name, owners, replication }: InspectedNode,
  { owned, replicas }: SpaceSample,
): boolean {
  if (!owned || !owners) return false;
  return (replication?.jobs ?? []).some(({ guest }) =>
    owned.includes(guest) ? (owners.get(guest) ?? name) !== name : replicas > 0 && owners.get(guest) === name,
  );
}

const SOON_DAYS = 60;
const NOTHING = { guests: 0, replicas: 0, points: 0, saved: 0, archives: 0, unmeasured: 0 };

/** Returns undefined if so much has been deleted since the sample that it says nothing. */
function partsOf(
  { totalBytes, freeBytes, archiveBytes }: Pool,
  sample: SpaceSample,
): PoolFigures["parts"] | undefined {
  const used = totalBytes - freeBytes;
  // What tailmox deletes by itself is the restore points and the sync snapshots.
  const points = Math.max(0, sample.history + sample.bases - Math.max(0, sample.usedBytes - used));
  const others = sample.usedBytes - sample.history - sample.bases;
  if (others - used > LARGE_CHANGE * totalBytes) return undefined;
  const share = others > used ? used / others : 1;
  const [replicas, saved] = [Math.floor(share * sample.replicas), Math.floor(share * sample.saved)];
  const ofOwner = Math.max(0, Math.floor(share * bytesOf(sample, "guests")));
  const rest = used - replicas - saved - points;
  const archives = Math.max(0, Math.min(archiveBytes, rest));
  const guests = Math.max(0, Math.min(ofOwner, rest) - archives);
  return { guests, replicas, points, saved, archives, unmeasured: Math.max(0, rest - guests - archives) };
}

/** A change of less than this share of a pool in a day is not worth a figure. */
const STEADY = 0.0002;

function describeTrend(trend: Trend | undefined, totalBytes: number, pointBytes: number): string {
  const { bytesPerDay, fullInDays } = trend ?? {};
  if (bytesPerDay === undefined) return "no trend yet";
  if (fullInDays === undefined && Math.abs(bytesPerDay) < STEADY * totalBytes) return "steady";
  const change = `${bytesPerDay > 0 ? "grows" : "shrinks"} by ${size(Math.abs(bytesPerDay))} a day`;
  if (fullInDays === undefined) return change;
  // Without them, the free space and the rate would give another date.
  const points =
    pointBytes >= bytesPerDay ? `, after ${size(pointBytes)} of restore points have given way` : "";
  return `${change}, full ${whenFull(fullInDays)}${points}`;
}
