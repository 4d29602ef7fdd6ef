import type { Cluster } from "../cluster/cluster.ts";
import { applySettings } from "../settings/apply.ts";

/** tailmox-config.service runs every part of src/settings/parts.ts. A part that fails becomes a finding, and fails no unit. */
export async function applyOnTimer(cluster: Cluster): Promise<void> {
  for (const { title, error } of (await applySettings(cluster)).parts)
    if (error) console.error(`${title}: ${error.what}: ${error.likely}`);
}
