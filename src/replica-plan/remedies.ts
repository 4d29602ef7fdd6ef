/** Chooses the remedy for a disk that is not replicated. Each one outlasts the loss of the guest's site. */

import { otherPoolsFor } from "../cluster/storages/other-pool.ts";
import type { Section } from "../pve/files/section-file.ts";
import { isThinStorage } from "../pve/files/thin-storages.ts";
import { type GuestVolume, sizeOf } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { datasetOf, isAvailableOn, storageOf, zfsPoolOf } from "../pve/guests/storage.ts";
import {
  findClash,
  holdsDisksOf,
  replicaStorage,
  replicaStorages,
  thinStoragesOn,
} from "../pve/guests/storage-on-node.ts";
import { findJob, type JobKind } from "../pve/replication/jobs.ts";
import type { PlanFacts, PlannedDisk, Remedy, UnreplicatedDisk } from "./types.ts";
import { conversionOf, zfsAdvice } from "./zfs-advice.ts";

export interface Question {
  readonly guest: GuestSetup;
  readonly facts: PlanFacts;
  readonly target: string;
  readonly kind: JobKind;
  /** The storages from which the guest could be replicated to the target, the best first. */
  readonly usable: readonly Section[];
}

export function kindOfStorage(storage: Section | undefined): JobKind | undefined {
  return isThinStorage(storage) ? "thin" : zfsPoolOf(storage) ? "zfs" : undefined;
}

type Problem = Pick<UnreplicatedDisk, "volume" | "use" | "fate" | "reason">;

export function remedyFor(question: Question, problem: Problem): Remedy {
  const { guest, facts, target, kind, usable } = question;
  const { volume, use, reason } = problem;
  const storage = storageOf(facts.storages, volume.volid);
  const clash = reason === "name-clash" && findClash(facts.storages, guest, volume, target);
  if (clash) return { code: "rename-volume", advice: clash.fix };
  if (reason === "skipped" && storage) return includeOrBackUp(question, volume, storage);
  if (reason === "image") return { code: "copy" };
  if (reason === "unknown-storage") return { code: "remove" };
  if (reason === "renamed-storage") return { code: "merge-storages" };
  if (!storage || reason === "other-owner") return { code: "back-up" };
  if (reason === "disabled-storage") return { code: "enable-storage", storage };
  const [best] = usable;
  if (reason === "no-zfs-on-target" && (kind === "zfs" || use === "system")) {
    const advice = zfsAdvice(facts, guest, storage, target, best);
    if (advice) return { code: "share-zfs", advice };
    const conversion = best ? undefined : conversionOf(facts, storage, target);
    if (conversion) return { code: "convert-to-zfs", conversion };
  }
  const [theirs] = reason === "no-thin-on-target" && !best ? thinStoragesOn(facts.storages, target) : [];
  if (theirs) return { code: "enable-storage", storage: theirs };
  const remedy = moveOrBackUp(question, problem);
  return remedy.code === "back-up" && use === "unused" ? { code: "remove" } : remedy;
}

function includeOrBackUp({ guest, facts, target }: Question, volume: GuestVolume, storage: Section): Remedy {
  const there = replicaStorage(facts.storages, guest, volume.volid, target) ?? storage;
  const bytes =
    facts.room?.toSend(datasetOf(storage, volume.volid) ?? "", guest.home, target) ?? sizeOf(volume);
  const free = facts.room?.freeIn(target, there, "move");
  if (free !== undefined && bytes > free)
    return { code: "back-up", tooLargeFor: { node: target, storage: there.id } };
  return { code: "include", isMeasured: free !== undefined };
}

/** A move needs room for the whole disk at both sites, because a pool that runs full stops all of its guests. */
function moveOrBackUp(question: Question, { volume }: Problem): Remedy {
  const { guest, kind, usable } = question;
  const choices = usable
    .filter(
      (one) => kindOfStorage(one) === kind && isAvailableOn(one, guest.home) && holdsDisksOf(one, guest),
    )
    .map((storage) => ({ storage, fit: fitOf(question, volume, storage) }));
  const best = choices.find(({ fit }) => fit === "fits") ?? choices.find(({ fit }) => fit === "unknown");
  if (best) return { code: "move", storage: best.storage, isMeasured: best.fit === "fits" };
  const fit = choices[0]?.fit;
  return { code: "back-up", ...(typeof fit === "object" && { tooLargeFor: fit }) };
}

function fitOf({ guest, facts, target }: Question, volume: GuestVolume, storage: Section) {
  const bytes = sizeOf(volume);
  const there = replicaStorage(facts.storages, guest, `${storage.id}:`, target) ?? storage;
  const sides = [
    { node: guest.home, storage },
    { node: target, storage: there },
  ].map((side) => ({ ...side, free: facts.room?.freeIn(side.node, side.storage, "move") }));
  const short = sides.find(({ free = Infinity }) => bytes > free);
  if (short) return { node: short.node, storage: short.storage.id };
  return bytes > 0 && sides.every(({ free }) => free !== undefined) ? "fits" : "unknown";
}

/** Gives the disks on LVM-thin that do not fit into their usual storage the one that their first sync will choose. */
function inOtherPools({ guest, facts, target }: Question, disks: readonly PlannedDisk[]): PlannedDisk[] {
  const { room, storages } = facts;
  const unsent = disks.flatMap((disk) => {
    if (disk.fate !== "replicated") return [];
    const usual = storageOf(storages, `${disk.targetStorage}:`);
    const bytes = room?.toSend(disk.dataset, guest.home, target);
    return disk.targetStorage && usual && bytes !== undefined ? { disk, usual, bytes } : [];
  });
  const chosen = otherPoolsFor(unsent, replicaStorages(storages, guest, target), (storage, purpose) =>
    room?.freeIn(target, storage, purpose),
  );
  const moved = new Map<PlannedDisk, PlannedDisk>(
    [...chosen].map(([{ disk }, { id }]) => [disk, { ...disk, targetStorage: id }]),
  );
  return disks.map((disk) => moved.get(disk) ?? disk);
}

/** Blocks the largest disk of each storage of the target that cannot take the guest's first sync. */
export function withRoom(question: Question, given: readonly PlannedDisk[]): readonly PlannedDisk[] {
  const { guest, facts, target } = question;
  const { room, storages } = facts;
  if (!room || findJob(facts, { guest: guest.id, target })) return given;
  const disks = inOtherPools(question, given);
  const sent = disks
    .filter((disk) => disk.fate === "replicated")
    .map((disk) => ({ disk, bytes: room.toSend(disk.dataset, guest.home, target) ?? 0 }))
    .sort((a, b) => b.bytes - a.bytes);
  const blocked = new Map<PlannedDisk, UnreplicatedDisk>();
  for (const [id, own] of Map.groupBy(sent, ({ disk }) => disk.targetStorage ?? disk.storage)) {
    const storage = storageOf(storages, `${id}:`);
    const free = (storage && room.freeIn(target, storage, "replica")) ?? Infinity;
    const missing = own.reduce((sum, { bytes }) => sum + bytes, 0) - free;
    const [largest] = own;
    if (!largest || missing <= 0) continue;
    const without = own.find(({ disk, bytes }) => disk.use === "data" && bytes >= missing)?.disk.volume;
    const { volume, use } = largest.disk;
    const remedy = { code: "free-space", storage: id, without } as const;
    blocked.set(largest.disk, { volume, use, fate: "blocks", reason: "no-room", remedy, needsSkip: false });
  }
  return disks.map((disk) => blocked.get(disk) ?? disk);
}
