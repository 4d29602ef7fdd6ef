/**
 * Decides whether a guest can be replicated to a node, and what becomes of each of its disks. The join, `setup`,
 * `replicate`, automatic replication, every sync and the assessment of a failover ask here, so they cannot disagree. It is
 * pure and never throws. remedies.ts chooses the remedies, and wording.ts makes the sentences.
 *
 * The system disk decides the kind of job. Any other disk that cannot come along is left out, unless Proxmox's own job
 * would fail on it (docs/dev/facts/proxmox.md#migration-and-replication).
 *
 * Compare the plan's codes, and never its sentences. backup.ts decides whether a guest needs a backup at another site
 * instead, and backup-age.ts whether a backup is recent enough.
 */

import { isSplitByRename } from "../cluster/storages/renamed-storage.ts";
import { unix } from "../host/unix-text.ts";
import { isOn, type Section, withSetting } from "../pve/files/section-file.ts";
import { isThinStorage } from "../pve/files/thin-storages.ts";
import {
  allVolumesOf,
  type GuestVolume,
  isReplicated,
  systemDiskOf,
  volumesOf,
} from "../pve/guests/config.ts";
import { allowsFuse } from "../pve/guests/fuse.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import {
  datasetOf,
  extendedTo,
  isAvailableOn,
  isConfiguredFor,
  isShared,
  isThinGuest,
  ownerOfVolume,
  storageOf,
  zfsPoolOf,
} from "../pve/guests/storage.ts";
import { isSameLocation } from "../pve/guests/storage-location.ts";
import { findClash, holdsDisksOf, replicaStorage, thinStoragesOn } from "../pve/guests/storage-on-node.ts";
import { type JobKind, jobsOf } from "../pve/replication/jobs.ts";
import { fileContentOf } from "../pve/traits/content-types.ts";
import { holdsData } from "./host-paths.ts";
import { kindOfStorage, type Question, remedyFor, withRoom } from "./remedies.ts";
import type {
  PlanFacts,
  PlannedDisk,
  Reason,
  ReplicaPlan,
  ReplicatedDisk,
  UnreplicatedDisk,
} from "./types.ts";

export function planReplica(guest: GuestSetup, given: PlanFacts, target: string): ReplicaPlan {
  const { targetStorages: theirs } = given;
  const facts = theirs ? { ...given, storages: joined(given.storages, guest.home, theirs, target) } : given;
  const usable = usableStorages(facts.storages, guest, target);
  const kind = kindOf(guest, facts.storages, target, usable);
  const question = { guest, facts, target, kind, usable };
  // Snapshots are not replicated on LVM-thin, and so neither is a volume that only they name.
  const named = (kind === "thin" ? volumesOf(guest) : allVolumesOf(guest)).filter(({ isCdrom }) => !isCdrom);
  const disks = [...Map.groupBy(named, ({ volid }) => volid).values()].flatMap(([volume, ...others]) =>
    volume ? planDisk(question, volume, others) : [],
  );
  // Proxmox freezes a container for each run, whereas a sync on LVM-thin does not while FUSE is in use.
  const mayHang = kind === "zfs" && allowsFuse(guest);
  return { guest, target, kind, disks: [...withRoom(question, disks), ...rawMountsOf(guest)], mayHang };
}

export function replicatedDisks({ disks }: ReplicaPlan): ReplicatedDisk[] {
  return disks.filter((disk) => disk.fate === "replicated");
}

/** What the owner has to know that the replica lacks. */
export function leftOutDisks({ disks }: ReplicaPlan): UnreplicatedDisk[] {
  return disks
    .flatMap((disk) =>
      disk.fate === "left-out" && disk.use !== "former" && disk.use !== "memory" ? disk : [],
    )
    .filter(({ volume }) => volume.storageId !== undefined || holdsData(volume.volid, true));
}

/**
 * The disks that keep the guest from having a replica from which it can start. A system disk on shared storage is among
 * them only if the target cannot use that storage, or if there is nothing else to replicate.
 */
