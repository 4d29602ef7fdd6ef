/** Decides whether the state that a guest had on its original node still exists in full. It changes nothing. */

import { findHindrance } from "../../activity/read.ts";
import { refuseFor } from "../../activity/rules.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { readClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { about, type Remark } from "../../cluster/guests/remarks.ts";
import { utcTime } from "../../format.ts";
import { sourcesOf } from "../../placement/directories.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import {
  type AdjustmentRecord,
  isRecordOf,
  RECORDING_MS,
  readAdjustments,
} from "../../state/records/adjustments.ts";
import { readFailovers } from "../../state/records/failover-file.ts";
import { type FailoverRecord, isDisplaced, isOfOutage, nameOf } from "../../state/records/failovers.ts";
import { readSavedConfig } from "../../state/records/saved-configs.ts";
import type { DataSwitch } from "../../state/records/switches.ts";
import { refusal } from "../../storage/driver.ts";
import { ownVolumes } from "../../storage/names.ts";
import { cloneAt } from "../../storage-tools/mirror-names.ts";
import { savedVersion } from "../../versions/choose.ts";
import { findCorrections } from "../../versions/outdated.ts";
import { assertSwitchable, draftSwitch } from "../../versions/plan-switch.ts";
import { keepsSnapshots } from "../../versions/switch.ts";
import { assertSwitchFits } from "../../versions/switch-room.ts";
import type { DiskVersion, Versions } from "../../versions/version.ts";
import type { Returning } from "./find.ts";
import { assertSameNames, keepPresent, planDisks } from "./undo-disks.ts";

export interface Undo {
  readonly change: DataSwitch;
  /** What the plan has to say about the guest's data. */
  readonly remarks: readonly Remark[];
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
  // Saved data on ZFS usually lacks the configuration of its time.
  const otherWay =
    version && (await readSavedConfig(here, source)) !== undefined
      ? `To go back to the saved disks together with their configuration: tailmox restore ${guest.id} ${version.name}`
      : `Then this shows how to reach the old disks: tailmox failover --unreplicated ${nameOf(source)}`;
  if (version) assertSameNames(returning, version, otherWay);
  const draft = version && (await draftSwitch(cluster, found, version, target));
  // Only the volumes that the guest's configuration still names migrate with it, and can be exchanged.
  const own = ownVolumes(found.config, guest);
  const disks = draft?.disks.filter(({ volume, origin }) => own.includes(volume) && origin !== undefined);
  if (!draft || !disks?.length)
    throw refusal(
      `its disks share no snapshot with those that it had on ${target}, as after a restore from a backup`,
      `${keepPresent(returning)}. ${otherWay}`,
    );
  const { slots, remarks: ofDisks } = planDisks(found.config, returning, { disks }, departure, otherWay);
  const change: DataSwitch = {
    ...draft,
    kind: "undo",
    disks,
    ...(Object.keys(slots).length > 0 && { slots }),
    writtenOn: begun?.writtenOn ?? guest.home,
    sinceMs: source.takenMs,
    takenMs: Math.max(draft.takenMs, ...failovers.map(({ takenMs }) => takenMs + 1_000)),
  };
  await assertSwitchable(found, change, guest, guest);
  const remarks = [
    ...(await assertSwitchFits(cluster, change)).remarks,
    about(
      guest,
      (who) =>
        `!! ${who} goes back to the data that it had on ${target} at about ${utcTime(source.endedMs ?? source.takenMs)} UTC. ` +
        `What it has written since its failover at ${utcTime(source.takenMs)} UTC leaves the guest, and is saved on ${target}.`,
    ),
    ...ofDisks,
    ...sourcesOf(await readClusterFacts(here), guest.home, guest.settings)
      .filter(({ path }) => cloneAt(path))
      .map(
        ({ key, path }) =>
          `!! ${guest.title} gets the directory of ${key} as it is on ${target}. Its present files stay on ${guest.home}, in ${path}.`,
      ),
    ...(keepsSnapshots(change) ? [] : formatSnapshots(guest, change, found)),
  ];
  return { change, remarks };
}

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
