/** Leaving drops this host's records of saved data, so it refuses while there are any, and names what stays in the pools. */

import type { Cluster } from "../../cluster/cluster.ts";
import { reasonOf, UserError } from "../../errors.ts";
import { readFootprint } from "../../health/index.ts";
import type { Reader } from "../../host/host.ts";
import { failoversWith } from "../../state/records/failover-file.ts";
import {
  type FailoverRecord,
  formatSavedData,
  hasSavedData,
  isOpen,
  isRestorePoint,
  nameOf,
} from "../../state/records/failovers.ts";
import { adviceForRecord } from "../../storage/advice.ts";
import type { FootprintItem } from "../../storage/footprint.ts";
import { MEASURE_WITHIN_MS } from "../../versions/cost.ts";

export function hasRecord(record: FailoverRecord): UserError {
  const { guest, fromNode } = record;
  if (isOpen(record)) {
    return new UserError("E_COPY_IN_THE_WAY", `the failover of guest ${guest} is not finished`, {
      likely: `leaving deletes replicas, and with them the guest's unreplicated changes on ${fromNode}`,
      fix: "wait until tailmox failover (without arguments) shows that the unreplicated changes are saved",
    });
  }
  const { command } = adviceForRecord(record);
  if (!hasSavedData(record)) {
    return new UserError("E_COPY_IN_THE_WAY", `the cluster still has a notice about guest ${guest}`, {
      likely: `it concerns a failover from ${fromNode}, and has no saved data`,
      fix: `read it with tailmox failover, then delete it: ${command}`,
    });
  }
  const look = isRestorePoint(record)
    ? `tailmox restore ${guest} --list`
    : `tailmox failover --unreplicated ${nameOf(record)}`;
  return new UserError(
    "E_COPY_IN_THE_WAY",
    `the cluster still keeps saved data: ${formatSavedData(record)}`,
    {
      likely: "it involves this node, and tailmox could not restore it once the node has left",
      fix: `take what you need from it (${look}), then delete it permanently: ${command}`,
    },
  );
}

/** A node without contact has no quorum to delete saved data, so it may leave with it. */
export async function savedDataWarnings(here: Reader, node: string): Promise<string[]> {
  // Such a node may have neither /etc/pve nor a readable file. Its volumes are still named at the end.
  const records = await failoversWith(here, node).catch(() => []);
  return records
    .filter(({ savedDisks }) => savedDisks.some((disk) => disk.node === node))
    .map(
      (record) =>
        `!! Saved data stays in this host's pools, but tailmox can no longer restore it: ${formatSavedData(record)}.`,
    );
}

export interface Leftovers {
  /** What tailmox still keeps in this host's pools, as `doctor --space` lists it. */
  readonly leftovers?: readonly FootprintItem[];
  /** Why that list could not be read. */
  readonly leftoversError?: string;
}

/** The node has left by now, so a pool that does not answer must not fail the command. */
export function readLeftovers(cluster: Cluster, node: string): Promise<Leftovers> {
  return readFootprint(cluster, node, MEASURE_WITHIN_MS).then(
    (leftovers) => ({ leftovers }),
    (error: unknown) => ({ leftoversError: reasonOf(error) }),
  );
}
