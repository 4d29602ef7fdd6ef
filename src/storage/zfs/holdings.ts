/** The restore points that could give way in a ZFS pool, and what each would free there. */

import type { Cluster } from "../../cluster/cluster.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { readSetups } from "../../pve/guests/guest.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { type Holding, inGuestOrder } from "../../space/decide.ts";
import { readFailovers } from "../../state/records/failover-file.ts";
import { type FailoverRecord, isOpen } from "../../state/records/failovers.ts";
import { isSending } from "../../state/records/initial-syncs.ts";
import type { KeptPoint } from "../../state/records/unusual-changes.ts";
import { withoutThin } from "../../storage-tools/volume-names.ts";
import { commonSnapshot, snapshotsAfter } from "../../storage-tools/zfs/compare.ts";
import {
  type Dataset,
  type Datasets,
  readSelected,
  type Snapshot,
} from "../../storage-tools/zfs/datasets.ts";
import { freedIn } from "../../storage-tools/zfs/freed.ts";
import { isBarrier, pointName } from "../../storage-tools/zfs/names.ts";
import { pointOf, readNodes, type UsedSnapshot } from "../driver.ts";
import { ownVolumes, replicatedVolumes } from "../names.ts";
import { inForce, readKept } from "./kept.ts";
import { readSnapshots } from "./list.ts";
import { neededAmong } from "./points.ts";

export interface HeldPoint extends Holding {
  /** Such as "auto-20261228-2347". */
  readonly name: string;
  readonly bytes: number;
  readonly setup: GuestSetup;
  /** What has to be destroyed, in this order. */
  readonly copies: readonly { readonly node: string; readonly snapshot: UsedSnapshot }[];
}

export interface Place {
  readonly node: string;
  /** A pool, or a dataset with a quota. */
  readonly dataset: string;
  /** The guests whose next sync is part of the claim. Deleting a point that is not sent yet makes that sync smaller. */
  readonly incoming?: readonly string[] | undefined;
  /**
   * A replica gives up its points even if its guest's node does not answer. That node keeps its copies, but can go back to
   * one only with a new replica, so this is not for the sake of newer history.
   */
  readonly isUrgent: boolean;
}

/** It reads the same few lists from each node, however many guests there are. */
export async function readHoldings(cluster: Cluster, place: Place): Promise<HeldPoint[]> {
  const { node, dataset, incoming = [], isUrgent } = place;
  const config = await cluster.config();
  const jobs = jobsOf(config).filter(({ kind }) => kind === "zfs");
  // The replica of a disabled job may be frozen on purpose, or have unreplicated data.
  const ids = [...config.homes].flatMap(([id, home]) =>
    home === node || jobs.some((job) => job.guest === id && job.target === node && job.isEnabled) ? id : [],
  );
  const volumesOf = (guest: GuestSetup) => withoutThin(ownVolumes(config, guest));
  const inPlace = (guest: GuestSetup) =>
    (guest.home === node ? volumesOf(guest) : replicatedVolumes(guest)).filter((name) =>
      name.startsWith(`${dataset}/`),
    );
  const guests = (await readSetups(config, ids)).filter((guest) => inPlace(guest).length > 0);
  const nodesOf = ({ id, home }: GuestSetup) => [
    home,
    ...jobs.flatMap((j) => (j.guest === id ? j.target : [])),
  ];
  const { found } = await readNodes(cluster, config, [...new Set(guests.flatMap(nodesOf))], async (host) => {
    const own = guests.filter((guest) => nodesOf(guest).includes(host.name));
    const measured = own.filter(
      ({ id, home }) => host.name === node || (home === host.name && incoming.includes(id)),
    );
    const snapshots = await readSnapshots(host, own.flatMap(volumesOf));
    return { host, snapshots, datasets: await readSelected(host, measured.flatMap(inPlace)) };
  });
  const [records, kept] = await Promise.all([readFailovers(cluster.here), readKept(cluster)]);
  const holdings: HeldPoint[] = [];
  for (const guest of guests) {
    const [home, local] = [found.get(guest.home), found.get(node)];
    if (!local || (home ? await isSending(home.host, guest.id) : !isUrgent)) continue;
    const [volumes, own] = [volumesOf(guest), records.filter((one) => one.guest === guest.id)];
    const on = (name: string) => found.get(name)?.snapshots.filter(({ volume }) => volumes.includes(volume));
    const atHome = on(guest.home) ?? [];
    const needed = jobsOf(config, guest.id)
      .filter(({ kind }) => kind === "zfs")
      .flatMap((job) => neededAmong(guest, atHome, job, on(job.target), { isUrgent: true }));
    const here = pick(local.datasets, inPlace(guest));
    const onReplica = guest.home === node ? [] : sparable(here, on(node) ?? [], on(guest.home), own);
    if (!onReplica) continue;
    const copies = [
      ...atHome.map((snapshot) => ({ node: guest.home, snapshot })),
      ...onReplica.map((snapshot) => ({ node, snapshot })),
    ];
    const unsent = (from: NonNullable<typeof home>) =>
      pick(from.datasets, inPlace(guest)).map((volume) => ({
        among: snapshotsAfter(volume, commonSnapshot(volume, local.datasets.get(volume.name))),
        freed: freedIn(from.host, volume),
      }));
    const meters = [
      ...here.map((volume) => ({ among: volume.snapshots, freed: freedIn(local.host, volume) })),
      ...(home && guest.home !== node ? unsent(home) : []),
    ];
    const points = pointsAmong(guest, node, copies, inForce(kept.get(guest.id))).filter((point) =>
      point.copies.every(({ snapshot }) => !needed.includes(snapshot) && isFree(snapshot, own)),
    );
    const guestBytes = here.reduce((sum, { snapshots }) => sum + (snapshots.at(-1)?.referenced ?? 0), 0);
    holdings.push(...(await measure(points, meters)).map((point) => ({ ...point, guestBytes })));
  }
  return holdings;
}

