/** Decides whether the state that a guest had on its original node still exists in full. It changes nothing. */

import { basename } from "node:path/posix";
import { utcTime } from "../../format.ts";
import { findHindrance } from "../../model/activity/read.ts";
import { refuseFor } from "../../model/activity/rules.ts";
import type { Cluster } from "../../model/cluster.ts";
import { refusal } from "../../model/disks/driver.ts";
import { ownVolumes } from "../../model/disks/names.ts";
import { diskOf } from "../../model/guests/left-out.ts";
import { type AdjustmentRecord, isRecordOf, readAdjustments } from "../../model/records/adjustments.ts";
import { readFailovers } from "../../model/records/failover-file.ts";
import { type FailoverRecord, isDisplaced, isOfOutage, nameOf } from "../../model/records/failovers.ts";
import type { DataSwitch } from "../../model/records/switches.ts";
import { savedVersion } from "../../model/versions/choose.ts";
import { findCorrections } from "../../model/versions/outdated.ts";
import { assertSwitchable, draftSwitch } from "../../model/versions/plan-switch.ts";
import { keepsSnapshots } from "../../model/versions/switch.ts";
import { assertSwitchFits } from "../../model/versions/switch-room.ts";
import type { DiskVersion, Versions } from "../../model/versions/version.ts";
import { volumeRole } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { datasetIn, volumeName } from "../../pve/guests/storage.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { isThin } from "../../storage/volume-names.ts";
import type { Returning } from "./find.ts";

export interface Undo {
  readonly change: DataSwitch;
  /** What the plan has to say about the guest's data. */
  readonly remarks: readonly string[];
}

/** `begun` is the record of an interrupted run. Throws E_RESTORE_POINT or E_COPY_ROOM. */
export async function findUndo(
  cluster: Cluster,
  found: Versions<DiskVersion>,
  returning: Returning,
  begun: DataSwitch | undefined,
): Promise<Undo> {
  const { guest, target } = returning;
  if (begun && begun.stage !== "planned")
    return { change: begun, remarks: [`This finishes the interrupted --undo of ${guest.title}.`] };
  const { here } = cluster;
  const [failovers, adjustments] = await Promise.all([readFailovers(here, guest.id), readAdjustments(here)]);
  refuseFor(await findHindrance(found.config, "undo", guest), "E_MOVE", "the failover cannot be undone");
  const departure = adjustments.findLast((one) => one.node === target && isRecordOf(one, guest));
  const source = findSource(returning, failovers, departure, begun);
  const targets = jobsOf(found.config, guest.id).flatMap((job) => (job.isEnabled ? job.target : []));
  for (const node of [target, guest.home, ...targets, ...source.savedDisks.map((one) => one.node)])
    if (found.unknown.has(node))
      throw refusal(`${node} does not answer: ${found.unknown.get(node)}`, `bring ${node} back online`);
  const version = savedVersion(found, nameOf(source));
  if (version) assertSameSlots(returning, version);
  const draft = version && (await draftSwitch(cluster, found, version, target));
  // The guest keeps its configuration, so only the volumes that this names go back.
  const own = ownVolumes(found.config, guest);
  const disks = draft?.disks.filter(({ volume, origin }) => own.includes(volume) && origin !== undefined);
  if (!draft || !disks?.length)
    throw refusal(
      `its disks share no snapshot with those that it had on ${target}, as after a restore from a backup`,
      `${keepPresent(returning)}. Then this shows how to reach the old disks: tailmox failover --unreplicated ${nameOf(source)}`,
    );
  const change: DataSwitch = {
    ...draft,
    kind: "undo",
    disks,
    writtenOn: begun?.writtenOn ?? guest.home,
    sinceMs: source.takenMs,
    takenMs: Math.max(draft.takenMs, ...failovers.map(({ takenMs }) => takenMs + 1_000)),
  };
  const unswitched = checkOtherDisks(found, returning, change, departure);
  await assertSwitchable(found, change, guest, guest);
  const remarks = [
    ...(await assertSwitchFits(cluster, change)).remarks,
    `!! ${guest.title} goes back to the data that it had on ${target} at about ${utcTime(source.endedMs ?? source.takenMs)} UTC. ` +
      `What it has written since its failover at ${utcTime(source.takenMs)} UTC leaves the guest, and is saved on ${target}.`,
    ...unswitched,
    ...(keepsSnapshots(change) ? [] : formatSnapshots(guest, change, found)),
  ];
  return { change, remarks };
}

