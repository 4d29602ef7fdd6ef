/** Deletes replicas and unfinished initial syncs, but never a version that may have data of its own. */

import type { Cluster } from "../../cluster/cluster.ts";
import { replaceVolumes } from "../../pve/guests/config.ts";
import { datasetIn } from "../../pve/guests/storage.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { findJob } from "../../pve/replication/jobs.ts";
import type { InitialSync } from "../../state/records/initial-syncs.ts";
import { renameLv } from "../../storage-tools/lvm/lvm.ts";
import { guestOfDisk, shownName } from "../../storage-tools/volume-names.ts";
import type { Discarded, Removal, RemovalPlan } from "../replicas.ts";
import { disksIn } from "./basis.ts";
import { allOf } from "./follow.ts";
import { isLinked } from "./history.ts";
import { findIrreplaceable } from "./last-replica.ts";
import { involves, isAmong, versionName } from "./layout.ts";
import { hasDisksIn, readPair, readSide } from "./pair.ts";
import {
  deleteVersion,
  lvOf,
  readStore,
  readVersionConfig,
  type StoredVersion,
  writeVersionConfig,
} from "./store.ts";
import { dataBytes } from "./thin-space.ts";

export async function planRemoval(cluster: Cluster, removal: Removal, node: PveNode): Promise<RemovalPlan> {
  const { source, onSource, onTarget, others } = await classify(cluster, removal, node);
  return {
    replicas: volumesOf(onTarget).map((name) => ({
      name: shownName(name),
      used: dataBytes(source.store, name),
      origin: undefined,
    })),
    others,
    isEmpty: onSource.length + onTarget.length === 0 && !removal.queued && !removal.job,
    async apply() {
      const now = await classify(cluster, removal, node, others.length > 0);
      // The source's versions go last, because they prove what the target's are.
      await deleteVersion(node, ...now.onTarget);
      await deleteVersion(removal.source, ...now.onSource);
      return now.others;
    },
  };
}

/** `isSpared` means that the plan has said that the replica stays. */
async function classify(cluster: Cluster, removal: Removal, node: PveNode, isSpared = false) {
  const { guest } = removal;
  const home = (await cluster.config()).homes.get(guest);
  const [source, target] = await Promise.all([readSide(removal.source, guest), readSide(node, guest)]);
  const pair = home === undefined || home === node.name ? undefined : await readPair(cluster, removal);
  const disks = target.store.lvs.filter(({ name }) => guestOfDisk(name) === guest);
  const lacksDisks = pair !== undefined && !hasDisksIn(pair.source.store, pair.guest);
  const isReplica =
    !isSpared &&
    pair !== undefined &&
    !lacksDisks &&
    !target.versions.some((one) => one.isHeld || one.disks.some((disk) => isLinked(disk, disks))) &&
    !(await findIrreplaceable(pair));
  return {
    source,
    onSource: (lacksDisks ? source.unfinished : allOf(source)).filter((one) => involves(one, node.name)),
    onTarget: isReplica ? allOf(target) : target.unfinished,
    others: isReplica ? [] : volumesOf(target.versions).map((name) => `the replica of ${shownName(name)}`),
  };
}

function volumesOf(versions: readonly StoredVersion[]): string[] {
  return [...new Set(versions.flatMap(({ disks }) => disks.map(({ volume }) => volume)))];
}

/** A complete version stays on the target, where it is a replica like any other. */
export async function discardSync(cluster: Cluster, sync: InitialSync, extent: Discarded): Promise<boolean> {
  const { here } = cluster;
  const config = await cluster.config();
  const select = (versions: readonly StoredVersion[]) =>
    versions
      .filter(({ takenOn, takenFor }) => takenOn === here.name && takenFor === sync.target)
      .map((one) => ({
        ...one,
        disks: one.disks.filter(({ volume }) => !("only" in extent) || extent.only.includes(volume)),
      }))
      .filter(({ disks }) => disks.length > 0);
  const own = select(allOf(await readSide(here, sync.guest)));
  const isBaseWanted =
    "only" in extent ||
    findJob(config, sync) !== undefined ||
    findJob(config, { ...sync, target: here.name }) !== undefined;
  const isGone = !config.members.has(sync.target);
  // The snapshots must not keep growing while the target is off.
  if (isGone || !isBaseWanted) await deleteVersion(here, ...own);
  if (isGone || (own.length === 0 && sync.sent.length === 0)) return true;
  if (!(await cluster.isOnline(sync.target))) return false;
  const target = await readSide(await cluster.node(sync.target), sync.guest);
  await deleteVersion(target.node, ...select(target.unfinished));
  if (isBaseWanted) await deleteVersion(here, ...own.filter((one) => !isAmong(target.versions, one)));
  return true;
}

/** Two guests have had one VMID, so only the versions with the history of this volume are renamed. */
export async function renumber(
  home: PveNode,
  nodes: readonly PveNode[],
  old: string,
  renamed: string,
): Promise<void> {
  const store = await readStore(home);
  const live = store.lvs.filter(({ name }) => name === renamed);
  const histories = disksIn(store).flatMap((disk) => (isLinked(disk, live) ? disk.version.history : []));
  for (const node of [...nodes, home]) {
    const own = await readStore(node);
    for (const { volume, lv, version, isPartial } of disksIn(own)) {
      if (volume !== old || isPartial || !histories.includes(version.history)) continue;
      const text = await readVersionConfig(node, version);
      const rename = (volid: string) => (datasetIn(own.storages, volid) === old ? shownName(renamed) : volid);
      if (text !== undefined) await writeVersionConfig(node, version, replaceVolumes(text, rename));
      await renameLv(node, lvOf(lv), own.lvNameOf(versionName(renamed, version.name)));
    }
  }
}
