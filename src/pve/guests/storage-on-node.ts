/** Which LVM-thin storage has a volume on a given node. thin-storages.ts explains the aliases. */

import type { LvName } from "../../storage/thin/list.ts";
import { THIN_PREFIX } from "../../storage/volume-names.ts";
import { isOn, type Section, setting } from "../files/section-file.ts";
import {
  type Alias,
  aliasesIn,
  counterpartOf,
  isThinStorage,
  type Storage,
  storagesOf,
} from "../files/thin-storages.ts";
import { diskContent } from "../traits/content-types.ts";
import {
  allVolumesOf,
  disksOf,
  type GuestConfig,
  type GuestVolume,
  isCloudInit,
  isReplicated,
  parseGuestConfig,
  replaceVolumes,
  snapshotNames,
  volumesOf,
} from "./config.ts";
import { configPath, type GuestId, type GuestSetup } from "./guest.ts";
import {
  allowsContent,
  datasetIn,
  isAvailableOn,
  isConfiguredFor,
  ownerOfVolume,
  storageOf,
  volumeName,
} from "./storage.ts";

export function thinPoolIn(storage: Section): LvName {
  return { vg: setting(storage, "vgname") ?? "", name: setting(storage, "thinpool") ?? "" };
}

/** One storage for each of the node's thin pools. A second entry for a pool would give each volume two names. */
export function thinStoragesOn(storages: readonly Storage[], node: string): Storage[] {
  const own = storages
    .filter((one) => isThinStorage(one) && isConfiguredFor(one, node))
    .toSorted((one, other) => Number(isOn(one, "disable")) - Number(isOn(other, "disable")));
  return own.filter((one) => one === own.find((other) => Bun.deepEquals(thinPoolIn(one), thinPoolIn(other))));
}

/** Whether a storage allows the disks of VMs, or of containers. Proxmox lists only the content that it allows. */
export function holdsDisksOf(storage: Section, { tool }: Pick<GuestId, "tool">): boolean {
  return allowsContent(storage, diskContent({ tool }));
}

/** The storage that takes the replicas of one that the node does not have. */
export function substituteFor(storages: readonly Storage[], storage: Storage, node: string) {
  if (isConfiguredFor(storage, node)) return undefined;
  const own = thinStoragesOn(storages, node).filter((one) => !isOn(one, "disable"));
  const chosen = storage.aliases?.map(({ nodes }) => nodes.get(node));
  // A guest that is not on the system disk of its own node most likely belongs on the other node's second disk too.
  const isInstallers = (one: Section) => thinPoolIn(one).vg === "pve";
  return (
    own.find(({ id }) => chosen?.includes(id)) ??
    own.find((one) => isInstallers(one) === isInstallers(storage)) ??
    own[0]
  );
}

/** The storage in which a node has a guest's thin volume, or would get it. */
export function replicaStorage(storages: readonly Storage[], guest: GuestId, volid: string, node: string) {
  const storage = storageOf(storages, volid);
  if (!storage || !isThinStorage(storage)) return undefined;
  const own = thinStoragesOn(storages, node).filter(
    (one) => !isOn(one, "disable") && holdsDisksOf(one, guest),
  );
  const recorded = storageOf(storages, volidOn(storages, volid, node));
  return [recorded, storage, substituteFor(storages, storage, node), ...own].find(
    (one) => one && own.includes(one),
  );
}

function aliasOf(storages: readonly Storage[], volid: string): Alias | undefined {
  const storage: Storage | undefined = storageOf(storages, volid);
  return storage?.aliases?.find(({ lv }) => lv === volumeName(volid));
}

/** The aliases that the guest needs for a replica on `target`. None of them changes the features' name of its volume. */
export function wantedAliases(storages: readonly Storage[], guest: GuestSetup, target: string): Alias[] {
  // A snapshot's memory is not replicated, but a restore may fetch it.
  const memory = allVolumesOf(guest).filter(({ role }) => role === "memory");
  return [...volumesOf(guest), ...memory].flatMap(
    (volume) => wantedAlias(storages, guest, volume, target) ?? [],
  );
}

function wantedAlias(storages: readonly Storage[], guest: GuestSetup, volume: GuestVolume, target: string) {
  const { volid, storageId = "" } = volume;
  if (!(isReplicated(volume) || isCloudInit(volume)) || ownerOfVolume(volid) !== guest.id) return undefined;
  const [known, lv] = [aliasOf(storages, volid), volumeName(volid)];
  const there = replicaStorage(storages, guest, volid, target)?.id;
  if (there === undefined || (!known && there === storageId)) return undefined;
  const nodes = new Map(aliasesIn(storages).find((one) => one.lv === lv)?.nodes);
  return {
    lv,
    storage: known?.storage ?? storageId,
    nodes: nodes.set(target, there).set(guest.home, storageId),
  };
}

