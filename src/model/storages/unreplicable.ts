/**
 * Says why a guest's volume cannot be replicated to a node, and the shortest way to change that. It decides from
 * storage.cfg alone. Replication needs the same ZFS storage on both nodes, or any LVM-thin storage on each of them.
 */

import { quote } from "../../host/ssh.ts";
import { isOn, type Section, setting } from "../../pve/files/section-file.ts";
import { isThinStorage } from "../../pve/files/thin-storages.ts";
import { type GuestVolume, isReplicated, volumesOf } from "../../pve/guests/config.ts";
import { type GuestSetup, moveVolumeCommand } from "../../pve/guests/guest.ts";
import { contentWith, isAvailableOn, isShared, storageOf, zfsPoolOf } from "../../pve/guests/storage.ts";
import {
  findClash,
  holdsDisksOf,
  replicaStorage,
  snapshotsOf,
  thinPoolIn,
  thinStoragesOn,
} from "../../pve/guests/storage-on-node.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { GUEST_DISKS } from "../../pve/traits/content-types.ts";
import { poolOf } from "../../storage/volume-names.ts";
import { isSplitByRename, MERGE_ADVICE } from "./renamed-storage.ts";

export type Storages = Pick<ClusterConfig, "storages" | "homes">;

interface Unreplicable {
  readonly why: string;
  readonly fix: string;
  /** The two nodes could hold a replica only with another physical disk. */
  readonly needsBackup?: true;
}

/** Returns undefined if it can be replicated, and for a volume that is not on a local storage. */
export function whyUnreplicable(
  cluster: Storages,
  guest: GuestSetup,
  volume: GuestVolume,
  target: string,
): Unreplicable | undefined {
  const { storages } = cluster;
  const { slot, volid, storageId: id } = volume;
  const storage = storageOf(storages, volid);
  if (id === undefined || (storage && isShared(storage))) return undefined;
  const pool = zfsPoolOf(storage);
  const usable = usableStorages(storages, guest, target);
  const [best] = usable;
  const moveTo = (other: Section) => ({
    fix: isThinStorage(other)
      ? moveToThinAdvice(guest, volume, other.id)
      : moveAdvice(guest, [volume], other.id),
  });
  const wayOut = best ? moveTo(best) : backUp(target);
  if (!storage || !(pool || isThinStorage(storage)))
    return { why: `${slot} is on ${id}, which is neither ZFS nor LVM-thin`, ...wayOut };
  if (isOn(storage, "disable"))
    return { why: `the storage ${id} of ${slot} is disabled`, fix: `pvesm set ${id} --disable 0` };
  if (best && best.type !== storage.type && isUsedBy(guest, best))
    return {
      why: `${slot} is on ${id}, but ZFS and LVM-thin disks cannot be replicated together`,
      ...wayOut,
    };
  if (usable.includes(storage)) return pool ? undefined : findClash(storages, guest, volume, target);
  if (!pool) {
    if (replicaStorage(storages, guest, volid, target))
      return {
        why: `${slot} is on ${id}, which is not the first storage of its thin pool on ${guest.home}`,
        ...wayOut,
      };
    const why = `${slot} is on LVM-thin (${id}), but ${target} has no such storage for it`;
    return { why, ...(best ? wayOut : thinAdvice(storages, target)) };
  }
  const why = `${slot} is on the ZFS storage "${id}" (${pool}), which ${target} does not have`;
  if (isSplitByRename(storages, storage, target)) return { why, fix: MERGE_ADVICE };
  const fix = zfsAdvice(cluster, guest, storage, target, best);
  if (fix) return { why, fix };
  const spare = `create ${pool} on a spare disk of ${target}, then: ${offer(storage, target)}`;
  return { why, ...(best ? wayOut : backUp(target, spare)) };
}

/** The storages from which the guest could be replicated there. Those that it uses come first, and ZFS before LVM-thin. */
function usableStorages(storages: readonly Section[], guest: GuestSetup, target: string): Section[] {
  const onZfs = storages.filter((one) => zfsPoolOf(one) && isAvailableOn(one, target));
  const thin = thinStoragesOn(storages, guest.home).filter(({ id }) =>
    replicaStorage(storages, guest, `${id}:`, target),
  );
  const all = [...onZfs, ...thin];
  const others = all.filter((one) => isAvailableOn(one, guest.home) && holdsDisksOf(one, guest));
  return [...new Set([...all.filter((one) => isUsedBy(guest, one)), ...others])];
}

function isUsedBy(guest: GuestSetup, storage: Section): boolean {
  return volumesOn(guest, storage).length > 0;
}

