/** Says for each dataset and snapshot of ours what it is, and how the owner frees it. */

import { dirname } from "node:path/posix";
import type { Cluster } from "../../cluster/cluster.ts";
import { quote } from "../../host/ssh.ts";
import { unix } from "../../host/unix-text.ts";
import { readAttachedDatasets } from "../../pve/guests/attached.ts";
import { readSetup } from "../../pve/guests/guest.ts";
import { datasetsIn, otherPoolsOf } from "../../pve/guests/storage.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { findJob, jobsOf } from "../../pve/replication/jobs.ts";
import { isOpen } from "../../state/records/failovers.ts";
import { REPLICATED_FILE } from "../../state/records/hold-units.ts";
import { type HeldGuest, readHolds } from "../../state/records/holds.ts";
import { guestOfDisk, isFileSystem, parseVolume, vmidIn } from "../../storage-tools/volume-names.ts";
import { isUnchangedReplica } from "../../storage-tools/zfs/compare.ts";
import type { Dataset, Snapshot } from "../../storage-tools/zfs/datasets.ts";
import {
  HOLD_TAG,
  initialSyncPrefix,
  isBarrier,
  parseJobSnapshot,
  pointName,
  runTime,
} from "../../storage-tools/zfs/names.ts";
import {
  advice,
  adviceByName,
  adviceForPoints,
  adviceForRecord,
  adviceForReplica,
  adviceForSaved,
  COMPARE,
  cancelSync,
  destroy,
  hasSecondGuestNote,
  type NamedVolume,
  type Records,
  readRecords,
  summed,
  withFreed,
} from "../advice.ts";
import type { FootprintAdvice, FootprintItem } from "../footprint.ts";
import { isClonedDataset } from "./clones.ts";
import { freedByNames } from "./freed.ts";
import { restorableAmong } from "./lineage.ts";
import { isHeldBarrier } from "./volumes.ts";

export async function footprint(
  cluster: Cluster,
  node: PveNode,
  measureWithinMs?: number,
): Promise<FootprintItem[]> {
  const facts = await readFootprintFacts(cluster, node);
  const parts = facts.volumes.flatMap((volume) => {
    const whole = adviceForVolume(facts, volume);
    const isSaved = whole?.kind === "saved";
    const snapshots = (isSaved ? [] : volume.snapshots).flatMap((one) => {
      const name = `${volume.name}@${one.name}`;
      const advice = adviceForSnapshot(facts, volume, one);
      return advice ? { advice, name, bytes: one.used ?? 0, isHeld: one.isHeld } : [];
    });
    const isHeld = isSaved && volume.snapshots.some((one) => one.isHeld);
    return whole
      ? [{ advice: whole, name: volume.name, bytes: volume.used, isHeld }, ...snapshots]
      : snapshots;
  });
  const items = summed(parts);
  if (measureWithinMs === undefined) return items;
  const tree = new Map(facts.volumes.map((one) => [one.name, one]));
  const sets = items.map(({ names }) => names);
  return withFreed(items, () => freedByNames(node, tree, sets));
}

function adviceForVolume(facts: FootprintFacts, volume: Volume): FootprintAdvice | undefined {
  const { guest, role } = volume;
  const named = adviceByName(facts, volume);
  if (named) return named;
  // Until it has been compared, it may have the guest's last changes.
  const isCompared =
    !volume.snapshots.some(isHeldBarrier) &&
    !facts.failovers.some((one) => one.guest === guest && one.fromNode === facts.node && isOpen(one));
  if (!role || !isCompared) return undefined;
  if (role === "orphan")
    return destroy(
      "former-replica",
      `an old disk of guest ${guest}, whose data may exist nowhere else`,
      volume,
    );
  if (role === "partial replica") return cancelSync(guest, facts.node);
  return adviceForReplica(guest, facts.node, role === "replica");
}

