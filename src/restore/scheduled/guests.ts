/** A node's guests together with their snapshots and points. */

import type { Cluster } from "../../cluster/cluster.ts";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { disksOf } from "../../pve/guests/config.ts";
import {
  configPath,
  type GuestId,
  type GuestSetup,
  readConfigFiles,
  setupOf,
} from "../../pve/guests/guest.ts";
import { type GuestSnapshot, snapshotsIn } from "../../pve/guests/snapshots.ts";
import { datasetIn, thinPoolsOf } from "../../pve/guests/storage.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { hasThinJob, jobsOf } from "../../pve/replication/jobs.ts";
import { readThinStates } from "../../pve/replication/thin-state.ts";
import { readFailovers } from "../../state/records/failover-file.ts";
import { isOpen } from "../../state/records/failovers.ts";
import { listPointConfigs } from "../../state/records/saved-configs.ts";
import type { Retention } from "../../state/settings/retention.ts";
import { driver } from "../../storage/disks.ts";
import type { UsedSnapshot } from "../../storage/driver.ts";
import { pointOf } from "../../storage/driver.ts";
import { hasIndependentSnapshots, ownVolumes } from "../../storage/names.ts";
import { guestOfDisk, isThin, withoutThin } from "../../storage-tools/volume-names.ts";
import { isDue } from "../../versions/retention.ts";
import { outsidePoints } from "../../versions/untouched.ts";
import { type Circumstances, circumstancesOf, systemVolume, wantsPoints, whyNoPoints } from "./eligible.ts";

/** `ha` is not read, and is always undefined. */
export interface PointGuest extends GuestSetup, Circumstances {
  readonly text: string;
  /** The snapshots that Proxmox lists. */
  readonly snapshots: readonly GuestSnapshot[];
  /** The snapshots of its volumes, oldest first. */
  readonly onDisks: readonly UsedSnapshot[];
  /** In the order in which they were taken, whatever the clock said. */
  readonly points: readonly ScheduledPoint[];
  /** It has been migrated here, and only its next sync on LVM-thin connects its points with its new disks. */
  readonly awaitsPoints?: boolean;
  /** The points on LVM-thin from before an unusual change, which outlast the retention. */
  readonly keptPoints?: readonly string[];
}

export interface ScheduledPoint {
  readonly name: string;
  readonly timeMs: number;
  readonly parts: readonly UsedSnapshot[];
  /** The guest's thin pool has given it up, or has had no room for it. Its copies go when its saved configuration does. */
  readonly isElsewhere?: boolean;
}