function volumesOn(guest: GuestSetup, { id }: Section): GuestVolume[] {
  return volumesOf(guest).filter((one) => one.storageId === id && !one.isCdrom && isReplicated(one));
}

/**
 * Proxmox moves neither TPM state nor a container's volume while the guest runs. It moves no snapshots, and refuses to delete
 * a source that has some. `first` are the commands that prepare the storage.
 */
export function moveAdvice(
  guest: GuestSetup,
  volumes: readonly GuestVolume[],
  storage: string,
  first: readonly string[] = [],
): string {
  const { id, tool, home } = guest;
  const snapshots = [...new Set(volumes.flatMap(({ volid }) => snapshotsOf(guest, volid)))];
  const current = volumes.filter(({ volid }) => volumesOf(guest).some((one) => one.volid === volid));
  const staying = current.filter(({ volid }) => snapshotsOf(guest, volid).length > 0);
  const removals = snapshots.map((name) => `${tool} delsnapshot ${id} ${name}`);
  const loss = snapshots.length > 0 ? ["this deletes snapshots for good, because they cannot move"] : [];
  const commands = [
    ...first,
    ...current.map((one) => moveVolumeCommand(guest, one, storage, { keepsSource: staying.includes(one) })),
    ...removals,
  ];
  const notes = [
    ...loss,
    ...(current.some(({ slot }) => tool === "pct" || slot.startsWith("tpm"))
      ? ["the guest must be stopped"]
      : []),
  ];
  const warning = notes.length > 0 ? ` (${notes.join(", and ")})` : "";
  const old = staying.map(({ volid }) => volid).join(", ");
  const rest = old && ` (afterwards, remove ${old} from the guest's unused disks)`;
  return `on ${home}${warning}: ${commands.join(" && ")}${rest}`;
}

/** A container's subvolume may have no size, and `pct move-volume` then asks LVM for a volume of 0 bytes. */
export function moveToThinAdvice(guest: GuestSetup, volume: GuestVolume, storage: string): string {
  if (guest.tool === "qm" || !/^0[KMGT]?$/.test(volume.options.get("size") ?? ""))
    return moveAdvice(guest, [volume], storage);
  const sizes = volumesOf(guest)
    .filter(({ storageId, role }) => storageId !== undefined && role !== "unused")
    .map(({ slot, options }) => {
      const path = options.get("mp");
      return `--${slot} ${quote(`${storage}:SIZE_IN_GIB${path ? `,mp=${path},backup=1` : ""}`)}`;
    });
  const note = `${volume.slot} has no size and cannot move, so first back up all of the container's volumes`;
  return `on ${guest.home} (${note}): pct restore NEW_VMID BACKUP ${sizes.join(" ")}`;
}

function backUp(target: string, otherwise?: string) {
  const fix = `back it up to a storage that ${target} can reach (tailmox help backups)`;
  return { fix: otherwise ? `${fix}. Or ${otherwise}` : fix, needsBackup: true } as const;
}

function thinAdvice(storages: readonly Section[], target: string) {
  const [own] = thinStoragesOn(storages, target);
  if (own) return { fix: `pvesm set ${own.id} --disable 0 --content ${contentWith(own, GUEST_DISKS)}` };
  return backUp(target, `create a thin pool on a spare disk of ${target} (Disks > LVM-Thin)`);
}

/** The pool from which the installer lets a host boot. It cannot be exported. */
const ROOT_POOL = "rpool";

