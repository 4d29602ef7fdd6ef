/** Decides and records in which pool, and under which name, the target of a sync keeps each of the guest's disks. */

import { basename, dirname } from "node:path/posix";
import type { Cluster } from "../../cluster/cluster.ts";
import { otherPoolsFor } from "../../cluster/storages/other-pool.ts";
import { because } from "../../host/unattended.ts";
import {
  type Alias,
  aliasesIn,
  aliasesOfDisk,
  diskOfAlias,
  renamedAfter,
  type Storage,
  withPlace,
} from "../../pve/files/thin-storages.ts";
import { isReplicated, parseGuestConfig, replaceVolumes, volumesOf } from "../../pve/guests/config.ts";
import { type GuestSetup, readSetup } from "../../pve/guests/guest.ts";
import { datasetIn, ownerOfVolume, storageOf } from "../../pve/guests/storage.ts";
import {
  type Namesake,
  namesakesOf,
  replicaStorage,
  replicaStorages,
  thinPoolIn,
  twinName,
} from "../../pve/guests/storage-on-node.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { syncNode } from "../../pve/publish-address.ts";
import type { ReplicaId } from "../../pve/replication/jobs.ts";
import { editSavedConfigs } from "../../state/records/saved-configs.ts";
import { findLv, type Lv, listThin, lvPath } from "../../storage-tools/lvm/list.ts";
import { renameLv } from "../../storage-tools/lvm/lvm.ts";
import { guestOfDisk } from "../../storage-tools/volume-names.ts";
import { clashError, recordAliases, writeAliases } from "../aliases.ts";
import { allOf } from "./follow.ts";
import { PARTIAL_PREFIX } from "./layout.ts";
import { type Pair, readPair, readSyncPair, type Side } from "./pair.ts";
import { dataBytes, freeIn } from "./thin-space.ts";
import { SNAPSHOT_PREFIX } from "./volumes.ts";

/** Reads both sides of a sync, once each disk has its place on the target. Throws E_COPY_STORAGE or E_PVE_WRITE. */
export async function readPlacedPair(cluster: Cluster, id: ReplicaId): Promise<Pair> {
  const config = await cluster.config();
  const guest = await readSetup(config, id.guest);
  if (guest.home === id.target) return readPair(cluster, id);
  const [namesake] = namesakesOf(config.storages, guest);
  if (namesake?.alias) {
    await freeId(cluster, guest, namesake, namesake.alias, id.target);
    return readPlacedPair(cluster, id);
  }
  await recordAliases(config, guest, id.target);
  const pair = await readSyncPair(cluster, id);
  const chosen = choosePools(pair.guest, pair.source, pair.target);
  if (chosen.size > 0) await recordAliases(pair.config, pair.guest, id.target, chosen);
  // A target that has forgotten the aliases in a power failure could not tell whose data it has received.
  if (!Bun.deepEquals(config.storages, (await cluster.config()).storages)) await syncNode(pair.target.node);
  return chosen.size > 0 ? readPair(cluster, id) : pair;
}

/**
 * The storages for the disks that do not fit into the pool that `replicaStorage` gives them, by the features' name. A disk
 * of which the target has anything stays where it is.
 */
export function choosePools(guest: GuestSetup, source: Side, target: Side): Map<string, Storage> {
  const { storages, name: node } = target.store;
  const candidates = replicaStorages(storages, guest, node);
  if (candidates.length < 2) return new Map();
  const there = allOf(target).flatMap(({ disks }) => disks);
  const disks = volumesOf(guest).flatMap((volume) => {
    const { volid, slot, isCdrom } = volume;
    const [name, usual] = [datasetIn(storages, volid), replicaStorage(storages, guest, volid, node)];
    if (!name || !usual || isCdrom || !isReplicated(volume) || ownerOfVolume(volid) !== guest.id) return [];
    // A migration may have given it another name since, and saved data is found by the disk's alias too.
    const isThere =
      there.some((one) => one.slot === slot) ||
      target.store.lvs.some((one) => dirname(one.name) === dirname(name) && isNamedAfter(one.name, name));
    return isThere ? [] : { name, usual, bytes: dataBytes(source.store, name) };
  });
  const chosen = otherPoolsFor(disks, candidates, (storage, purpose) =>
    freeIn(target.store, storage, purpose),
  );
  return new Map([...chosen].map(([{ name }, storage]) => [name, storage]));
}

