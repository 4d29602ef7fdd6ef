/** What tailmox keeps in a node's pools. ZFS says what exists, and the records say only what it belongs to. */

import { dirname } from "node:path/posix";
import { unix } from "../../../host/unix-text.ts";
import { readAttachedDatasets } from "../../../pve/guests/attached.ts";
import { configPath, readSetup } from "../../../pve/guests/guest.ts";
import { datasetsIn, otherPoolsOf } from "../../../pve/guests/storage.ts";
import type { ClusterConfig, PveNode } from "../../../pve/nodes.ts";
import { findJob } from "../../../pve/replication/jobs.ts";
import { guestOfDisk, parseVolume, vmidIn } from "../../../storage/volume-names.ts";
import { isUnchangedReplica } from "../../../storage/zfs/compare.ts";
import type { Dataset, Snapshot } from "../../../storage/zfs/datasets.ts";
import { initialSyncPrefix, runTime } from "../../../storage/zfs/names.ts";
import type { Cluster } from "../../cluster.ts";
import { readFailovers } from "../../records/failover-file.ts";
import type { FailoverRecord } from "../../records/failovers.ts";
import { type HeldGuest, readHolds } from "../../records/holds.ts";
import { REPLICATED_FILE } from "../../records/protection.ts";
import { RESTORES_STATE, type RestoreRecord } from "../../records/restores.ts";
import { type DataSwitch, readOpenSwitches } from "../../records/switches.ts";

export interface Volume extends Dataset {
  /** The VMID in its name, also if the owner has renamed it. */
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
  readonly failovers: readonly FailoverRecord[];
  readonly switches: readonly DataSwitch[];
  readonly restores: readonly RestoreRecord[];
  readonly holds: readonly HeldGuest[];
}

/** Throws if ZFS or a record cannot be read, because the advice for data without a record would then be wrong. */
export async function readFootprintFacts(cluster: Cluster, node: PveNode): Promise<FootprintFacts> {
  const config = await cluster.config();
  // A pool may still have holds after its storage was removed.
  const earlier = (await node.text(REPLICATED_FILE))?.match(unix(/(?<=^pool ).+/gm)) ?? [];
  const pools = [...otherPoolsOf(config, []), ...earlier];
  const names = (await node.zfs.names(pools)).filter((name) => pools.includes(dirname(name)));
  const [datasets, failovers, switches, restores, holds] = await Promise.all([
    node.zfs.selected(names),
    readFailovers(cluster.here),
    readOpenSwitches(config),
    cluster.state(RESTORES_STATE).read(),
    readHolds(node),
  ]);
  const volumes: Volume[] = [];
  for (const dataset of datasets.values()) {
    const guest = parseVolume(dataset.name)?.guest ?? vmidIn(dataset.name) ?? "";
    const isDisk = guestOfDisk(dataset.name) !== undefined;
    const role = isDisk ? await roleOf(cluster, config, node.name, guest, dataset) : undefined;
    volumes.push({ ...dataset, guest, role });
  }
  return {
    ...{ node: node.name, config, volumes, switches, holds, failovers },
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
