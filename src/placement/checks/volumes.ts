/** Decides from which data a guest starts on a node, and which of its volumes stay behind. */

import type { ClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { isSplitByRename, MERGE_ADVICE } from "../../cluster/storages/renamed-storage.ts";
import { isOn, type Section, setting } from "../../pve/files/section-file.ts";
import { backedUpDisks } from "../../pve/guests/backups.ts";
import {
  disksOf,
  type GuestVolume,
  hibernationKeys,
  isCloudInit,
  isImage,
  isReplicated,
  isSet,
  systemDiskOf,
  volumesOf,
  withProperty,
} from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import {
  allowsContent,
  contentWith,
  datasetOf,
  isConfiguredFor,
  isShared,
  ownerOfVolume,
  storageOf,
  zfsPoolOf,
} from "../../pve/guests/storage.ts";
import { replicaStorage, volidOn } from "../../pve/guests/storage-on-node.ts";
import { genericContent, isTooOldForContent, volumeContent } from "../../pve/traits/content-types.ts";
import { hasTrait } from "../../pve/traits/storage-types.ts";
import { fixOf, whyOf } from "../../replica-plan/wording.ts";
import { findReplica } from "../../storage/probed.ts";
import { EMPTY_DIRECTORY } from "../../storage-tools/mirror-names.ts";
import { isThin } from "../../storage-tools/volume-names.ts";
import type { Source } from "../assessment.ts";
import type { NodeFacts } from "../node-facts.ts";
import { Context } from "./context.ts";
import { whyNotPath } from "./devices.ts";
import { checkThinReplica } from "./replicas.ts";
import {
  checkRestoreTarget,
  isLostInOutage,
  mayFailWithGuest,
  moveAdvice,
  survivingBackup,
  whyCdIsLost,
  whyPathIsLost,
  whyStorageIsLost,
  whyStorageIsSilent,
} from "./storages.ts";
import {
  isWorthOffering,
  jobsOfGuest,
  type Missing,
  offLostStorage,
  replicaNodes,
  unreplicated,
  withoutReplica,
} from "./unreplicated.ts";

/** The last sync of a replica, "present" for a volume that needs none, or why the volume is missing. */
type Presence = number | "present" | Missing;

export function checkVolumes(context: Context): Source {
  const system = systemDiskOf(context);
  const { copiedKeys = [] } = context.options;
  const volumes = volumesOf(context).filter(
    ({ role, slot }) => role !== "unused" && !copiedKeys.includes(slot),
  );
  for (const volume of volumes.filter(({ isCdrom }) => isCdrom)) {
    if (isCloudInit(volume)) checkCloudInitDrive(context, volume, system);
    else checkCd(context, volume, system);
  }
  const disks = volumes
    .filter(({ isCdrom }) => !isCdrom)
    .map((disk) => ({ disk, presence: locate(context, disk) }));
  const lacking = disks.find(({ disk }) => disk.slot === system?.slot)?.presence;
  if (system && typeof lacking === "object" && !context.isPlanned)
    return checkBackup(context, system, lacking, disks);
  for (const { disk, presence } of disks)
    if (typeof presence === "object") reportMissing(context, disk, presence, disk.slot === system?.slot);
  for (const { disk } of disks.filter(({ presence }) => typeof presence !== "object"))
    checkPresentDisk(context, disk);
  const times = disks.flatMap(({ presence }) => (typeof presence === "number" ? presence : []));
  const isUneven = new Set(times).size > 1;
  // While the guest's node answers, the run may still be busy, as it is for hours with a new disk.
  const run = context.options.home ? "has not reached all disks yet" : "was interrupted";
  if (isUneven)
    context.remarks.add(`its last replication run ${run}, so its disks are from different points in time`);
  if (times.length === 0) return { kind: "shared" };
  return { kind: "replica", syncedMs: Math.min(...times), ...(isUneven && { isUneven }) };
}

/** The ids of the guest's disks that a node does not have. */
export function absentVolumes(cluster: ClusterFacts, guest: GuestSetup, node: NodeFacts): string[] {
  const context = new Context(cluster, guest, node, {});
  return disksOf(guest).flatMap((disk) => (typeof locate(context, disk) === "object" ? disk.volid : []));
}

/** The node lacks the system disk. A restore supplies the disks of the backup, and uses no replica. */
function checkBackup(
  context: Context,
  system: GuestVolume,
  lacking: Missing,
  disks: readonly { readonly disk: GuestVolume; readonly presence: Presence }[],
): Source {
  const { guest, node, options } = context;
  const found = options.backups?.get(node.name);
  // A replica or a shared disk that may be there is probably newer than a backup.
  const surviving = lacking.isUnknown && !lacking.isLost ? undefined : survivingBackup(context);
  const [backup, whyLost] = typeof surviving === "string" ? [undefined, surviving] : [surviving];
  const saved = backup && backedUpDisks(context, backup);
  if (!backup || !saved?.has(system.slot)) {
    const unusable = backup
      ? `the backup ${backup.volid} lacks ${system.slot}`
      : (whyLost ?? found?.skipped.get(guest.id));
    const unread = [...(found?.unreadable ?? [])].flatMap(([id, why]) =>
      isLostInOutage(context, id) ? [] : `${node.name} cannot list the backups on ${id}: ${why}`,
    );
    // What else is unknown does not matter without the system disk.
    context.unknowns.clear();
    for (const why of lacking.isUnknown ? [lacking.why] : unread) context.unknowns.add(why);
    const why = [lacking.why, unusable ?? [], unread].flat().join(", and ");
    const elsewhere = `${moveAdvice(context, "its backups")} (tailmox help backups)`;
    const fix = whyLost && lacking.needsBackup ? elsewhere : lacking.fix;
    context.obstacles.splice(0, Infinity, { code: lacking.code, key: system.slot, why, fix });
    return { kind: "none" };
  }
  checkRestoreTarget(context, system.slot, backup);
  // The restore brings a cloud-init drive along, so the storage of the present one does not matter.
  const drive = volumesOf(context).find(isCloudInit);
  if (drive && volumesOf(backup.config).some(isCloudInit)) context.adjustments.delete(drive.slot);
  for (const { disk, presence } of disks) {
    if (saved.has(disk.slot) || (presence === "present" && disk.role !== "memory")) continue;
    const included = `${withProperty(context.settings.get(disk.slot) ?? "", "backup", undefined)},backup=1`;
    const unsaved = {
      why: `${disk.slot} is not in its backup`,
      fix: `${context.set(`--${disk.slot}`, included)}; then back it up again`,
    };
    const isOwn = disk.storageId !== undefined && !isImage(disk);
    reportMissing(context, disk, isOwn || typeof presence !== "object" ? unsaved : presence, false);
  }
  return { kind: "backup", backup };
}

function checkPresentDisk(context: Context, { slot: key, volid, role, options }: GuestVolume): void {
  const { node, settings } = context;
  if (role === "memory")
    context.remarks.add(`it resumes from hibernation, which fails if ${node.name} has a different CPU`);
  if (isImage({ volid }) && !options.has("media")) {
    const value = `${settings.get(key)},media=disk`;
    const why = `current releases of Proxmox VE refuse the image in ${key} without media=disk`;
    context.adjust({
      kind: "cd",
      key,
      value,
      summary: { with: `media=disk for ${key}` },
      why,
      fix: importImage(context, key, volid),
    });
  }
}

function reportMissing(context: Context, disk: GuestVolume, missing: Missing, isSystem: boolean): void {
  const { slot: key, role } = disk;
  const { code, why, fix } = missing;
  if (missing.isUnknown) context.unknowns.add(why);
  if (context.options.purpose === "migration" && missing.stopsMigration)
    context.blockMigration({ key, why, fix });
  else if (role === "memory") discardMemory(context, why);
  // An image that is attached as a disk is usually the boot loader.
  else if (isSystem || isImage(disk))
    context.changeHardware({ key, why, fix }, { without: key }, { [key]: undefined });
  else context.omit("data", key, why, fix, code);
  if (role === "firmware" && context.adjustments.has(key))
    context.remarks.add(
      key.startsWith("efi")
        ? `without ${key} it loses its EFI boot entries, and may stop in the firmware`
        : `without ${key} an encrypted disk asks for its recovery key`,
    );
}

function discardMemory(context: Context, why: string): void {
  const fix = `resume it, on ${context.guest.home}: qm start ${context.guest.id}`;
  for (const key of hibernationKeys(context))
    context.adjust({
      kind: "state",
      key,
      value: undefined,
      summary: { without: "its hibernated memory" },
      why,
      fix,
    });
}

function locate(context: Context, volume: GuestVolume): Presence {
  const { node, cluster, guest } = context;
  const { slot, volid, storageId } = volume;
  if (storageId === undefined) return locatePath(context, volume);
  const storage = storageOf(cluster.storages, volid);
  // Proxmox defines "local" even if storage.cfg does not.
  if (!storage && storageId !== "local")
    return {
      why: `the storage ${storageId} of ${slot} is not defined`,
      fix: context.set("--delete", slot),
      stopsMigration: true,
    };
  // The job of a guest on LVM-thin does not send its ZFS volumes, so a dataset of such a name would be an old one.
  const dataset =
    (zfsPoolOf(storage) && !guest.pools.some(isThin)) || hasThinReplica(context, volid)
      ? datasetOf(storage, volid)
      : undefined;
  const isFile = volume.isCdrom || isImage(volume);
  // Setting up such a storage on the other node would not bring the disk there.
  if (!context.isPlanned && !isFile && dataset === undefined && !(storage && isShared(storage)))
    return withoutReplica(context, volume);
  const unusable = storage && whyNotStorage(context, storage, volume);
  if (unusable) return unusable;
  const lost = storage && (volume.isCdrom ? whyCdIsLost : whyStorageIsLost)(context, storage);
  if (lost) return { code: "storage-lost", why: lost, fix: offLostStorage(context, volume), isLost: true };
  if (storage && isShared(storage)) return locateShared(context, volume, storage);
  if (isFile) return locateImage(context, volume);
  if (context.isPlanned || dataset === undefined) return "present";

  // Without a job, a dataset of the same name may be a leftover of another guest.
  if (!isReplicated(volume) || !replicaNodes(cluster, guest).includes(node.name))
    return withoutReplica(context, volume);
  return locateReplica(context, volume, dataset);
}

/** Without a job to this node, a disk on LVM-thin counts like one on any other local storage. */
function hasThinReplica({ cluster, guest, node }: Context, volid: string): boolean {
  return (
    guest.pools.some(isThin) &&
    !guest.disks.some((disk) => disk.volid === volid && disk.dataset === undefined) &&
    ownerOfVolume(volid) === guest.id &&
    replicaNodes(cluster, guest).includes(node.name)
  );
}

function locateReplica(context: Context, volume: GuestVolume, dataset: string): Presence {
  const { slot, volid } = volume;
  const { node, cluster, guest } = context;
  const { name } = node;
  if (isThin(dataset)) checkThinReplica(context, dataset, slot);
  const replica = findReplica(cluster.storages, node, guest, dataset);
  if (replica && "why" in replica) return { ...replica, isUnknown: true };
  // A dataset without a replication snapshot is half of an initial sync.
  if (!replica?.syncedMs) {
    if ((ownerOfVolume(volid) ?? guest.id) !== guest.id) return withoutReplica(context, volume);
    const job = jobsOfGuest(cluster, guest).find(({ target }) => target === name);
    // `replicate` enables a job only if that overwrites no unreplicated changes.
    const fix =
      job?.isEnabled && job.kind === "zfs"
        ? `on ${guest.home}: pvesr schedule-now ${job.id}`
        : `tailmox replicate ${guest.id} ${name}`;
    return { code: "not-synced", why: `${volid} has not been replicated to ${name} yet`, fix };
  }
  if (replica.isLocked)
    context.block({
      key: slot,
      why: `the encryption key of ${dataset} is not loaded on ${name}`,
      fix: `on ${name}: zfs load-key -a`,
    });
  return replica.syncedMs;
}

function whyNotStorage(context: Context, own: Section, volume: GuestVolume): Missing | undefined {
  const { cluster, node, guest, isPlanned } = context;
  // A cloud-init drive that was added after the last sync has no storage there yet.
  const isNew = volume.isCdrom && volidOn(cluster.storages, volume.volid, node.name) === volume.volid;
  const hasReplica = !isPlanned && !isNew && hasThinReplica(context, volume.volid);
  const storage = (hasReplica && replicaStorage(cluster.storages, guest, volume.volid, node.name)) || own;
  const { id } = storage;
  const refuse = (why: string, args: string) => ({
    why: `the storage ${id} of ${volume.slot} ${why}`,
    fix: `pvesm set ${id} ${args}`,
    stopsMigration: true,
  });
  if (isOn(storage, "disable")) return refuse("is disabled", "--disable 0");
  if (!isConfiguredFor(storage, node.name)) {
    const missing = refuse(
      `is not available on ${node.name}`,
      `--nodes ${setting(storage, "nodes")},${node.name}`,
    );
    if (isSplitByRename(cluster.storages, storage, node.name))
      return { ...missing, code: "renamed-storage", fix: MERGE_ADVICE };
    if (!isPlanned && !volume.isCdrom && !isShared(storage) && !isImage(volume))
      return withoutReplica(context, volume);
    if (!isPlanned && !volume.isCdrom && isShared(storage) && !isWorthOffering(context, storage))
      return { ...missing, code: "shared-storage", fix: offLostStorage(context, volume) };
    return { ...missing, fix: `set up that storage on ${node.name}, then: ${missing.fix}` };
  }
  const content = isImage(volume) ? "iso" : volumeContent(guest, volume);
  const needed = isTooOldForContent(node.version, context.options.home?.version)
    ? genericContent(content)
    : content;
  // Proxmox writes the line for every storage. An entry without it is left to the start.
  if (setting(storage, "content") === undefined || allowsContent(storage, needed)) return undefined;
  return refuse(
    `does not allow the content type ${genericContent(needed)}`,
    `--content ${contentWith(storage, [needed])}`,
  );
}

/** A block storage that nobody has listed is taken at its word, as Proxmox takes it. */
function locateShared(context: Context, { volid }: GuestVolume, storage: Section): Presence {
  const [{ node }, { id, type = "" }] = [context, storage];
  const listed = node.volumes.get(id);
  const kind = node.files.get(volid)?.kind;
  const fix = `on ${node.name}, check: pvesm list ${id}`;
  if (typeof listed === "string") {
    const why = `${node.name} cannot list the storage ${id}: ${listed}`;
    return { why, fix, isUnknown: true, isLost: mayFailWithGuest(context, storage) };
  }
  // A share hangs when its server fails together with the guest's site.
  if (!listed && kind === undefined && hasTrait({ type }, "files"))
    return { why: `${volid} could not be checked on ${node.name}`, fix, isUnknown: true };
  const isThere = listed ? listed.has(volid) : kind !== "absent";
  return isThere ? "present" : { why: `${node.name} does not see ${volid}`, fix };
}

/** Proxmox replicates no image, and migrates no guest that has a local one. */
function locateImage(context: Context, { slot, volid, isCdrom }: GuestVolume): Presence {
  const { node, guest } = context;
  if (context.isPlanned && !context.isOrigin) {
    const fix = isCdrom
      ? `eject it ${context.set(`--${slot}`, EMPTY_DRIVE)}`
      : `put the image on shared storage, or ${importImage(context, slot, volid)}`;
    return {
      why: `the ${isCdrom ? "ISO " : ""}image in ${slot} is on local storage of ${guest.home}`,
      fix,
      stopsMigration: true,
    };
  }
  const kind = node.files.get(volid)?.kind;
  const fix = `copy ${volid} from ${guest.home} to ${node.name}`;
  if (kind === undefined)
    return { why: `${volid} could not be checked on ${node.name}`, fix, isUnknown: true };
  return kind === "absent" ? { why: `${node.name} does not have the image ${volid}`, fix } : "present";
}

/** `qm set` accepts an image only as a CD, so the lasting fix is a disk of the guest's own. */
function importImage(context: Context, slot: string, volid: string): string {
  const storage = systemDiskOf(context)?.storageId ?? "STORAGE";
  return `import it as a disk, ${context.set(`--${slot}`, `${storage}:0`)},import-from="$(pvesm path ${volid})"`;
}

/** A bind mount, or a disk of the node. Even if the other node has the same path, only `shared=1` says that it is the same. */
function locatePath(context: Context, volume: GuestVolume): Presence {
  const { slot, volid, options } = volume;
  const { node, guest, isOrigin } = context;
  // A failover and a migration create it.
  if (volid === EMPTY_DIRECTORY) return "present";
  const isMarked = isSet({ settings: options }, "shared");
  const lost = isMarked && whyPathIsLost(context, volid);
  if (lost) return { why: lost, fix: moveAdvice(context, volid) };
  const why =
    context.isPlanned && !isMarked && !isOrigin
      ? `${volid} belongs to ${context.origin}`
      : whyNotPath(context, volid, isMarked);
  if (why === undefined) return "present";
  if (isMarked || isOrigin) return { why, fix: `provide ${volid} on ${node.name}` };
  // A replication job fails on a path that is not excluded from it.
  const unmarked = ["shared", "replicate"].reduce(
    (rest, key) => withProperty(rest, key, undefined),
    context.settings.get(slot) ?? "",
  );
  const marked = `${unmarked},replicate=0,shared=1`;
  const fix = `if ${volid} has the same content on ${guest.home} and ${node.name}, ${context.set(`--${slot}`, marked)}`;
  const disk = context.isPlanned ? undefined : unreplicated(context, volume);
  if (!disk) return { why, fix, stopsMigration: true };
  const mayBeCopy = ["directory", "device"].includes(node.files.get(volid)?.kind ?? "");
  const backUp = fixOf(context.plan, disk);
  return {
    code: disk.reason,
    why: whyOf(context.plan, disk),
    fix: mayBeCopy ? `${backUp}. Or, ${fix}` : backUp,
  };
}

const EMPTY_DRIVE = "none,media=cdrom";

function checkCd(context: Context, volume: GuestVolume, system: GuestVolume | undefined): void {
  const { slot: key, volid } = volume;
  const eject = `eject it ${context.set(`--${key}`, EMPTY_DRIVE)}`;
  const physical = { why: `${key} is the CD drive of ${context.origin}`, fix: eject, stopsMigration: true };
  const presence = volid !== "cdrom" ? locate(context, volume) : context.isOrigin ? "present" : physical;
  if (typeof presence !== "object") return;
  const { why, fix, stopsMigration } = presence;
  const summary = { without: `the CD in ${key}` };
  if (context.options.purpose === "migration" && stopsMigration)
    context.blockMigration({ key, why, fix: eject });
  else if (system === undefined)
    context.changeHardware({ key, why: `${why}, and it has no disk to boot from`, fix }, summary, {
      [key]: EMPTY_DRIVE,
    });
  else
    context.adjust({
      kind: "cd",
      key,
      value: EMPTY_DRIVE,
      summary,
      why,
      fix: eject,
    });
}

/** Proxmox generates the drive at every start, so the node needs only a storage for it. */
function checkCloudInitDrive(context: Context, volume: GuestVolume, system: GuestVolume | undefined): void {
  const { guest, cluster } = context;
  const { slot: key } = volume;
  const storage = storageOf(cluster.storages, volume.volid);
  const lost = whyStorageIsLost(context, storage) ?? whyStorageIsSilent(context, storage);
  const missing = lost
    ? { why: lost, fix: moveAdvice(context, key) }
    : storage && whyNotStorage(context, storage, volume);
  if (!missing) return;
  const other =
    system && storageOf(cluster.storages, volidOn(cluster.storages, system.volid, context.node.name));
  if (context.options.purpose === "migration")
    context.blockMigration({ key, why: missing.why, fix: missing.fix });
  else if (!other || !(zfsPoolOf(other) || hasThinReplica(context, system.volid)))
    context.omit("script", key, missing.why, missing.fix);
  else {
    const value = `${other.id}:vm-${guest.id}-cloudinit,media=cdrom`;
    const fix = `${context.set("--delete", key)}; qm set ${guest.id} --${key} ${other.id}:cloudinit`;
    context.adjust({
      kind: "cd",
      key,
      value,
      summary: { with: `its cloud-init drive on ${other.id}` },
      why: missing.why,
      fix,
    });
  }
}
