/**
 * A replica on LVM-thin is only versions, so a guest's disk on a node that does not own the guest is always left over.
 * No sync writes to it, and it needs no hold. It becomes saved data where it is, together with Proxmox's snapshots of it.
 * The node's versions stay, and the next sync builds on them.
 */

import { dirname } from "node:path/posix";
import { isMigratingWith } from "../../activity/read.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { clock } from "../../host/clock.ts";
import { because } from "../../host/unattended.ts";
import { readAttachedDatasets } from "../../pve/guests/attached.ts";
import { isReplicated, volumesOf } from "../../pve/guests/config.ts";
import { configPath, findSetup, type GuestSetup } from "../../pve/guests/guest.ts";
import { datasetIn, datasetsIn } from "../../pve/guests/storage.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { findJob, hasThinJob } from "../../pve/replication/jobs.ts";
import { readFailovers, readOpenFailovers } from "../../state/records/failover-file.ts";
import { dueStart, type Failover, oldDisksOf } from "../../state/records/failovers.ts";
import { isBeingHandedOver } from "../../state/records/migration.ts";
import { whyUnusable } from "../../storage-tools/lvm/health.ts";
import type { Lv } from "../../storage-tools/lvm/list.ts";
import { removeLvs, renameLv, snapshotLvs } from "../../storage-tools/lvm/lvm.ts";
import { differingBytes, unsharedBytes } from "../../storage-tools/lvm/transfer.ts";
import { guestOfDisk, isCloudInitName, isThin } from "../../storage-tools/volume-names.ts";
import { savedName, volumeOf } from "../names.ts";
import {
  type Difference,
  readLeftDatasets,
  returnAdvice,
  type Sides,
  type Stranded,
} from "../unreplicated.ts";
import type { SavedScope, Scope } from "../volume.ts";
import { isDamaged } from "./basis.ts";
import { presentHistory } from "./history.ts";
import { DAMAGED_TAG, fieldsOf, replicaIn, unfinishedIn, versionName, versionsIn } from "./layout.ts";
import { readScope, readThin, type ThinNode } from "./pools.ts";
import { PROMOTING_PREFIX } from "./promote.ts";
import { assertUnused, type Fork, keepSnapshots, keepVolume, savedOn } from "./saved.ts";
import {
  deleteVersion,
  lvOf,
  pruneVersions,
  readStore,
  type StoredDisk,
  type StoredVersion,
  storeOf,
} from "./store.ts";
import { areLinked, replicaOn, SNAPSHOT_PREFIX, snapshotsOf, versionsOn } from "./volumes.ts";

/** The guests of other nodes that have to be compared here although nothing protects their volumes, each with its pools. */
export async function findLeftOver(config: ClusterConfig, node: PveNode): Promise<Map<string, string[]>> {
  const thin = await readThin(node);
  const found = new Map<string, string[]>();
  for (const guest of new Set(
    [...thin.volumes.keys()].flatMap((name) => guestOfDisk(finalName(name)) ?? []),
  )) {
    const names =
      config.homes.get(guest) === node.name ? [] : await readUncompared(config, node, thin, guest);
    if (names.length > 0) found.set(guest, [...new Set(names.map(dirname))]);
  }
  return found;
}

/** Without a record, a volume is ours to save only if it is, or was, one that tailmox replicates. */
async function readUncompared(config: ClusterConfig, node: PveNode, thin: ThinNode, guest: string) {
  const setup = hasThinJob(config, guest) && (await findSetup(config, guest));
  const replicated = [
    ...versionsOn(thin, guest).flatMap(({ disks }) => disks.map(({ volume }) => volume)),
    ...(setup ? datasetsIn(config, setup) : []),
  ];
  if (replicated.length === 0) return [];
  const names = [...(await readLeftOver(config, node, thin, guest)).keys()];
  return names.filter((name) => replicated.includes(finalName(name)) && !isCloudInitName(name));
}

function finalName(name: string): string {
  return name.replace(`/${PROMOTING_PREFIX}`, "/");
}