function isNamedAfter(name: string, disk: string): boolean {
  return renamedAfter(basename(name), basename(disk), "") !== undefined;
}

/**
 * A new volume has got the ID that another disk of the guest has on other nodes, so that disk gets a twin's name there.
 * Each step can be repeated, and the new volume has no features' name before the last one:
 *
 * 1. A second alias lets the nodes know the disk under both names.
 * 2. They rename its versions and its saved data. A disk itself is never renamed.
 * 3. The saved configurations, which may have been written there, get the disk's own ID.
 * 4. The first alias gives up these nodes.
 */
async function freeId(cluster: Cluster, guest: GuestSetup, namesake: Namesake, alias: Alias, target: string) {
  const config = await cluster.config();
  const { volid, storageId = "", first } = namesake;
  const [known, disk, storage] = [
    aliasesIn(config.storages),
    diskOfAlias(alias),
    storageOf(config.storages, volid),
  ];
  const names = [...alias.nodes].flatMap(([name, id]) => (id === storageId ? name : []));
  const lv = twinName(known, guest, disk);
  const refusal = (name: string, why: string) =>
    clashError(
      config,
      guest,
      namesake,
      name,
      `tailmox cannot rename the replica of ${first.slot}, because ${why}`,
    );
  const listOld = async (node: PveNode) => {
    const { lvs, pools } = await listThin(node);
    const pool = storage && findLv(pools, thinPoolIn(storage));
    if (!pool) throw refusal(node.name, `${node.name} lacks the thin pool of ${storageId}`);
    const old = lvs
      .filter((one) => one.vg === pool.vg && one.pool === pool.name)
      .flatMap((one) => {
        const to = renamedAfter(one.name, alias.lv, lv);
        return to === undefined ? [] : { ...one, to };
      });
    const used = old.find((one) => isInUse(one, alias.lv, node.name !== target));
    if (used)
      throw refusal(node.name, `${lvPath(used)} on ${node.name} is in use, or has not been saved yet`);
    return old;
  };
  const nodes = [];
  for (const name of names.filter((one) => config.members.has(one))) {
    if (name !== target && !(await cluster.isOnline(name))) throw refusal(name, `${name} is offline`);
    nodes.push(await cluster.node(name));
  }
  for (const node of nodes) await listOld(node);

  const places = new Map(aliasesOfDisk(known, disk).find(({ original }) => original)?.nodes);
  for (const name of names) places.set(name, storageId);
  const twin = { lv, storage: alias.storage, original: alias.lv, nodes: places };
  await writeAliases(config, `record a second name for ${first.slot} of guest ${guest.id}`, [twin]);
  for (const node of nodes) {
    await syncNode(node);
    await because(`guest ${guest.id} has got a second disk with the name ${alias.lv}`, async () => {
      for (const one of await listOld(node)) await renameLv(node, one, one.to);
    });
  }
  await editSavedConfigs(cluster.here, guest.id, (text) => withOwnId(text, volid, disk, first.volid));
  for (const node of nodes)
    if ((await listOld(node)).length > 0) throw refusal(node.name, `${node.name} is still working on it`);
  // The guest's node may have moved the disk since the last sync.
  let aliases = withPlace([alias, twin], disk, guest.home, first.volid);
  for (const name of names) aliases = withPlace(aliases, disk, name, `${storageId}:${lv}`);
  await writeAliases(
    await cluster.config(),
    `give ${volid} to ${namesake.slot} of guest ${guest.id}`,
    aliases,
  );
  for (const node of nodes) await syncNode(node);
}

/** A configuration may name a disk or Proxmox's snapshot of it, and a sync to another node may be writing a copy. */
function isInUse({ name, isOpen }: Lv, disk: string, mayBeReceiving: boolean): boolean {
  const isProxmox = guestOfDisk(name) !== undefined || name.startsWith(`${SNAPSHOT_PREFIX}${disk}_`);
  return isOpen || isProxmox || (mayBeReceiving && name.startsWith(PARTIAL_PREFIX));
}

/** A configuration that also has another ID of the disk was saved after the new volume had been added. */
function withOwnId(text: string, taken: string, disk: string, present: string): string {
  if (volumesOf(parseGuestConfig(text)).some(({ volid }) => volid === disk || volid === present)) return text;
  return replaceVolumes(text, (volid) => (volid === taken ? disk : volid));
}