/** Returns undefined if moving the disk to `best` is shorter, or if there is no way without another physical disk. */
function zfsAdvice(
  { storages, homes }: Storages,
  guest: GuestSetup,
  storage: Section,
  target: string,
  best: Section | undefined,
): string | undefined {
  const dataset = zfsPoolOf(storage) ?? "";
  const pool = poolOf(dataset);
  const theirs = storages.flatMap((one) => (isAvailableOn(one, target) && zfsPoolOf(one)) || []);
  const share = (own: string, taken: readonly string[]) => shareDataset(guest, storage, target, own, taken);
  if (theirs.some((one) => poolOf(one) === pool) && !(theirs.includes(dataset) && zfsPoolOf(best)))
    return share(dataset, theirs);
  if (zfsPoolOf(best)) return undefined;
  const guestsOn = (node: string) => [...homes.values()].filter((one) => one === node).length;
  for (const other of new Set(theirs.map(poolOf))) {
    const there = renamePool(storages, target, other, pool);
    const taken = theirs.map((one) => (poolOf(one) === other ? inPool(one, pool) : one));
    const here = renamePool(storages, guest.home, pool, other);
    if (there && !(here && guestsOn(guest.home) < guestsOn(target)))
      return `${there}; then ${share(dataset, taken)}`;
    if (here) return `${here}; then ${share(inPool(dataset, other), theirs)}`;
  }
  const [thin] = thinStoragesOn(storages, target);
  if (best || !thin || setting(thin, "nodes") !== target || guestsOn(target) > 0) return undefined;
  // A pool on a thin volume would hang the host when the thin pool runs full.
  const { vg, name } = thinPoolIn(thin);
  // ZFS refuses a mount point that is not empty, and rmdir finds that out while the thin pool still exists.
  const mountpoint = quote(`/${pool}`);
  return (
    `if the thin pool of ${target} is empty, ZFS can take its place. This destroys the pool, and does nothing while lvs lists ` +
    `a volume in it, such as an old disk, saved data or a replica, or while the directory ${mountpoint} is not empty. Run on ${target}: ` +
    `lvs --noheadings -o thin_count ${vg}/${name} | xargs | grep -qx 0 && ` +
    `mkdir -p ${mountpoint} && rmdir ${mountpoint} && ` +
    `lvremove ${vg}/${name} && pvesm remove ${thin.id} && lvcreate -y -l 95%FREE -n zfs ${vg} && ` +
    `zpool create -o ashift=12 -O compression=on ${quote(pool)} /dev/${vg}/zfs; only if that has destroyed and replaced the pool, ${share(dataset, [])}`
  );
}

/** For two nodes that have a pool of the same name. `taken` are the datasets that are storages of the target. */
function shareDataset(
  guest: GuestSetup,
  storage: Section,
  target: string,
  dataset: string,
  taken: readonly string[],
): string {
  const { home } = guest;
  if (!taken.includes(dataset) && (dataset.includes("/") || taken.length === 0)) {
    const create = `zfs create -p -o mountpoint=${mountpointOf(storage)} ${quote(dataset)} && `;
    return `on ${target}: ${dataset.includes("/") ? create : ""}${offer(storage, target)}`;
  }
  // Offering the storage would give the target's volumes two names, or need another mount point for its whole pool.
  const common = quote(`${dataset}/replicated`);
  const create = `zfs create -o mountpoint=/replicated ${common}`;
  const add = `pvesm add zfspool replicated --pool ${common} --sparse 1 --nodes ${home},${target}`;
  return `on ${target}: ${create}; then ${moveAdvice(guest, volumesOn(guest, storage), "replicated", [create, add])}`;
}

/** A storage's pool cannot be changed, so it is added again. While it is enabled, Proxmox would import the old name again. */
function renamePool(
  storages: readonly Section[],
  node: string,
  from: string,
  to: string,
): string | undefined {
  const on = (pool: string) =>
    storages.filter((one) => poolOf(zfsPoolOf(one) ?? "") === pool && isAvailableOn(one, node));
  const own = on(from);
  if (from === ROOT_POOL || on(to).length > 0 || own.some((one) => setting(one, "nodes") !== node))
    return undefined;
  const add = (one: Section) => {
    const kept = one.settings.filter(([key]) => key !== "pool" && key !== "mountpoint");
    const pool = quote(inPool(zfsPoolOf(one) ?? "", to));
    const options = kept.map(([key, value]) => `--${key} ${quote(value || "1")}`).join(" ");
    return `pvesm add zfspool ${one.id} --pool ${pool} --mountpoint ${mountpointOf(one)} ${options}`;
  };
  const isMountedByName = own.every((one) => mountpointOf(one) === quote(`/${zfsPoolOf(one)}`));
  const commands = [
    ...own.map(({ id }) => `pvesm set ${id} --disable 1`),
    `zpool export ${quote(from)}`,
    `zpool import ${quote(from)} ${quote(to)}`,
    ...(isMountedByName ? [`zfs set mountpoint=${quote(`/${from}`)} ${quote(to)}`] : []),
  ];
  const anew = own.flatMap((one) => [`pvesm remove ${one.id}`, add(one)]);
  return `rename the pool ${from} to ${to}, which keeps its data, but deletes the permissions that are set on its storages. If the export fails, enable them again with --disable 0. With the guests on it stopped, on ${node}: ${[...commands, ...anew].join(" && ")}`;
}

function inPool(dataset: string, pool: string): string {
  return pool + dataset.slice(poolOf(dataset).length);
}

function mountpointOf(storage: Section): string {
  return quote(setting(storage, "mountpoint") ?? `/${zfsPoolOf(storage)}`);
}

function offer(storage: Section, node: string): string {
  return `pvesm set ${storage.id} --nodes ${setting(storage, "nodes")},${node}`;
}
