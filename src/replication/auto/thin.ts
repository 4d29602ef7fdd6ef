/**
 * Snapshots on LVM-thin carry risks to which the owner has not agreed with replicate-auto, because that setting is older.
 * Automatic replication therefore covers such guests only with a setting of their own.
 */

import type { Cluster } from "../../cluster/cluster.ts";
import { nodesWithThin } from "../../cluster/storages/kinds.ts";
import { UserError } from "../../errors.ts";
import { REPLICATE_THIN } from "../../state/settings/keys.ts";
import type { SettingChange, Settings } from "../../state/settings/settings.ts";

const OPT_IN = `tailmox config set ${REPLICATE_THIN.key} on`;

export function notOptedIn(): UserError {
  return new UserError("E_COPY_STORAGE", "automatic replication of LVM-thin is not switched on", {
    likely: "its snapshots take space in the guests' own pool, so an update never starts it",
    fix: `read the plan, and confirm it: ${OPT_IN}`,
  });
}

/** The setting that `replicate --auto` adds to its plan, unless the owner has already chosen. */
export async function planOptIn(cluster: Cluster, settings: Settings): Promise<SettingChange[]> {
  const isChosen = settings.get(REPLICATE_THIN) !== undefined;
  return isChosen || nodesWithThin(await cluster.config()).length < 2 ? [] : [[REPLICATE_THIN, "on"]];
}