function pick(datasets: Datasets, names: readonly string[]): Dataset[] {
  return [...new Set(names)].flatMap((name) => datasets.get(name) ?? []);
}

/**
 * The replica's snapshots from before its base, which is its last sync if `atHome` is unknown. Returns undefined while it
 * may have data that the guest's node lacks.
 */
function sparable(
  replicas: readonly Dataset[],
  snapshots: readonly UsedSnapshot[],
  atHome: readonly UsedSnapshot[] | undefined,
  records: readonly FailoverRecord[],
): UsedSnapshot[] | undefined {
  // A node that loses quorum puts a barrier on every replica, whose points from before the last sync stay dispensable.
  const hasBarrier = atHome && replicas.some((one) => one.snapshots.some(isBarrier));
  if (records.some(isOpen) || hasBarrier) return undefined;
  const guids = atHome && new Set(atHome.map(({ guid }) => guid));
  const isBase = ({ guid, kind }: UsedSnapshot) => (guids ? guids.has(guid) : kind === "sync");
  return [...Map.groupBy(snapshots, ({ volume }) => volume).values()].flatMap((own) =>
    own.slice(0, Math.max(0, own.findLastIndex(isBase))),
  );
}

/**
 * Unlike the retention, a short pool does not spare the points from before an open failover. They would fill it during a
 * long outage, whereas without a common snapshot the failed node's disks are merely saved whole.
 */
export function isFree({ isInUse, guid }: UsedSnapshot, records: readonly FailoverRecord[]): boolean {
  return !isInUse && !records.some(({ savedDisks }) => savedDisks.some(({ origin }) => origin === guid));
}

/** An ordinary point goes on the guest's node too, because a restore needs it on the replica. A kept one goes only where it must. */
function pointsAmong(
  setup: GuestSetup,
  node: string,
  copies: HeldPoint["copies"],
  kept: KeptPoint | undefined,
): HeldPoint[] {
  return [...Map.groupBy(copies, ({ snapshot }) => pointOf(snapshot))].flatMap(([name, own]) => {
    if (name === undefined) return [];
    const common = { name, setup, guest: setup.id, timeMs: own[0]?.snapshot.timeMs ?? 0, bytes: 0 };
    if (name !== kept?.point) return { ...common, kind: "point", copies: own };
    const local = own.filter((one) => one.node === node);
    const kind = kept.isDisputed || kept.isGivenUp ? "disputed" : "kept";
    return local.length > 0 ? { ...common, kind, copies: local } : [];
  });
}

interface Meter {
  readonly among: readonly Snapshot[];
  readonly freed: ReturnType<typeof freedIn>;
}

/** Leaves out the points that have nothing in the pool. */
async function measure(points: readonly HeldPoint[], meters: readonly Meter[]): Promise<HeldPoint[]> {
  const [doomed, measured] = [new Set<Snapshot>(), [] as HeldPoint[]];
  let before = 0;
  for (const point of inGuestOrder(points)) {
    const parts = meters.flatMap(({ among }) => among.filter((one) => pointName(one) === point.name));
    if (parts.length === 0) continue;
    for (const one of parts) doomed.add(one);
    const freed = await Promise.all(meters.map((meter) => meter.freed(doomed)));
    const total = freed.reduce((sum, bytes) => sum + bytes, 0);
    measured.push({ ...point, bytes: Math.max(0, total - before) });
    before = total;
  }
  return measured;
}
