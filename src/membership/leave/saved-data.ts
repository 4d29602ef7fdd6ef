/** Leaving drops this host's records of saved data, so it deletes that data first, and names what stays in the pools. */

import type { Cluster } from "../../cluster/cluster.ts";
import { reasonOf, UserError } from "../../errors.ts";
import { readFootprint } from "../../health/index.ts";
import type { Reader } from "../../host/host.ts";
import { failoversWith } from "../../state/records/failover-file.ts";
import {
  type FailoverRecord,
  formatSavedData,
  hasSavedData,
  hasWholeDisks,
  summarizeSavedData,
} from "../../state/records/failovers.ts";
import type { Mirror } from "../../state/records/mirrors.ts";
import { adviceForRecord } from "../../storage/advice.ts";
import type { FootprintItem } from "../../storage/footprint.ts";
import { type BulkDeletion, planBulkDeletion } from "../../versions/bulk-deletion.ts";
import { MEASURE_WITHIN_MS } from "../../versions/cost.ts";

/** The deletion with which a leave begins. Only `risks` asks for consent, so --yes never destroys saved data. */
export async function planSavedData(
  cluster: Cluster,
  records: readonly FailoverRecord[],
  acceptRisks: readonly string[],
): Promise<BulkDeletion & { readonly risks: readonly UserError[] }> {
  const deletion = await planBulkDeletion(cluster, records);
  const lost = deletion.deleted.filter(hasSavedData);
  const needed = ["saved-data", ...(lost.some(hasWholeDisks) ? ["whole-disk"] : [])];
  if (lost.length === 0 || needed.every((one) => acceptRisks.includes(one)))
    return { ...deletion, risks: [] };
  const accepted = [...acceptRisks.filter((one) => one === "away"), ...needed].join(" ");
  const risk = new UserError("E_RISK", "Leaving deletes the saved data that involves this node", {
    likely: `tailmox could not restore it afterwards: ${summarizeSavedData(lost)}`,
    fix: `copy what you need (tailmox help uninstall). Then, to delete it permanently and leave: tailmox leave --accept-risk ${accepted}`,
  });
  return { ...deletion, risks: [risk] };
}

/** For a node that has lost its quorum or has left already, and therefore cannot change the cluster's records. */
export function deleteElsewhere(record: FailoverRecord, contact: string): UserError {
  const { what, effect, command } = adviceForRecord(record);
  return new UserError("E_COPY_IN_THE_WAY", `the cluster still has ${what}`, {
    likely: "it involves this node, which can delete nothing without quorum in the cluster",
    fix: `to ${effect}, run on ${contact}: ${command}`,
  });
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
export function readLeftovers(
  cluster: Cluster,
  node: string,
  mirrors: readonly Mirror[],
): Promise<Leftovers> {
  return readFootprint(cluster, node, MEASURE_WITHIN_MS, mirrors).then(
    (leftovers) => ({ leftovers }),
    (error: unknown) => ({ leftoversError: reasonOf(error) }),
  );
}
