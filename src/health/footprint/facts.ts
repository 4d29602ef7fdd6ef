/** What tailmox keeps in a node's pools. ZFS says what exists, and the records say only what it belongs to. */

import { basename, dirname } from "node:path/posix";
import { unix } from "../../host/unix-text.ts";
import type { Cluster } from "../../model/cluster.ts";
import { readFailovers } from "../../model/records/failover-file.ts";
import type { FailoverRecord } from "../../model/records/failovers.ts";
import { type HeldGuest, readHolds } from "../../model/records/holds.ts";
import { REPLICATED_FILE } from "../../model/records/protection.ts";
import { RESTORES_STATE, type RestoreRecord } from "../../model/records/restores.ts";
import { type DataSwitch, readOpenSwitches } from "../../model/records/switches.ts";
import { readAttachedDatasets } from "../../pve/guests/attached.ts";
import { allVolumesOf } from "../../pve/guests/config.ts";
import { configPath, readSetup } from "../../pve/guests/guest.ts";
import { datasetIn, zfsPoolOf } from "../../pve/guests/storage.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { findJob } from "../../pve/replication/jobs.ts";
import { isUnchangedReplica } from "../../storage/zfs/compare.ts";
import { type Dataset, readSnapshotSpace, type Snapshot } from "../../storage/zfs/datasets.ts";
import { initialSyncPrefix, runTime } from "../../storage/zfs/names.ts";

export interface Volume extends Dataset {
  /** The first word of its name, such as "vm" or "kept", and the VMID in its name. */
  readonly prefix: string;
  readonly guest: string;
  /**
   * An "orphan" was replicated once, but `tailmox replicate --remove` would leave it, because it may have data of its own.
   * A "second guest" is from `tailmox restore --as`.
   */
  readonly role: "replica" | "former replica" | "partial replica" | "orphan" | "second guest" | undefined;
}

export interface FootprintFacts {
  readonly node: string;
  readonly config: ClusterConfig;
  readonly volumes: readonly Volume[];
  /** The space that only this snapshot takes, by its full name. */
  readonly snapshotSpace: ReadonlyMap<string, number>;
  readonly failovers: readonly FailoverRecord[];
  readonly switches: readonly DataSwitch[];
  readonly restores: readonly RestoreRecord[];
  readonly holds: readonly HeldGuest[];
}

/** Each of our datasets has the name of a guest's volume in its own. */
const NAME = /^(?=.*\b(?:vm|subvol|base|basevol)-\d+-)([a-z]+)-(?:[a-z]+-)?(\d+)-/;

/** Throws if ZFS or a record cannot be read, because the advice for data without a record would then be wrong. */
export async function readFootprintFacts(cluster: Cluster, node: PveNode): Promise<FootprintFacts> {
  const config = await cluster.config();
  // A pool may still have holds after its storage was removed.
  const earlier = (await node.text(REPLICATED_FILE))?.match(unix(/(?<=^pool ).+/gm)) ?? [];
  const pools = [...config.storages.flatMap((one) => zfsPoolOf(one) ?? []), ...earlier];
  const names = (await node.zfs.names(pools)).filter((name) => pools.includes(dirname(name)));
  const [datasets, snapshotSpace, failovers, switches, restores, holds] = await Promise.all([
    node.zfs.selected(names),
    readSnapshotSpace(node, names),
    readFailovers(cluster.here),
    readOpenSwitches(config),
    cluster.state(RESTORES_STATE).read(),
    readHolds(node),
  ]);
  const volumes: Volume[] = [];
  for (const dataset of datasets.values()) {
    const [, prefix = "", guest = ""] = NAME.exec(basename(dataset.name)) ?? [];
    const isDisk = /^(?:vm|subvol|base|basevol)$/.test(prefix);
    const role = isDisk ? await roleOf(cluster, config, node.name, guest, dataset) : undefined;
    volumes.push({ ...dataset, prefix, guest, role });
  }
  return {
    ...{ node: node.name, config, volumes, snapshotSpace, switches, holds, failovers },
    restores: restores?.restores ?? [],
  };
}

async function roleOf(
  cluster: Cluster,
  config: ClusterConfig,
  node: string,
  guest: string,
  volume: Dataset,
): Promise<Volume["role"]> {
  const home = config.homes.get(guest);
  if (home === node) {
    const text = volume.origin && (await config.here.text(configPath(await readSetup(config, guest), node)));
    return text?.startsWith("#Restore point ") ? "second guest" : undefined;
  }
  const wasSent = ({ name }: Snapshot) => name.startsWith(initialSyncPrefix(node));
  const isComplete = volume.snapshots.some(runTime);
  if (!isComplete && volume.token === undefined && !volume.snapshots.some(wasSent)) return undefined;
  const own = home === undefined ? [] : allVolumesOf(await readSetup(config, guest));
  if (home === undefined || !own.some(({ volid }) => datasetIn(config.storages, volid) === volume.name))
    // Another guest may use it under its old name.
    return (await readAttachedDatasets(config, guest)).has(volume.name) ? undefined : "orphan";
  if (findJob(config, { guest, target: node })) return "replica";
  if (!isComplete) return "partial replica";
  if (!(await cluster.isOnline(home))) return "former replica";
  const original = (await (await cluster.node(home)).zfs.selected([volume.name])).get(volume.name);
  // A guest whose node lacks the disk has no other.
  return original && (isUnchangedReplica(original, volume, wasSent) ? "former replica" : "orphan");
}