export function blockingDisks(plan: ReplicaPlan): UnreplicatedDisk[] {
  const isUseful = ({ storageId }: GuestVolume) =>
    replicatedDisks(plan).length > 0 &&
    plan.guest.sharedStorages.some((one) => one.id === storageId && isAvailableOn(one, plan.target));
  return plan.disks.flatMap((disk) => {
    if (disk.fate === "replicated") return [];
    const isNeeded = disk.use === "system" && !(disk.reason === "shared-storage" && isUseful(disk.volume));
    return disk.fate === "blocks" || isNeeded ? disk : [];
  });
}

export function stepOf(plan: ReplicaPlan): "replica" | "partial-replica" | "none" {
  if (blockingDisks(plan).length > 0 || replicatedDisks(plan).length === 0) return "none";
  return leftOutDisks(plan).length > 0 ? "partial-replica" : "replica";
}

/** One list for two hosts, as the join will make it. The guest's storages keep their IDs. */
function joined(
  own: readonly Section[],
  home: string,
  theirs: readonly Section[],
  target: string,
): Section[] {
  const added = theirs.filter((one) => isConfiguredFor(one, target));
  const isSame = (one: Section, other: Section) => one.id === other.id && isSameLocation(one, other);
  return [
    ...own
      .filter((one) => isConfiguredFor(one, home))
      .map((one) => {
        const [here, there] = [withSetting(one, "nodes", home), added.find((other) => isSame(one, other))];
        return there && !isOn(there, "disable") ? extendedTo(here, target, there) : here;
      }),
    ...added
      .filter((other) => !own.some((one) => isSame(one, other)))
      .map((other) => ({
        ...withSetting(other, "nodes", target),
        id: own.some(({ id }) => id === other.id) ? `${other.id}-${target}` : other.id,
      })),
  ];
}

/** The storages from which the guest could be replicated there. Those that it uses come first, and ZFS before LVM-thin. */
function usableStorages(storages: readonly Section[], guest: GuestSetup, target: string): Section[] {
  const onZfs = storages.filter((one) => zfsPoolOf(one) && isAvailableOn(one, target));
  const thin = thinStoragesOn(storages, guest.home).filter(({ id }) =>
    replicaStorage(storages, guest, `${id}:`, target),
  );
  const all = [...onZfs, ...thin];
  const used = [systemDiskOf(guest) ?? [], volumesOf(guest)]
    .flat()
    .filter((one) => !one.isCdrom && isReplicated(one))
    .flatMap(({ storageId }) => all.filter(({ id }) => id === storageId));
  const others = all.filter((one) => isAvailableOn(one, guest.home) && holdsDisksOf(one, guest));
  return [...new Set([...used, ...others])];
}

/** A guest whose system disk has to move first gets the kind of the storage to which that would move. */
function kindOf(
  guest: GuestSetup,
  storages: readonly Section[],
  target: string,
  [best]: readonly Section[],
): JobKind {
  const system = systemDiskOf(guest);
  const own = system && isReplicated(system) ? storageOf(storages, system.volid) : undefined;
  if (own && best && !isShared(own) && !isSplitByRename(storages, own, target))
    return kindOfStorage(best) ?? "zfs";
  if (isThinGuest(guest, storages)) return "thin";
  const isOnZfs = volumesOf(guest).some(
    (one) => isReplicated(one) && zfsPoolOf(storageOf(storages, one.volid)),
  );
  return isOnZfs ? "zfs" : (kindOfStorage(best) ?? "thin");
}

/** The directories that `lxc.mount.entry` binds into a container. No replication looks at these lines. */
function rawMountsOf(guest: GuestSetup): UnreplicatedDisk[] {
  const slot = "lxc.mount.entry";
  const sources = (guest.settings.get(slot)?.match(unix(/^\/\S*/gm)) ?? []).filter((path) =>
    holdsData(path, false),
  );
  return [...new Set(sources)].map((volid) => ({
    volume: { slot, role: "mount", volid, storageId: undefined, options: new Map(), isCdrom: false },
    use: "data",
    fate: "left-out",
    reason: "bind-mount",
    remedy: { code: "back-up" },
    needsSkip: false,
  }));
}

