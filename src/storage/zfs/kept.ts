/** The points from before an unusual change (src/space/churn.ts). Every node needs them, so they are in /etc/pve. */

import type { Cluster } from "../../cluster/cluster.ts";
import { clock } from "../../host/clock.ts";
import { KEPT_MS } from "../../space/churn.ts";
import { KEPT_POINTS_STATE, type KeptPoint } from "../../state/records/unusual-changes.ts";

/** By VMID. This includes the entries whose time has passed. */
export async function readKept(cluster: Cluster): Promise<Map<string, KeptPoint>> {
  const { points = [] } = (await cluster.state(KEPT_POINTS_STATE).read()) ?? {};
  return new Map(points.map((one) => [one.guest, one]));
}

/** Returns the entry unless its time has passed. */
export function inForce(kept: KeptPoint | undefined): KeptPoint | undefined {
  return kept && Math.abs(clock.now() - kept.noticedMs) < KEPT_MS ? kept : undefined;
}

/** By VMID. */
export async function readKeptInForce(cluster: Cluster): Promise<Map<string, KeptPoint>> {
  return new Map([...(await readKept(cluster))].filter(([, one]) => inForce(one)));
}

export function updateKept(
  cluster: Cluster,
  guest: string,
  edit: (kept: KeptPoint | undefined) => KeptPoint | undefined,
): Promise<void> {
  const change = { what: `write ${KEPT_POINTS_STATE.path}`, undo: "nothing" };
  return cluster.state(KEPT_POINTS_STATE).update(change, (state) => {
    const all = state?.points ?? [];
    const next = edit(all.find((one) => one.guest === guest));
    const kept = [...all.filter((one) => one.guest !== guest), ...(next ? [next] : [])];
    return kept.length > 0 ? { points: kept.sort((a, b) => a.guest.localeCompare(b.guest)) } : undefined;
  });
}