function adviceForSnapshot(
  facts: FootprintFacts,
  volume: Volume,
  snapshot: Snapshot,
): FootprintAdvice | undefined {
  const { node, config, failovers } = facts;
  const { guest } = volume;
  const { name, guid, isHeld } = snapshot;
  const path = `${volume.name}@${name}`;
  const record = failovers.find(
    (one) =>
      one.savedDisks.some(({ origin }) => origin === guid) || (isHeld && one.guest === guest && isOpen(one)),
  );
  if (record) return adviceForRecord(record);
  if (isHeld && isBarrier(snapshot)) {
    const reason = facts.holds.find((one) => one.guest === guest)?.reason;
    const what = `the protection of what guest ${guest} may not have replicated${reason ? `, which stays because ${reason}` : ""}`;
    return advice("hold", what, "release it safely, bring all nodes online, and run", COMPARE);
  }
  const isOwn = config.homes.get(guest) === node;
  const target = [...config.members.keys()].find((one) => name.startsWith(initialSyncPrefix(one)));
  if (isOwn && target && target !== node) return cancelSync(guest, target);
  const clone = facts.volumes.find(({ origin }) => origin === path);
  // On a standalone host, saved data without a record is deleted with zfs, which releases no hold.
  if (clone && parseVolume(clone.name)?.kind === "saved" && isHeld && config.members.size > 0)
    return adviceForSaved(facts, clone);
  if (isHeld) {
    const command = `zfs release ${HOLD_TAG} ${quote(path)}`;
    return advice("hold", "a hold that no record explains", "let its snapshot be deleted", command);
  }
  if ((isOwn || volume.role === "replica") && pointName(snapshot) !== undefined)
    return adviceForPoints(guest, isOwn);
  const job = parseJobSnapshot(name)?.job;
  if (!isOwn || clone || job === undefined || jobsOf(config).some(({ id }) => id === job)) return undefined;
  const what = `the snapshot from which the removed replication job ${job} could resume`;
  return advice("snapshots", what, "delete it", `zfs destroy ${quote(path)}`);
}

interface Volume extends Dataset, NamedVolume {
  /** An "orphan" was replicated once, but `tailmox replicate --remove` would leave it, because it may have data of its own. */
  readonly role: "replica" | "former replica" | "partial replica" | "orphan" | undefined;
}

interface FootprintFacts extends Records {
  readonly volumes: readonly Volume[];
  readonly holds: readonly HeldGuest[];
}

async function readFootprintFacts(cluster: Cluster, node: PveNode): Promise<FootprintFacts> {
  const records = await readRecords(cluster, node.name);
  const { config } = records;
  // A pool may still have holds after its storage was removed.
  const earlier = (await node.text(REPLICATED_FILE))?.match(unix(/(?<=^pool ).+/gm)) ?? [];
  const pools = [...otherPoolsOf(config, []), ...earlier];
  const names = (await node.zfs.names(pools)).filter((name) => pools.includes(dirname(name)));
  const [datasets, holds] = await Promise.all([node.zfs.selected(names), readHolds(node)]);
  const volumes: Volume[] = [];
  for (const dataset of datasets.values()) {
    const guest = parseVolume(dataset.name)?.guest ?? vmidIn(dataset.name) ?? "";
    const isDisk = guestOfDisk(dataset.name) !== undefined;
    const role = isDisk ? await roleOf(cluster, config, node.name, guest, dataset) : undefined;
    const tool = isFileSystem(dataset.name) ? "pct" : "qm";
    // `destroy` in ../advice.ts gives this command together with its warning.
    const deletion = `zfs destroy -r ${quote(dataset.name)}`;
    volumes.push({
      ...dataset,
      guest,
      role,
      tool,
      removal: deletion,
      ownSnapshots: restorableAmong(dataset.name, dataset.snapshots).flatMap(({ kind, name }) =>
        kind === "other" ? name : [],
      ),
      isSecondGuest:
        isDisk && (await hasSecondGuestNote(records, guest)) && (await isClonedDataset(node, dataset.name)),
    });
  }
  return { ...records, volumes, holds };
}

async function roleOf(
  cluster: Cluster,
  config: ClusterConfig,
  node: string,
  guest: string,
  volume: Dataset,
): Promise<Volume["role"]> {
  const home = config.homes.get(guest);
  if (home === node) return undefined;
  const wasSent = ({ name }: Snapshot) => name.startsWith(initialSyncPrefix(node));
  const isComplete = volume.snapshots.some(runTime);
  if (!isComplete && volume.token === undefined && !volume.snapshots.some(wasSent)) return undefined;
  if (home === undefined || !datasetsIn(config, await readSetup(config, guest)).includes(volume.name))
    // Another guest may use it under its old name.
    return (await readAttachedDatasets(config, guest)).has(volume.name) ? undefined : "orphan";
  if (findJob(config, { guest, target: node })) return "replica";
  if (!isComplete) return "partial replica";
  if (!(await cluster.isOnline(home))) return "former replica";
  const original = (await (await cluster.node(home)).zfs.selected([volume.name])).get(volume.name);
  // A guest whose node lacks the disk has no other.
  return original && (isUnchangedReplica(original, volume, wasSent) ? "former replica" : "orphan");
}