/**
 * Proxmox numbers a guest's disks separately in each volume group, so two of them may have one name, which an alias
 * cannot tell apart. This reports the one that has to be renamed, which is never one that already has its replica.
 */
export function findClash(
  storages: readonly Storage[],
  guest: GuestSetup,
  volume: GuestVolume,
  target: string,
) {
  const { slot, volid } = volume;
  const lv = volumeName(volid);
  const twins = volumesOf(guest).filter((one) => volumeName(one.volid) === lv);
  const aliases = twins.flatMap(
    (one) => wantedAlias(storages, guest, one, target) ?? aliasOf(storages, one.volid) ?? [],
  );
  const clashing = twins.filter(({ storageId = "" }) => aliases.flatMap(storagesOf).includes(storageId));
  const first =
    clashing.find((one) => aliasOf(storages, one.volid)?.nodes.get(guest.home) === one.storageId) ??
    clashing.find((one) => isAvailable(storages, one, target)) ??
    clashing[0];
  const storage = storageOf(storages, volid);
  if (!first || !storage || first.volid === volid || !clashing.some((one) => one.volid === volid))
    return undefined;
  // Proxmox takes the lowest free number, so it will not give this one to another disk.
  let number = 10 + volumesOf(guest).findIndex((one) => one.volid === volid);
  while (volumesOf(guest).some((one) => one.volid.endsWith(`-disk-${number}`))) number += 100;
  const [{ vg }, free] = [thinPoolIn(storage), `${lv.split("-")[0]}-${guest.id}-disk-${number}`];
  const commands = [
    `lvrename ${vg} ${lv} ${free}`,
    ...snapshotsOf(guest, volid).map((name) => `lvrename ${vg} snap_${lv}_${name} snap_${free}_${name}`),
    `sed -i 's/${volid}\\b/${storage.id}:${free}/' ${configPath(guest, guest.home)}`,
  ];
  return {
    why: `${first.slot} and ${slot} would both be the volume ${lv} on ${target}`,
    fix: `rename the volume of ${slot}. With the guest stopped, on ${guest.home}: ${commands.join(" && ")}`,
  };
}

function isAvailable(storages: readonly Section[], { volid }: GuestVolume, node: string): boolean {
  const storage = storageOf(storages, volid);
  return storage !== undefined && isAvailableOn(storage, node);
}

/** The names of the guest's snapshots that include a volume. */
export function snapshotsOf(guest: GuestConfig, volid: string): string[] {
  return snapshotNames(guest).filter((name) =>
    volumesOf({ settings: guest.sections.get(name) ?? new Map() }).some((one) => one.volid === volid),
  );
}

/** The ID that a volume has on a node. */
export function volidOn(storages: readonly Storage[], volid: string, node: string): string {
  const alias = aliasOf(storages, volid);
  const id = alias?.nodes.get(node);
  return id === undefined ? volid : `${id}:${volumeName(volid)}`;
}

/** Like `datasetIn`, for a disk that a guest has left on a node, which may only share the name of a replicated one. */
export function datasetLeftOn(storages: readonly Storage[], volid: string, node: string): string | undefined {
  const alias = aliasOf(storages, volid);
  if (!alias?.nodes.has(node)) return datasetIn(storages, volid);
  return `${THIN_PREFIX}${counterpartOf(alias, node, storageOf(storages, volid)?.id ?? "")}/${alias.lv}`;
}

/**
 * A guest's configuration with the volume IDs of a node. Applying it again changes nothing. `present` is the one that the
 * guest has there, whose disks may have been moved since the last sync.
 */
export function withStoragesOf(
  text: string,
  storages: readonly Storage[],
  node: string,
  present = "",
): string {
  const disks = disksOf(parseGuestConfig(text)).map(({ volid }) => volid);
  const known = volumesOf(parseGuestConfig(present)).map(({ volid }) => volid);
  return replaceVolumes(text, (volid) => {
    const alias = aliasOf(storages, volid);
    const recorded = volidOn(storages, volid, node);
    const moved = alias && !known.includes(recorded) && known.find((one) => aliasOf(storages, one) === alias);
    const wanted = moved || recorded;
    // Two disks of one name must not become one (see `findClash`).
    return disks.includes(wanted) && disks.includes(volid) ? volid : wanted;
  });
}