/** `others` are the further settings that name the same volume, such as those of snapshots. */
function planDisk(question: Question, volume: GuestVolume, others: readonly GuestVolume[]): PlannedDisk {
  const { guest, facts, target, kind } = question;
  const use = useOf(guest, volume);
  const storage = storageOf(facts.storages, volume.volid);
  // Proxmox's job takes a volume unless every one of these settings excludes it.
  const included = [volume, ...others].filter(isReplicated);
  const reason = whyNot(question, volume, storage, included.length > 0);
  const dataset = datasetOf(storage, volume.volid);
  if (reason === undefined && storage && dataset) {
    const targetStorage = replicaStorage(facts.storages, guest, volume.volid, target)?.id;
    return { volume, use, fate: "replicated", storage: storage.id, targetStorage, dataset };
  }
  const why = reason ?? "unsupported-storage";
  const isInTheWay = included.length > 0 && !PASSED_OVER.includes(why);
  // Only drives and mount points have the option, and it applies to all of the guest's jobs.
  const canSkip =
    included.every(({ role }) => role === "drive" || role === "mount") && !isSentElsewhere(question, storage);
  const blocks =
    why === "name-clash" ||
    (isInTheWay && (use === "system" || QUICK_TO_FIX.includes(why) || (kind === "zfs" && !canSkip)));
  const fate = blocks ? "blocks" : "left-out";
  return {
    volume,
    use,
    fate,
    reason: why,
    remedy: remedyFor(question, { volume, use, fate, reason: why }),
    needsSkip: isInTheWay && !blocks && kind === "zfs",
  };
}

/** Proxmox's job ignores these volumes by itself. */
export const PASSED_OVER: readonly Reason[] = ["shared-storage", "image", "other-owner"];

/** Leaving such a disk out would delete its replica because of a setting that one command corrects. */
const QUICK_TO_FIX: readonly Reason[] = ["disabled-storage", "renamed-storage"];

function useOf(guest: GuestSetup, { slot, volid, role }: GuestVolume): PlannedDisk["use"] {
  if (!volumesOf(guest).some((one) => one.slot === slot && one.volid === volid)) return "former";
  if (slot === systemDiskOf(guest)?.slot) return "system";
  return role === "drive" || role === "mount" ? "data" : role;
}

function whyNot(
  question: Question,
  volume: GuestVolume,
  storage: Section | undefined,
  isIncluded: boolean,
): Reason | undefined {
  const { guest, facts, target, kind } = question;
  const { volid, storageId, role } = volume;
  if (storageId === undefined)
    return role === "mount" && !volid.startsWith("/dev/") ? "bind-mount" : "passed-through";
  if (storage && isShared(storage)) return "shared-storage";
  if (fileContentOf(volid)) return "image";
  if ((ownerOfVolume(volid) ?? guest.id) !== guest.id) return "other-owner";
  // Proxmox defines "local" even if storage.cfg does not.
  if (!storage) return storageId === "local" ? "unsupported-storage" : "unknown-storage";
  if (findClash(facts.storages, guest, volume, target)) return "name-clash";
  const isNeeded = kindOfStorage(storage) === kind || volume.slot === systemDiskOf(guest)?.slot;
  if (kindOfStorage(storage) && isNeeded && isOn(storage, "disable")) return "disabled-storage";
  return whyNotStorage(question, storage) ?? (isIncluded ? undefined : "skipped");
}

function whyNotStorage(
  { guest, facts, target, kind, usable }: Question,
  storage: Section,
): Reason | undefined {
  const { storages } = facts;
  const own = kindOfStorage(storage);
  if (own === undefined) return "unsupported-storage";
  if (usable.includes(storage)) return own === kind ? undefined : "other-kind";
  if (isThinStorage(storage)) {
    if (!replicaStorage(storages, guest, `${storage.id}:`, target)) return "no-thin-on-target";
    if (own !== kind) return "other-kind";
    // The storage may only lack the content type for new volumes of this guest.
    return thinStoragesOn(storages, guest.home).includes(storage) ? undefined : "duplicate-storage";
  }
  if (isAvailableOn(storage, target)) return own === kind ? undefined : "other-kind";
  return own === kind && isSplitByRename(storages, storage, target) ? "renamed-storage" : "no-zfs-on-target";
}

/** Whether a job to another node replicates the volumes of this storage. */
function isSentElsewhere({ guest, facts }: Question, storage: Section | undefined): boolean {
  if (!storage || !zfsPoolOf(storage)) return false;
  return jobsOf(facts, guest.id).some(
    ({ kind, target, isBeingRemoved }) => kind === "zfs" && !isBeingRemoved && isAvailableOn(storage, target),
  );
}
