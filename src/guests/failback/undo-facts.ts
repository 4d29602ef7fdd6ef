/** Decides whether the state that a guest had on its original node still exists in full. It changes nothing. */

import { UserError } from "../../errors.ts";
import { utcTime } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import { findHindrance } from "../../model/activity/read.ts";
import { refuseFor } from "../../model/activity/rules.ts";
import type { Cluster } from "../../model/cluster.ts";
import { savedName } from "../../model/disks/names.ts";
import { clonesFor } from "../../model/disks/zfs/gather.ts";
import { diskOf } from "../../model/guests/left-out.ts";
import { type AdjustmentRecord, isRecordOf, readAdjustments } from "../../model/records/adjustments.ts";
import { readFailovers } from "../../model/records/failover-file.ts";
import { type FailoverRecord, isDisplaced, nameOf } from "../../model/records/failovers.ts";
import type { DataSwitch } from "../../model/records/switches.ts";
import { assertCapacity } from "../../model/storages/space.ts";
import { findCorrections, type Replicas } from "../../model/versions/outdated.ts";
import { snapshotNames, volumeRole, volumesOf } from "../../pve/guests/config.ts";
import { type GuestSetup, readConfigFiles } from "../../pve/guests/guest.ts";
import { datasetIn, datasetsIn } from "../../pve/guests/storage.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import type { Datasets } from "../../storage/zfs/datasets.ts";
import { canBeBase } from "../../storage/zfs/names.ts";
import type { Returning } from "./find.ts";

export interface Undo {
  readonly change: DataSwitch;
  /** What the plan has to say about the guest's data. */
  readonly remarks: readonly string[];
}

/** `begun` is the record of an interrupted run. Throws E_MOVE or E_COPY_ROOM. */
export async function findUndo(
  cluster: Cluster,
  returning: Returning,
  begun: DataSwitch | undefined,
): Promise<Undo> {
  const { guest, target } = returning;
  if (begun && begun.stage !== "planned")
    return { change: begun, remarks: [`This finishes the interrupted --undo of ${guest.title}.`] };
  const { here } = cluster;
  const [config, failovers, adjustments] = await Promise.all([
    cluster.config(),
    readFailovers(here, guest.id),
    readAdjustments(here),
  ]);
  refuseFor(await findHindrance(config, "undo", guest), "E_MOVE", "the failover cannot be undone");
  const departure = adjustments.findLast((one) => one.node === target && isRecordOf(one, guest));
  const source = findSource(returning, failovers, departure, begun);
  const replicas = {
    storages: config.storages,
    datasets: await (await cluster.node(target)).zfs.datasets(datasetsIn(config, guest)),
  };
  const disks = volumesOf(guest).flatMap(({ volid }) => {
    const volume = replicas.datasets.get(datasetIn(config.storages, volid) ?? "");
    const saved = source.savedDisks.find(
      ({ dataset }) => volume && dataset === savedName(source, volume.name),
    );
    const origin = volume?.snapshots.find(({ guid }) => guid === saved?.origin)?.guid;
    return volume && saved && origin
      ? { volume: volume.name, saved: saved.dataset, origin, isThick: volume.reserved > 0 }
      : [];
  });
  const change: DataSwitch = {
    guest: guest.id,
    node: target,
    stage: "planned",
    source: nameOf(source),
    writtenOn: begun?.writtenOn ?? guest.home,
    sinceMs: source.takenMs,
    takenMs: Math.max(clock.now(), ...failovers.map(({ takenMs }) => takenMs + 1_000)),
    disks,
    jobs: jobsOf(config, guest.id).flatMap(({ id, isEnabled }) => (isEnabled ? id : [])),
  };
  const unswitched = checkOtherDisks(returning, change, departure);
  const shared = upToOrigins(change, replicas.datasets);
  await assertReplicasFollow(cluster, guest, change, shared);
  await assertUsable(cluster, change, failovers, replicas.datasets);
  const remarks = [
    `!! ${guest.title} goes back to the data that it had on ${target} at about ${utcTime(source.endedMs ?? source.takenMs)} UTC. ` +
      `What it has written since its failover at ${utcTime(source.takenMs)} UTC leaves the guest, and is saved on ${target}.`,
    ...unswitched,
    ...formatSnapshots(guest, { ...replicas, datasets: shared }),
  ];
  return { change, remarks };
}

/** A failover records the guest's settings within this time. Saved data that is older is from an earlier failover. */
const RECORDING_MS = 10 * 60_000;

function findSource(
  returning: Returning,
  failovers: readonly FailoverRecord[],
  departure: AdjustmentRecord | undefined,
  begun: DataSwitch | undefined,
): FailoverRecord {
  const { guest, target } = returning;
  const shared = guest.disks.find(({ isShared }) => isShared);
  if (shared)
    throw refusal(
      `${shared.volid} is on shared storage, which has no state from before the failover`,
      keepPresent(returning),
    );
  const own = failovers
    .filter(isDisplaced)
    .filter(
      ({ fromNode, takenMs, backup }) =>
        fromNode === target && (backup || takenMs > (departure?.atMs ?? 0) - RECORDING_MS),
    );
  const source =
    failovers.find((one) => nameOf(one) === begun?.source) ??
    own.findLast(({ cause }) => cause === "failover") ??
    own[0];
  // A record may only say that the guest ran twice.
  if (source && (source.savedDisks.length > 0 || source.backup)) return source;
  throw refusal(
    `its state from before the failover is not saved: it wrote nothing on ${target} after its last sync, or the saved changes were deleted`,
    `${keepPresent(returning)}. To go back in time, use a snapshot or a backup`,
  );
}