/** The guest's volumes on a node, except those that wait there under their own names, or that another guest uses. */
async function readLeftOver(config: ClusterConfig, node: PveNode, thin: ThinNode, guest: string) {
  const own = [...thin.volumes].filter(([name]) => guestOfDisk(finalName(name)) === guest);
  if (own.length === 0) return new Map<string, Lv>();
  const [left, attached, records] = await Promise.all([
    readLeftDatasets(config, guest, node.name),
    readAttachedDatasets(config, guest, node.name),
    readFailovers(config.here, guest),
  ]);
  const isOldDisk = (name: string, { createdMs }: Lv) =>
    records
      .filter(({ fromNode, takenMs }) => fromNode === node.name && createdMs <= takenMs)
      .some((one) => oldDisksOf(one).some((volid) => datasetIn(config.storages, volid) === name));
  return new Map(
    own.filter(([name, lv]) => !left.includes(name) && !attached.has(name) && !isOldDisk(name, lv)),
  );
}

const MIGRATING = "the guest is migrating";

export async function compare(
  sides: Sides,
  scope: Scope,
  setup: GuestSetup | undefined,
): Promise<Difference | Stranded | string> {
  const { config, failed, home } = sides;
  const { guest } = scope;
  // A listing takes LVM's lock, for which the handover would have to wait while its guest is off.
  if (await isBeingHandedOver(config.here, guest)) return MIGRATING;
  const thin = await readScope(failed, scope);
  const names = await readUncompared(config, failed, thin, guest);
  if (names.length === 0) return { hasData: false, copiedMs: clock.now(), receivedMs: undefined };
  if (await isBeingHandedOver(config.here, guest)) return MIGRATING;
  const live = home && (await readScope(home, scope));
  const why = await whyInUse(sides, guest);
  if (why) return why;
  const stranded = setup && live && whyStranded(setup, failed, thin, live);
  if (stranded) return { stranded };
  const times = names.flatMap((name) => (live && forkOf(name, thin, live)?.timeMs) || []);
  return { hasData: true, copiedMs: Math.min(clock.now(), ...times), receivedMs: undefined };
}

/** Call this after listing the volumes. Whatever brings a guest to a node announces that before it creates any. */
async function whyInUse({ cluster, failed, home }: Sides, guest: string): Promise<string | undefined> {
  const records = await readOpenFailovers(cluster.here, guest);
  if (records.some((one) => dueStart(one)?.confirmed?.on === failed.name && one.fromNode === home?.name))
    return `a failover is about to start the guest on ${failed.name}`;
  const setup = await findSetup(await cluster.config(), guest);
  // The list of guests lags behind the move of a configuration.
  if (setup?.home !== home?.name || setup?.settings.size === 0) return "the guest is changing nodes";
  if (setup?.settings.get("lock") !== "migrate") return undefined;
  if (await isMigratingWith(cluster, failed, setup)) return MIGRATING;
  const hasStayed = (await cluster.here.text(configPath(setup, setup.home))) !== undefined;
  return hasStayed ? undefined : "the guest is changing nodes";
}

/** HA or the owner may have moved the configuration to a node on which Proxmox finds no disks. */
function whyStranded(guest: GuestSetup, failed: PveNode, old: ThinNode, live: ThinNode): string | undefined {
  const names = guest.disks.flatMap(({ dataset = "" }) => (old.volumes.has(dataset) ? dataset : []));
  const isHalfPromoted = [...live.volumes.keys()].some(
    (one) => one !== finalName(one) && names.includes(finalName(one)),
  );
  const hasDisks = guest.disks.some(({ dataset = "" }) => live.volumes.has(dataset));
  if (names.length === 0 || (hasDisks && !isHalfPromoted)) return undefined;
  return `its node ${guest.home} has none of its disks (${returnAdvice(guest, failed.name)})`;
}

/**
 * The version from which a left-over disk and the guest's own have both continued. It `isExact` if LVM still knows that
 * the guest's disk has had that very content. A volume that merely has the name of a disk has none.
 */
function forkOf(
  name: string,
  old: ThinNode,
  live: ThinNode,
): (Required<Fork> & { isExact: boolean }) | undefined {
  const [lv, running] = [old.volumes.get(name), live.volumes.get(name)];
  if (!lv || !running) return undefined;
  const copiesOn = (node: ThinNode) =>
    versionsOn(node, guestOfDisk(name)).flatMap(({ disks, timeMs }) =>
      disks.flatMap(({ volume, guid, lv: { stored } }) =>
        volume === name ? { guid, timeMs, lv: stored } : [],
      ),
    );
  const [own, theirs] = [copiesOn(old), copiesOn(live)];
  const isRolledBack = lv.origin?.startsWith(`${SNAPSHOT_PREFIX}${lv.name}_`);
  if (!isRolledBack && !own.some((one) => areLinked(one.lv, lv))) return undefined;
  const shared = own.flatMap((one) => {
    const other = theirs.find(({ guid }) => guid === one.guid);
    return other
      ? { ...one, isExact: areLinked(other.lv, running) && !other.lv.tags.includes(DAMAGED_TAG) }
      : [];
  });
  return shared.findLast(({ isExact }) => isExact) ?? shared.at(-1);
}

