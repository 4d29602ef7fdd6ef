/**
 * Turns the replica of a guest that was deleted, or restored from a backup, into saved data. This needs no space:
 *
 * 1. A record that lists no dataset reserves the name, and the configuration is saved under it.
 * 2. The volumes are renamed, so that no job can touch them, and their holds are released.
 * 3. The record lists them.
 *
 * After an interruption, the record without datasets tells the next pass which name to continue with.
 */

import { dirname } from "node:path/posix";
import type { Cluster } from "../../../cluster/cluster.ts";
import { clock } from "../../../host/clock.ts";
import type { PveNode } from "../../../pve/nodes.ts";
import {
  deleteFailover,
  editFailovers,
  readFailovers,
  setSavedDisks,
  syncFailovers,
} from "../../../state/records/failover-file.ts";
import { type FailoverRecord, freeTime, nameOf } from "../../../state/records/failovers.ts";
import { deleteSavedConfig, saveConfig } from "../../../state/records/saved-configs.ts";
import { driver } from "../../../storage/disks.ts";
import type { Volume } from "../../../storage/volume.ts";

/** Finds the record between steps 1 and 3. */
export function findBegun(
  records: readonly FailoverRecord[],
  guest: string,
  node: string,
): FailoverRecord | undefined {
  return records.find(
    (one) =>
      one.guest === guest &&
      one.fromNode === node &&
      (one.cause === "deleted" || one.cause === "replaced") &&
      one.savedDisks.length === 0,
  );
}

export interface Obsolete {
  readonly volumes: readonly Volume[];
  readonly cause: "deleted" | "replaced";
}

/** `text` is the guest's last configuration. Without `volumes`, this only finishes a record that was begun. */
export async function setAside(
  cluster: Cluster,
  node: PveNode,
  { guest, text }: { readonly guest: string; readonly text: string },
  { volumes, cause }: Obsolete,
): Promise<void> {
  const names = volumes.map(({ name }) => name);
  if (names.length > 0) await driver.zfsGuard.endTransfers(cluster, node, [guest], names);
  // A volume that was receiving its first stream no longer exists.
  const remaining = [...(await driver.read(node, names)).values()].filter(({ name }) => names.includes(name));
  if (remaining.length > 0) await begin(cluster, node.name, guest, { volumes: remaining, cause });
  const record = findBegun(await readFailovers(cluster.here), guest, node.name);
  if (!record) return;
  await saveConfig(cluster.here, record, text);
  // The new names will survive a power failure, so what explains them has to as well.
  await syncFailovers(cluster.here);
  await driver.setAside(
    node,
    record,
    remaining.map(({ name }) => name),
  );
  const savedDisks = await driver.listSaved([node], record);
  if (savedDisks.length > 0) return setSavedDisks(cluster.here, record, savedDisks);
  await deleteSavedConfig(cluster.here, record);
  await deleteFailover(cluster.here, nameOf(record));
}

async function begin(cluster: Cluster, node: string, guest: string, { volumes, cause }: Obsolete) {
  const nowMs = clock.now();
  const copiedMs = timeOfData(volumes) ?? nowMs;
  const pools = volumes.map(({ name }) => dirname(name));
  await editFailovers(cluster.here, `note the former replica of guest ${guest} on ${node}`, (all) => {
    const begun = findBegun(all, guest, node);
    const record: FailoverRecord = begun ?? {
      ...{ guest, fromNode: node, serviceNode: node, takenMs: freeTime(all, guest, nowMs) },
      ...{ copiedMs, endedMs: copiedMs, pools: [], savedDisks: [], stage: "inspected", cause },
    };
    const others = all.filter((one) => one !== begun);
    return [...others, { ...record, pools: [...new Set([...record.pools, ...pools])] }];
  });
}

/** The last sync that reached every disk. */
export function timeOfData(volumes: readonly Volume[]): number | undefined {
  const times = volumes.map(({ dataMs }) => dataMs).filter((ms) => ms > 0);
  return times.length > 0 ? Math.min(...times) : undefined;
}