/** Returns a remark for each disk that may keep its present content. Any other would not fit the disks that go back. */
function checkOtherDisks(
  returning: Returning,
  { disks, source }: DataSwitch,
  departure: AdjustmentRecord | undefined,
): string[] {
  const { guest, target } = returning;
  if (disks.length === 0)
    throw refusal(
      `its disks share no snapshot with those that it had on ${target}, as after a restore from a backup`,
      `${keepPresent(returning)}. Then this shows how to reach the old disks: tailmox failover --unreplicated ${source}`,
    );
  const original = Object.entries(departure?.original ?? {}).map(([key, value]) => diskOf({ key, value }));
  const unsaved = guest.disks.filter(({ dataset }) => !disks.some(({ volume }) => volume === dataset));
  return unsaved.map(({ slot, volid }) => {
    const keeps = `!! ${slot} of ${guest.title} keeps its present content, because`;
    if (departure && !original.includes(volid))
      return `${keeps} the disk was added or moved after the failover.`;
    if (volumeRole(slot) === "firmware") return `${keeps} its earlier state is not saved.`;
    const detach =
      slot === "rootfs"
        ? ""
        : `. If ${slot} may keep its present content, detach it, run this command again, and attach it afterwards`;
    throw refusal(
      `the state of ${slot} from before the failover is not saved, so its disks would be from different times`,
      `${keepPresent(returning)}${detach}`,
    );
  });
}

/** The volumes with only those snapshots that both histories have. */
function upToOrigins({ disks }: DataSwitch, volumes: Datasets): Datasets {
  return new Map(
    [...volumes].map(([name, volume]) => {
      const index = volume.snapshots.findIndex(({ guid }) => disks.some(({ origin }) => origin === guid));
      return [name, index < 0 ? volume : { ...volume, snapshots: volume.snapshots.slice(0, index + 1) }];
    }),
  );
}

/** Each replica needs a snapshot from before the failover that Proxmox accepts as a base. */
async function assertReplicasFollow(
  cluster: Cluster,
  guest: GuestSetup,
  change: DataSwitch,
  shared: Datasets,
) {
  const targets = (await cluster.replication.jobs(guest.id)).flatMap(({ target, isEnabled }) =>
    isEnabled ? target : [],
  );
  const names = change.disks.map(({ volume }) => volume);
  for (const name of [guest.home, ...targets].filter((one) => one !== change.node)) {
    const replicas = await (await cluster.node(name)).zfs.datasets(names);
    const hasBase = (volume: string) =>
      replicas
        .get(volume)
        ?.snapshots.some(
          (one) =>
            canBeBase(one, snapshotNames(guest)) &&
            shared.get(volume)?.snapshots.some(({ name, guid }) => name === one.name && guid === one.guid),
        ) ?? true;
    if (names.every(hasBase)) continue;
    throw refusal(
      `its disks on ${name} have no snapshot from before the failover, so replication to ${name} would fail`,
      name === guest.home
        ? keepPresent({ guest, target: change.node })
        : `remove that replica, and create it again afterwards: tailmox replicate ${guest.id} ${name} --remove`,
    );
  }
}

/** The records may be outdated, so this asks ZFS. */
async function assertUsable(
  cluster: Cluster,
  change: DataSwitch,
  failovers: readonly FailoverRecord[],
  volumes: Datasets,
) {
  const clones = clonesFor(change, failovers, volumes);
  for (const { node, dataset, base } of clones) {
    const found =
      (await (await cluster.node(node)).zfs.datasets([dataset])).get(dataset) ?? volumes.get(dataset);
    const [volume = ""] = base.split("@");
    const isSource = change.disks.some(({ saved }) => saved === dataset);
    if (!found || (isSource && !found.origin?.startsWith(`${volume}@`)))
      throw refusal(
        `${dataset} on ${node} is missing, or no longer a clone of ${volume}`,
        `on ${node}: zfs list -o name,origin`,
      );
    const earlier = upToOrigins(change, volumes).get(volume)?.snapshots ?? [];
    const twice = found.snapshots.find(({ name }) => earlier.some((one) => one.name === name))?.name;
    if (isSource && twice)
      throw refusal(
        `it would have two snapshots named ${twice}`,
        `on ${node}: zfs rename ${dataset}@${twice} ${dataset}@${twice}-2`,
      );
    const user = (await readConfigFiles(cluster.here, node)).find(({ text }) => text.includes(dataset));
    if (user) throw refusal(`guest ${user.id} uses ${dataset}`, `detach that disk from guest ${user.id}`);
  }
  const arriving = clones.filter(({ dataset }) => !volumes.has(dataset));
  // A thick volume reserves its whole size again, while what it wrote since its last snapshot stays.
  const reserving = change.disks.flatMap(({ volume, isThick }) =>
    isThick ? { dataset: volume, bytes: volumes.get(volume)?.written ?? 0 } : [],
  );
  assertCapacity(change.node, volumes, [...arriving, ...reserving]);
}

function formatSnapshots(guest: GuestSetup, afterwards: Replicas): string[] {
  return findCorrections(guest, afterwards).snapshots.map(
    (name) =>
      `!! Snapshot ${name} of ${guest.title} is from after the failover. It leaves the guest, and stays in the saved data as a restore point.`,
  );
}

function keepPresent({ guest, target }: Returning): string {
  return `to fail back with its present data: tailmox failback ${target} ${guest.id}`;
}

function refusal(likely: string, fix: string): UserError {
  return new UserError("E_MOVE", "the failover cannot be undone", { likely, fix });
}