export async function saveChanges(sides: Sides, failover: Failover): Promise<boolean> {
  const { config, failed, home } = sides;
  const { guest } = failover;
  const [thin, live] = await Promise.all([readScope(failed, failover), home && readScope(home, failover)]);
  // LVM would rename the disks in a failed pool, but they could not be read, and the resumed jobs would only fail.
  const [trouble] = failover.pools.flatMap((name) => {
    const pool = thin.pools.get(name);
    return (pool && whyUnusable(pool, failed.name)) ?? [];
  });
  if (trouble) throw new Error(trouble);
  // An older /etc/pve may have brought back the record of an earlier save. The comparison opens a new one.
  const all = [...(await readLeftOver(config, failed, thin, guest))].filter(
    ([name]) => !thin.volumes.has(savedName(failover, name)),
  );
  const saved = savedOn(failed.name, thin, failover).map(({ dataset }) => volumeOf(dataset));
  for (const name of saved.filter((one) => !thin.volumes.has(one)))
    await keepSnapshots(failed, thin, name, savedName(failover, name));
  if (all.length === 0) return false;

  const setup = await findSetup(config, guest);
  const why = (await whyInUse(sides, guest)) ?? (setup && live && whyStranded(setup, failed, thin, live));
  if (why) throw new Error(why);
  await assertUnused(
    failed,
    all.map(([, lv]) => lv),
  );
  // Proxmox generates a cloud-init drive at each start, and no guest has written to a provisional volume.
  const worthless = all.filter(([name]) => isCloudInitName(name) || name !== finalName(name));
  const disks = all
    .filter((one) => !worthless.includes(one))
    .map(([name, lv]) => ({ name, lv, fork: live && forkOf(name, thin, live) }));
  // Changes can become live again only together with the other disks as they were then.
  let isUnchanged =
    saved.length === 0 &&
    disks.every(({ name, fork }) => fork?.isExact && snapshotsOf(thin, name).size === 0);
  for (const { lv, fork } of disks)
    isUnchanged &&= fork !== undefined && (await isEqual(failed, lv, fork.lv));
  if (isUnchanged && (await whyInUse(sides, guest))) return true;
  await removeLvs(
    failed,
    (isUnchanged ? all : worthless).map(([, lv]) => lv),
  );
  for (const { name, fork } of isUnchanged ? [] : disks) {
    await keepVolume(failed, thin, name, savedName(failover, name), fork);
    await keepSnapshots(failed, thin, name, savedName(failover, name));
  }
  return true;
}

function isEqual(node: PveNode, lv: Lv, other: Lv): Promise<boolean> {
  return differingBytes(node, lv, other).then(
    (bytes) => bytes === 0,
    () => false,
  );
}

/** The versions are a replica already. The job only has to learn how old it is, and is due if it lacks a disk. */
export async function turnIntoReplica(
  { cluster, config, failed, home }: Sides,
  failover: Failover,
): Promise<void> {
  const { guest } = failover;
  if (!config.homes.has(guest)) return retireOfDeleted(failed, failover);
  const job = findJob(config, { guest, target: failed.name });
  if (!job && failover.pools.some(isThin)) return dropOlderSyncs(failed, guest);
  if (!home || job?.kind !== "thin" || job.isEnabled) return;
  const replica = replicaOn(await readThin(failed), guest);
  const syncedMs = replica?.timeMs ?? 0;
  await cluster.replication.reverse(home, job, Math.floor(Math.min(syncedMs, failover.copiedMs) / 1000));
  // A live migration just before the failure may have given the disks other names.
  const setup = await findSetup(config, guest);
  const names = (setup ? volumesOf(setup) : [])
    .filter((one) => !one.isCdrom && isReplicated(one))
    .flatMap(({ volid }) => datasetIn(config.storages, volid) ?? []);
  if (names.some((name) => !replica?.disks.some(({ volume }) => volume === name)))
    await cluster.replication.scheduleNow(home, job.id);
}