/** An undo exchanges volumes by name, but Proxmox's live migration renumbers those on LVM-thin. */
function assertSameSlots(returning: Returning, { name, disks }: DiskVersion): void {
  const { guest } = returning;
  const attached = guest.disks.filter(({ slot }) => volumeRole(slot) !== "unused");
  for (const { setting, volume = "", copies } of disks) {
    if (!setting || !isThin(volume) || copies.length === 0) continue;
    const other = attached.find(({ slot, dataset }) => (slot === setting.slot) !== (dataset === volume));
    if (other)
      throw refusal(
        `${other.slot} has another volume than before the failover, as after a live migration, so the saved disks might get into the wrong slots`,
        `${keepPresent(returning)}. To go back to the saved disks together with their configuration: tailmox restore ${guest.id} ${name}`,
      );
  }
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
  const fromTarget = failovers.filter(
    ({ fromNode, takenMs, backup }) =>
      fromNode === target && (backup || takenMs > (departure?.atMs ?? 0) - RECORDING_MS),
  );
  const own = fromTarget.filter(isDisplaced);
  const source =
    failovers.find((one) => nameOf(one) === begun?.source) ??
    own.findLast(({ cause }) => cause === "failover") ??
    own[0];
  // A record may only say that the guest ran twice.
  if (source && (source.savedDisks.length > 0 || source.backup)) return source;
  if (!source && guest.home === target && fromTarget.some(isOfOutage))
    throw refusal(`it is already back on the disks that it had on ${target}`, keepPresent(returning));
  throw refusal(
    `its state from before the failover is not saved: it wrote nothing on ${target} after its last sync, or the saved changes were deleted`,
    `${keepPresent(returning)}. To go back in time, use a snapshot or a backup`,
  );
}

/** Returns a remark for each disk that may keep its present content. Any other would not fit the disks that go back. */
function checkOtherDisks(
  { config: { storages } }: Versions,
  returning: Returning,
  { disks }: DataSwitch,
  departure: AdjustmentRecord | undefined,
): string[] {
  const { guest } = returning;
  const original = Object.entries(departure?.original ?? {}).map(([key, value]) => diskOf({ key, value }));
  const unsaved = guest.disks.filter(({ dataset }) => !disks.some(({ volume }) => volume === dataset));
  return unsaved.map(({ slot, volid, dataset = "" }) => {
    const keeps = `!! ${slot} of ${guest.title} keeps its present content, because`;
    if (
      departure &&
      !original.some(
        (one) =>
          one === volid ||
          (isThin(dataset) &&
            basename(datasetIn(storages, one ?? "") ?? volumeName(one ?? "")) === basename(dataset)),
      )
    )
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

function formatSnapshots(
  guest: GuestSetup,
  { node, disks }: DataSwitch,
  { nodes, config }: Versions,
): string[] {
  const shared = disks.map(({ volume, origin }) => {
    const all = nodes.get(node)?.get(volume)?.snapshots ?? [];
    return [volume, { snapshots: all.slice(0, all.findIndex(({ guid }) => guid === origin) + 1) }] as const;
  });
  return findCorrections(guest, { storages: config.storages, datasets: new Map(shared) }).snapshots.map(
    (name) =>
      `!! Snapshot ${name} of ${guest.title} is from after the failover. It leaves the guest, and stays in the saved data as a restore point.`,
  );
}

function keepPresent({ guest, target }: Returning): string {
  return `to fail back with its present data: tailmox failback ${target} ${guest.id}`;
}
