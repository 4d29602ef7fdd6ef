import { dirname } from "node:path/posix";
import type { Cluster } from "../cluster/cluster.ts";
import { datasetOf, listVolumes, storageOf } from "../pve/guests/storage.ts";
import { isThin } from "../storage-tools/volume-names.ts";
import { driver } from "./disks.ts";

/** A "replica" is present, and has a snapshot of a replication job. */
type Presence = "present" | "replica" | "absent" | "unknown";

/** Asks a node for a volume. It is unknown if the node, its storage or its pool cannot be read. */
export async function lookForVolume(cluster: Cluster, name: string, volid: string): Promise<Presence> {
  try {
    const storage = storageOf((await cluster.config()).storages, volid);
    if (!storage || !(await cluster.isOnline(name))) return "unknown";
    const node = await cluster.node(name);
    const dataset = datasetOf(storage, volid);
    // A replica on LVM-thin never has the name of a disk.
    if (dataset === undefined || isThin(dataset)) {
      const listed = await listVolumes(node, name, storage.id);
      return typeof listed === "string" ? "unknown" : listed.has(volid) ? "present" : "absent";
    }
    const found = await driver.read(node, [dataset]);
    if (found.has(dataset)) return found.get(dataset)?.syncedMs ? "replica" : "present";
    return found.has(dirname(dataset)) ? "absent" : "unknown";
  } catch {
    return "unknown";
  }
}