/** Without `node`, the guests seem to have no snapshots on their disks. */
async function withPoints(
  config: ClusterConfig,
  home: string,
  node: Reader | undefined,
  files: readonly (GuestId & { readonly text: string })[],
): Promise<PointGuest[]> {
  // No LVM program runs for the guests of which tailmox has never taken a snapshot.
  const stored = node && thinPoolsOf(config).length > 0 ? await listPointConfigs(config.here) : [];
  const withThinPoints = new Set(
    [...stored, ...jobsOf(config).filter(({ kind }) => kind === "thin")].map(({ guest }) => guest),
  );
  const guests = files.map(({ id, tool, text }) => {
    const setup = setupOf({ id, tool, home, ha: undefined }, text, config.storages);
    const snapshots = snapshotsIn(text);
    const volumes = [
      ...ownVolumes(config, setup),
      ...snapshots.flatMap(({ name }) => volumesAt(config, setup, name)),
    ];
    const asksLvm = setup.pools.some(isThin) && withThinPoints.has(id);
    return { setup, text, snapshots, volumes: [...new Set(asksLvm ? volumes : withoutThin(volumes))] };
  });
  const all = node
    ? await driver.snapshots(
        node,
        guests.flatMap(({ volumes }) => volumes),
      )
    : [];
  const records = stored.some(({ guest }) => hasThinJob(config, guest))
    ? await readFailovers(config.here)
    : [];
  const [arrived, kept] = [new Set<string>(), new Map<string, string[]>()];
  for (const { id } of files) {
    const hasFailedOver = records.some((one) => one.guest === id && isOpen(one));
    if (!node || hasFailedOver || !withThinPoints.has(id) || !hasThinJob(config, id)) continue;
    const states = Object.values(await readThinStates(node, id));
    if (!states.some(({ last_sync }) => last_sync)) arrived.add(id);
    const own = states.flatMap(({ changes }) => changes?.kept ?? []);
    kept.set(
      id,
      own.flatMap(({ point, untilMs }) => (untilMs > clock.now() ? point : [])),
    );
  }
  const byVolume = Map.groupBy(all, ({ volume }) => volume);
  const asked = new Set(guests.flatMap(({ volumes }) => volumes));
  const former = [...byVolume.keys()].filter((volume) => !asked.has(volume));
  return guests.map(({ setup, text, snapshots, volumes }) => {
    const lists = [...former.filter((one) => guestOfDisk(one) === setup.id), ...volumes].map(
      (volume) => byVolume.get(volume) ?? [],
    );
    // A disk that was added later would put its points before the older ones.
    const onDisks = lists.sort((a, b) => b.filter(pointOf).length - a.filter(pointOf).length).flat();
    const own = onDisks.filter(({ volume }) => volume.includes(`-${setup.id}-`));
    const plain = [...Map.groupBy(own, pointOf)].flatMap(([name, parts]) =>
      name === undefined ? [] : { name, timeMs: parts[0]?.timeMs ?? 0, parts },
    );
    // The points of an earlier guest with this VMID are a part of its saved data.
    const earlier = records.filter(
      ({ guest, cause }) => guest === setup.id && (cause === "deleted" || cause === "replaced"),
    );
    const elsewhere = (stored.length > 0 && hasThinJob(config, setup.id) ? stored : [])
      .filter(({ guest, point }) => guest === setup.id && !plain.some(({ name }) => name === point))
      .map(({ point: name }) => ({
        name,
        timeMs: timeIn(name),
        parts: [],
        isElsewhere: true,
      }))
      .filter(({ timeMs }) => earlier.every(({ copiedMs }) => copiedMs < timeMs))
      .sort((a, b) => a.timeMs - b.timeMs);
    const position = ({ parts: [first] }: ScheduledPoint) =>
      first ? (hasIndependentSnapshots(first.volume) ? all : onDisks).indexOf(first) : -1;
    const points = [...elsewhere, ...plain].sort((a, b) => position(a) - position(b));
    const awaitsPoints = arrived.has(setup.id);
    return {
      ...setup,
      text,
      snapshots,
      onDisks,
      points,
      awaitsPoints,
      keptPoints: kept.get(setup.id) ?? [],
      ...circumstancesOf(config, setup, snapshots),
    };
  });
}

/** The name of a point has its local time. */
function timeIn(point: string): number {
  return Date.parse(point.replace(/auto-(\d{4})(\d\d)(\d\d)-(\d\d)/, "$1-$2-$3T$4:"));
}

export async function readGuests(config: ClusterConfig, home: string, node: Reader | undefined) {
  return withPoints(config, home, node, await readConfigFiles(config.here, home));
}

/** Returns undefined if the guest has left its node, or has been deleted. */
export async function readAgain(cluster: Cluster, guest: GuestSetup): Promise<PointGuest | undefined> {
  const node = await cluster.node(guest.home);
  const text = await readPveFile(node, configPath(guest, guest.home));
  if (text === undefined) return undefined;
  return (await withPoints(await cluster.config(), guest.home, node, [{ ...guest, text }]))[0];
}

/** A point without the system disk does not count. That disk loses its points when it is moved. */
export function needsPoint(guest: PointGuest, retention: Retention, nowMs: number): boolean {
  const system = systemVolume(guest);
  const usable = guest.points.filter(
    ({ parts }) => guest.awaitsPoints || parts.some(({ volume }) => volume === system),
  );
  return wantsPoints(guest) && !whyNoPoints(guest) && isDue(retention, usable, nowMs);
}

/** The volumes of which a Proxmox snapshot consists. */
export function volumesAt({ storages }: ClusterConfig, { sections }: GuestSetup, name: string): string[] {
  return disksOf({ settings: sections.get(name) ?? new Map() }).flatMap(
    ({ volid }) => datasetIn(storages, volid) ?? [],
  );
}

/** The volumes of a new point. The system disk comes first, because the point is due until it has that. */
export function volumesToTake(config: ClusterConfig, guest: PointGuest): string[] {
  const outside = outsidePoints(guest, guest.settings, config);
  const disks = guest.disks.filter(({ slot }) => !outside.includes(slot));
  return [...new Set([systemVolume(guest) ?? "", ...ownVolumes(config, guest)])].filter(
    (name) => disks.some(({ dataset }) => dataset === name) && !guest.blocker?.volumes.includes(name),
  );
}
