/** Which LVM-thin storage has a volume on a given node. thin-storages.ts explains the aliases. */

import type { LvName } from "../../storage-tools/lvm/list.ts";
import { THIN_PREFIX } from "../../storage-tools/volume-names.ts";
import { isOn, type Section, setting } from "../files/section-file.ts";
import {
  type Alias,
  aliasesIn,
  aliasesOfDisk,
  diskOfVolid,
  isNamesake,
  isThinStorage,
  placeOn,
  type Storage,
  storagesOf,
  translatorFor,
  withPlace,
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
  const chosen = storage.aliases?.flatMap(
    (one) => (storagesOf(one).includes(storage.id) && one.nodes.get(node)) || [],
  );
  // A guest that is not on the system disk of its own node most likely belongs on the other node's second disk too.
  const isInstallers = (one: Section) => thinPoolIn(one).vg === "pve";
  return (
    own.find(({ id }) => chosen?.includes(id)) ??
    own.find((one) => isInstallers(one) === isInstallers(storage)) ??
    own[0]
  );
}

/** The storages of a node that could hold the guest's replica. */
export function replicaStorages(storages: readonly Storage[], guest: GuestId, node: string): Storage[] {
  return thinStoragesOn(storages, node).filter((one) => !isOn(one, "disable") && holdsDisksOf(one, guest));
}

/** The storage in which a node has a guest's thin volume, or would get it if there is room. */
export function replicaStorage(storages: readonly Storage[], guest: GuestId, volid: string, node: string) {
  const storage = storageOf(storages, volid);
  if (!storage || !isThinStorage(storage)) return undefined;
  const own = replicaStorages(storages, guest, node);
  const recorded = storageOf(storages, volidOn(storages, volid, node));
  return [recorded, storage, substituteFor(storages, storage, node), ...own].find(
    (one) => one && own.includes(one),
  );
}

/**
 * All aliases, as the guest needs them for a replica on `target`. None of them changes the features' name of its volume.
 * `chosen` has the storages, by the features' name, that take the place of `replicaStorage`.
 */
export function wantedAliases(
  storages: readonly Storage[],
  guest: GuestSetup,
  target: string,
  chosen: ReadonlyMap<string, Storage> = new Map(),
): Alias[] {
  // A snapshot's memory is not replicated, but a restore may fetch it.
  const memory = allVolumesOf(guest).filter(({ role }) => role === "memory");
  const own = thinStoragesOn(storages, guest.home).map(({ id }) => id);
  const volids = [...volumesOf(guest), ...memory]
    .filter(({ storageId = "" }) => own.includes(storageId))
    .filter((one) => (isReplicated(one) || isCloudInit(one)) && ownerOfVolume(one.volid) === guest.id)
    .flatMap(({ volid }) => (isNamesakeIn(storages, guest, volid) ? [] : volid));
  let aliases = aliasesIn(storages);
  for (const volid of new Set(volids)) {
    const there =
      chosen.get(datasetIn(storages, volid) ?? "") ?? replicaStorage(storages, guest, volid, target);
    if (there) aliases = withReplica(aliases, storages, guest, volid, { node: target, storage: there });
  }
  return aliases;
}

interface Destination {
  readonly node: string;
  readonly storage: Storage;
}

function withReplica(
  known: readonly Alias[],
  storages: readonly Storage[],
  guest: GuestSetup,
  volid: string,
  to: Destination,
): Alias[] {
  const disk = diskOfVolid(storages, volid);
  const there = idOnTarget(known, storages, guest, disk, to);
  const [storage = "", original = ""] = disk.split(":");
  const lv = volumeName(there);
  let aliases = [...known];
  if (there !== disk && !aliasesOfDisk(known, disk).some((one) => one.lv === lv)) {
    // A disk that was moved to another storage takes over the alias of its name, and with it the replicas.
    const nodes = known.find((one) => one.lv === lv)?.nodes ?? new Map();
    const added = { lv, storage, nodes, ...(lv !== original && { original }) };
    aliases = [...known.filter((one) => one.lv !== lv), added];
  }
  for (const [node, id] of [[to.node, there] as const, [guest.home, volid] as const])
    if (placeOn(aliases, disk, node) !== id) aliases = withPlace(aliases, disk, node, id);
  return aliases;
}

/** A disk keeps the ID that it has there. A new one has the disk's own name, unless that could also mean a twin. */
function idOnTarget(
  aliases: readonly Alias[],
  storages: readonly Storage[],
  guest: GuestSetup,
  disk: string,
  { node, storage }: Destination,
): string {
  const recorded = placeOn(aliases, disk, node);
  if (recorded?.startsWith(`${storage.id}:`)) return recorded;
  const lv = volumeName(disk);
  const twins = allVolumesOf(guest)
    .filter(({ volid }) => isThinStorage(storageOf(storages, volid)))
    .map(({ volid }) => diskOfVolid(storages, volid))
    .filter((one) => one !== disk && volumeName(one) === lv);
  // Two pools of one volume group share their names.
  const isInGroup = (id = "") => {
    const other = storageOf(storages, id);
    return other && volumeName(id) === lv && thinPoolIn(other).vg === thinPoolIn(storage).vg;
  };
  const isFree =
    disk === `${storage.id}:${lv}`
      ? !twins.some((one) => isInGroup(placeOn(aliases, one, node)))
      : twins.length === 0 && !aliases.some(({ original }) => original === lv);
  return `${storage.id}:${isFree ? lv : twinName(aliases, guest, disk)}`;
}

