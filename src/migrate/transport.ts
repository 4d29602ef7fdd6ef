/** Decides how a guest's local disks reach the target: by replication where that works, and otherwise in full. */

import type { Cluster } from "../cluster/cluster.ts";
import type { Places } from "../cluster/guests/former-storages.ts";
import { obstacleOf, summaryOf, UserError } from "../errors.ts";
import { counted } from "../format.ts";
import { isReplicated, isSet, nextSettings, snapshotNames, volumesOf } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { datasetIn, isThinGuest } from "../pve/guests/storage.ts";
import { replicaStorage } from "../pve/guests/storage-on-node.ts";
import { findJob, jobsOf } from "../pve/replication/jobs.ts";
import { blockingDisks, planReplica, replicatedDisks } from "../replica-plan/plan.ts";
import { fixOf, whyOf } from "../replica-plan/wording.ts";
import { findSyncs, type PlannedSync } from "../replication/plan.ts";
import type { Replica } from "../storage/replicas.ts";
import { replicatedGuest } from "../storage/replicated-guest.ts";
import { readStore } from "../storage/thin/store.ts";
import { basePurpose } from "../storage/thin/take.ts";
import { assertPlanned, planRoom } from "../storage/thin/thin-space.ts";
import { type FullCopy, isLocal, planFullCopy, type Route } from "./full-copy.ts";
import { assertHasUnusedDisks, assertKeepsSnapshots } from "./refusals.ts";
import { planWayHome } from "./way-home.ts";

export interface Transport {
  /** The initial syncs that must come first. It is undefined if the migration uses no replica. */
  readonly initialSyncs: readonly PlannedSync[] | undefined;
  /** Proxmox does not know the replica, so tailmox moves the guest itself (handover.ts). */
  readonly isHandover?: boolean | undefined;
  readonly fullCopy?: FullCopy | undefined;
}

/** `places` are the storages to which a restored guest returns. Throws E_MOVE, E_BANDWIDTH_UNKNOWN or one of the E_COPY_ errors. */
export async function findTransport(
  cluster: Cluster,
  route: Route,
  places?: Places,
): Promise<Transport & { readonly replica?: Replica | undefined }> {
  const { config, guest, source, limitMbit } = route;
  const [{ storages }, target] = [config, route.target.name];
  await assertHasUnusedDisks(config, guest, source);
  if (guest.disks.every(({ isShared }) => isShared)) return { initialSyncs: undefined };
  if (places) return { initialSyncs: undefined, fullCopy: await planWayHome(route, places) };
  const job = findJob(config, { guest: guest.id, target });
  const isHandover = isThinGuest(guest, storages);
  const copyAll = async (reason: FullCopy["reason"]) => ({
    initialSyncs: undefined,
    fullCopy: await planFullCopy(route, reason, []),
  });
  const plan = planReplica(guest, config, target);
  const obstacle = await obstacleOf(async () => replicatedGuest(guest, config, target));
  // Proxmox runs its job to the target in every migration, and a full copy would break those to other nodes.
  const hasZfsJob = jobsOf(config, guest.id).some(({ kind }) => kind === "zfs");
  const blocking = blockingDisks(plan);
  // A merge costs nothing, and gives the guest a replica.
  if (obstacle && (hasZfsJob || blocking.some(({ remedy }) => remedy.code === "merge-storages")))
    throw obstacle;
  if (obstacle) return copyAll(summaryOf(obstacle));
  if (isHandover && isSet(guest, "template") && !job)
    return copyAll({ message: "a template needs no replica" });

  // Proxmox's job would fail on such a disk, and a migration is no reason to change the disk's options.
  const [unskipped] = plan.disks.flatMap((disk) =>
    disk.fate !== "replicated" && disk.needsSkip ? disk : [],
  );
  if (unskipped && hasZfsJob) {
    throw new UserError("E_COPY_STORAGE", `in ${guest.title}, ${whyOf(plan, unskipped)}`, {
      likely: "Proxmox runs its job in a migration, and that fails on such a disk",
      fix: `replicate the guest without that disk first: tailmox replicate ${guest.id} ${target}`,
    });
  }
  if (unskipped) return copyAll({ message: whyOf(plan, unskipped), fix: fixOf(plan, unskipped) });

  const synced = replicatedDisks(plan).map(({ dataset }) => dataset);
  const unsent = [...volumesOf(guest), ...volumesOf({ settings: nextSettings(guest) })].filter(
    (one) => !one.isCdrom && isLocal(storages, one) && !synced.includes(datasetIn(storages, one.volid) ?? ""),
  );
  const slots = [...new Set(unsent.map(({ slot }) => slot))].join(", ");
  const reason = {
    message: `replication leaves out ${slots}`,
    ...(!unsent.some(isReplicated) && {
      fix: `clear "Skip replication" (replicate=0) in the options of ${slots}`,
    }),
  };
  if (unsent.length > 0 && (isHandover || (blocking.length > 0 && !job && !hasZfsJob)))
    return copyAll(reason);
  if (isHandover) {
    // A pool with no room left gets no snapshot for the last sync, and moving a guest away is how the owner makes room.
    const store = await readStore(source);
    const purpose = job ? basePurpose(store.lvs, guest.id, target) : "replica";
    const needs = synced.map((dataset) => ({ dataset, bytes: 0 }));
    const plans = await planRoom(source, needs, { purpose }, store);
    const shortage = await obstacleOf(() => assertPlanned(source.name, plans));
    if (shortage?.code === "E_COPY_ROOM") return copyAll(summaryOf(shortage));
    if (shortage) throw shortage;
  }
  const fullCopy = unsent.length > 0 ? await planFullCopy(route, reason, synced) : undefined;
  try {
    const request = { guests: [guest.id], target, limitMbit, mayLackSystemDisk: true };
    const { planned, replicated } = await findSyncs(cluster, config, request);
    if (isHandover) assertKeepsSnapshots(config, guest);
    const all = [...replicated, ...planned.map(({ facts }) => facts)];
    return {
      initialSyncs: planned,
      isHandover,
      fullCopy,
      replica: all.find((one) => one.guest.id === guest.id),
    };
  } catch (error) {
    // A node may be unable to replicate LVM-thin, because its kernel or its tailmox is too old.
    if (!isHandover || job || !(error instanceof UserError) || !UNREPLICABLE.includes(error.code))
      throw error;
    return copyAll(summaryOf(error));
  }
}

const UNREPLICABLE = ["E_COPY_STORAGE", "E_COPY_IN_THE_WAY"];

/** The guest with the storages that it will use on the target, for the assessment. */
export function onTargetStorages(
  { config, guest, target }: Route,
  { isHandover, fullCopy }: Transport,
): GuestSetup {
  const settings = new Map(guest.settings);
  for (const { slot, volid, storageId = "" } of volumesOf(guest)) {
    const id = isHandover
      ? replicaStorage(config.storages, guest, volid, target.name)?.id
      : fullCopy?.storages.get(storageId);
    if (id) settings.set(slot, settings.get(slot)?.replace(`${storageId}:`, `${id}:`) ?? "");
  }
  return { ...guest, settings };
}

/** What the plan says about the snapshots, which Proxmox cannot migrate from LVM-thin at all. */
export function handoverNotes({ guest, source }: Route): string[] {
  const names = snapshotNames(guest);
  if (names.length === 0) return [];
  return [
    `!! Snapshots on LVM-thin are not replicated, so ${guest.title} leaves ${counted(names.length, "snapshot")} behind (${names.join(", ")}). ` +
      `tailmox keeps that data on ${source.name} until you delete it. To go back to it later: tailmox restore ${guest.id} --list`,
  ];
}