/**
 * A node that has failed during a sync has both that sync and its base. If its job has followed the guest to another node, as
 * after a recovery by HA, no later sync deletes the base.
 */
async function dropOlderSyncs(node: PveNode, guest: string): Promise<void> {
  const syncs = versionsIn((await readStore(node)).lvs, guest).filter(({ kind }) => kind === "sync");
  const replica = syncs.at(-1);
  // Either side of a failed comparison may be the right one.
  if (!replica || syncs.some(isDamaged)) return;
  const older = syncs.filter((one) => one !== replica && one.history === replica.history);
  await because(`this node has a newer sync of guest ${guest}`, () => pruneVersions(node, older, replica));
}

/**
 * No job will ever replace the syncs of a deleted guest, so they would hold its space even after its saved disks have
 * been deleted. They go only if those disks continue the newest of them, and therefore have all of its data.
 */
async function retireOfDeleted(node: PveNode, record: SavedScope): Promise<void> {
  const store = await readStore(node);
  const saved = savedOn(node.name, store, record).flatMap(({ dataset }) => store.volumes.get(dataset) ?? []);
  const replica = replicaIn(store.lvs, record.guest);
  if (replica?.disks.every(({ lv }) => saved.some((disk) => areLinked(lvOf(lv), disk))))
    await retireVersions(node, record, [replica.history]);
}

/** Whether the guest that has the VMID now does not continue the node's replica. */
export async function isReplaced(cluster: Cluster, node: PveNode, guest: string): Promise<boolean> {
  const [setup, thin] = await Promise.all([findSetup(await cluster.config(), guest), readThin(node)]);
  const replica = replicaOn(thin, guest);
  if (!setup || !replica) return false;
  return (
    (await presentHistory(await cluster.node(setup.home), setup, [replica], { others: [node] })) === undefined
  );
}

/** Makes saved data of a whole replica and its points. Without `volumes`, it finishes an interrupted call. */
export async function setAside(node: PveNode, record: SavedScope, volumes: readonly string[]): Promise<void> {
  const store = storeOf(await readScope(node, record));
  const replica = volumes.length > 0 ? replicaIn(store.lvs, record.guest) : undefined;
  for (const { volume, lv } of replica?.disks ?? []) {
    const [name, origin] = [savedName(record, volume), lvOf(lv)];
    if (store.volumes.has(name)) continue;
    const bytes = await unsharedBytes(node, origin).catch(() => lv.sizeBytes);
    const tags = [`tmx.bytes=${bytes}`, `tmx.history=${replica?.history}`, `tmx.sync=${replica?.name}`];
    await snapshotLvs(node, [{ name: store.lvNameOf(name), origin, as: "sealed", tags }]);
  }
  const after = await readStore(node);
  const histories = savedOn(node.name, after, record)
    .flatMap(({ dataset }) => after.volumes.get(dataset) ?? [])
    .flatMap((lv) => fieldsOf(lv).history ?? []);
  await retireVersions(node, record, histories);
}

/** Gives the restore points of these histories to the saved data, and deletes their other versions. */
async function retireVersions(
  node: PveNode,
  record: SavedScope,
  histories: readonly string[],
): Promise<void> {
  const store = await readStore(node);
  const saved = savedOn(node.name, store, record).map(({ dataset }) => dataset);
  // The replica is last, so that no older sync takes its place after an interruption.
  const old = [...unfinishedIn(store.lvs, record.guest), ...versionsIn(store.lvs, record.guest)].filter(
    ({ history }) => histories.includes(history),
  );
  const isKept = ({ kind }: StoredVersion, { isPartial, volume }: StoredDisk) =>
    kind === "point" && !isPartial && saved.includes(savedName(record, volume));
  for (const version of old)
    for (const { volume, lv } of version.disks.filter((disk) => isKept(version, disk)))
      await renameLv(node, lvOf(lv), store.lvNameOf(versionName(savedName(record, volume), version.name)));
  await deleteVersion(
    node,
    ...old.map((one) => ({ ...one, disks: one.disks.filter((disk) => !isKept(one, disk)) })),
  );
}