/** Such as "vm-100-disk-0-from-ssd". Proxmox accepts that name, but never gives it to a disk. */
export function twinName(aliases: readonly Alias[], guest: GuestConfig, disk: string): string {
  const known = aliasesOfDisk(aliases, disk).find(({ original }) => original);
  if (known) return known.lv;
  const [storage = "", lv] = disk.split(":");
  const taken = [
    ...aliases.map((one) => one.lv),
    ...allVolumesOf(guest).map(({ volid }) => volumeName(volid)),
  ];
  // An underscore ends the disk's name in that of a snapshot, and LVM limits the length of both.
  const stem = `${lv}-from-${storage.replace(/[^a-z\d]/gi, "").slice(0, 12)}`;
  let name = stem;
  for (let number = 2; taken.includes(name); number++) name = stem + number;
  return name;
}

function isNamesakeIn(storages: readonly Storage[], guest: GuestSetup, volid: string): boolean {
  const volids = volumesOf(guest).map((one) => one.volid);
  return isNamesake(storages, volid, guest.home, volids);
}

/** A volume that has been created under the ID that another disk of the guest has on other nodes. */
export interface Namesake extends GuestVolume {
  /** That other disk. */
  readonly first: GuestVolume;
  /** The alias that has given it the ID. Without one, the ID is the disk's own, which it must keep for its way back. */
  readonly alias: Alias | undefined;
}

export function namesakesOf(storages: readonly Storage[], guest: GuestSetup): Namesake[] {
  const all = volumesOf(guest);
  return all.flatMap((volume) => {
    const { volid, storageId } = volume;
    if (!isNamesakeIn(storages, guest, volid)) return [];
    const disk = diskOfVolid(storages, volid);
    const first = all.find(
      (one) => diskOfVolid(storages, one.volid) === disk && !isNamesakeIn(storages, guest, one.volid),
    );
    const alias = aliasesOfDisk(aliasesIn(storages), disk).find(
      ({ original, lv, storage }) => !original && lv === volumeName(volid) && storage !== storageId,
    );
    return first ? { ...volume, first, alias } : [];
  });
}

/** Reports a namesake that no sync can resolve. The volume that has to be renamed never has a replica yet. */
export function findClash(
  storages: readonly Storage[],
  guest: GuestSetup,
  volume: GuestVolume,
  target: string,
) {
  // A plan asks this for each disk, and finding all namesakes compares each with every other.
  if (!isNamesakeIn(storages, guest, volume.volid)) return undefined;
  const found = namesakesOf(storages, guest).find(({ volid, alias }) => volid === volume.volid && !alias);
  return found && describeClash(storages, guest, found, target);
}

export function describeClash(
  storages: readonly Storage[],
  guest: GuestSetup,
  { slot, volid, storageId, first }: Namesake,
  target: string,
) {
  // Proxmox takes the lowest free number, so it will not give this one to another disk.
  let number = 10 + volumesOf(guest).findIndex((one) => one.volid === volid);
  while (volumesOf(guest).some((one) => one.volid.endsWith(`-disk-${number}`))) number += 100;
  const [storage, lv] = [storageOf(storages, volid), volumeName(volid)];
  const [vg, free] = [storage && thinPoolIn(storage).vg, `${lv.split("-")[0]}-${guest.id}-disk-${number}`];
  const commands = [
    `lvrename ${vg} ${lv} ${free}`,
    ...snapshotsOf(guest, volid).map((name) => `lvrename ${vg} snap_${lv}_${name} snap_${free}_${name}`),
    `sed -i -E 's/${volid}(,|$)/${storageId}:${free}\\1/' ${configPath(guest, guest.home)}`,
  ];
  return {
    why: `${first.slot} and ${slot} would both be the volume ${lv} on ${target}`,
    fix: `rename the volume of ${slot}. With the guest stopped, on ${guest.home}: ${commands.join(" && ")}`,
  };
}

/** The names of the guest's snapshots that include a volume. */
export function snapshotsOf(guest: GuestConfig, volid: string): string[] {
  return snapshotNames(guest).filter((name) =>
    volumesOf({ settings: guest.sections.get(name) ?? new Map() }).some((one) => one.volid === volid),
  );
}

/** The ID that a volume has on a node. */
export function volidOn(storages: readonly Storage[], volid: string, node: string): string {
  const disk = diskOfVolid(storages, volid);
  // All aliases of a disk apply to the storage in its features' name.
  const { aliases = [] }: Partial<Storage> = storageOf(storages, disk) ?? storageOf(storages, volid) ?? {};
  return placeOn(aliases, disk, node) ?? (volumeName(volid) === volumeName(disk) ? volid : disk);
}

/** Like `datasetIn`, for a disk that a guest has left on a node, which may only share the name of a replicated one. */
export function datasetLeftOn(storages: readonly Storage[], volid: string, node: string): string | undefined {
  const aliases = aliasesOfDisk(aliasesIn(storages), diskOfVolid(storages, volid));
  if (!aliases.some(({ nodes }) => nodes.has(node))) return datasetIn(storages, volid);
  const place = { storage: storageOf(storages, volid)?.id ?? "", lv: volumeName(volid) };
  const { storage, lv } = translatorFor(aliases, node)(place);
  return `${THIN_PREFIX}${storage}/${lv}`;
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
    const disk = diskOfVolid(storages, volid);
    const recorded = volidOn(storages, volid, node);
    const moved = !known.includes(recorded) && known.find((one) => diskOfVolid(storages, one) === disk);
    const wanted = moved || recorded;
    // Two disks of one name must not become one (see `isNamesake`).
    return disks.includes(wanted) && disks.includes(volid) ? volid : wanted;
  });
}
