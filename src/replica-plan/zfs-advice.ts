/** The ways to give two nodes the same ZFS storage, which is what Proxmox's replication needs. */

import { quote } from "../host/ssh.ts";
import { type Section, setting } from "../pve/files/section-file.ts";
import { isThinStorage } from "../pve/files/thin-storages.ts";
import { isReplicated, volumesOf } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { isAvailableOn, zfsPoolOf } from "../pve/guests/storage.ts";
import { thinStoragesOn } from "../pve/guests/storage-on-node.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import { poolOf } from "../storage-tools/volume-names.ts";
import { moveAdvice } from "./move-advice.ts";

type Storages = Pick<ClusterConfig, "storages" | "homes">;

/** The pool from which the installer lets a host boot. It cannot be exported. */
const ROOT_POOL = "rpool";

/** Returns undefined if moving the disk to `best` is shorter, or if there is no way without another physical disk. */
export function zfsAdvice(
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
  return undefined;
}

/** What replaces the empty thin pool of a node by a ZFS pool, which then has `storage` like the guest's node. */
export interface Conversion {
  readonly node: string;
  readonly thin: Section;
  readonly storage: Section;
}

/** The configuration cannot show that the pool is empty. Whoever converts it has to check that. */
export function conversionOf(
  { storages, homes }: Storages,
  storage: Section,
  node: string,
): Conversion | undefined {
  const [thin] = thinStoragesOn(storages, node);
  const pool = poolOf(zfsPoolOf(storage) ?? "");
  const hasPool = storages.some((one) => isAvailableOn(one, node) && poolOf(zfsPoolOf(one) ?? "") === pool);
  // The guests of any other thin pool may need this one for their replicas.
  const isUnused =
    storages.filter(isThinStorage).every((one) => setting(one, "nodes") === node) &&
    ![...homes.values()].includes(node);
  return thin && isUnused && !hasPool ? { node, thin, storage } : undefined;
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
  const own = volumesOf(guest).filter(
    (one) => one.storageId === storage.id && !one.isCdrom && isReplicated(one),
  );
  const common = quote(`${dataset}/replicated`);
  const create = `zfs create -o mountpoint=/replicated ${common}`;
  const add = `pvesm add zfspool replicated --pool ${common} --sparse 1 --nodes ${home},${target}`;
  return `on ${target}: ${create}; then ${moveAdvice(guest, own, "replicated", [create, add])}`;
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
  const recreate = own.flatMap((one) => [`pvesm remove ${one.id}`, add(one)]);
  return `rename the pool ${from} to ${to}, which keeps its data, but deletes the permissions that are set on its storages. If the export fails, enable them again with --disable 0. With the guests on it stopped, on ${node}: ${[...commands, ...recreate].join(" && ")}`;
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
