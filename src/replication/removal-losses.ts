/** Says what can no longer be restored once the replicas on a node are deleted. */

import type { Cluster } from "../cluster/cluster.ts";
import { formatGuests, listed } from "../format.ts";
import { readVersions } from "../versions/list.ts";

/** `guests` are those whose replica on `target` is deleted. A replica on a node that does not answer does not count. */
export async function describeLosses(
  cluster: Cluster,
  guests: readonly string[],
  target: string,
): Promise<string[]> {
  if (guests.length === 0) return [];
  const { points } = await readVersions(cluster, guests);
  // Saved data is no part of a replica, and stays.
  const own = (id: string) => points.filter(({ guest, saved }) => guest === id && !saved);
  const replicasOf = (id: string) => own(id).flatMap(({ kind, on }) => (kind === "replica" ? on : []));
  const last = guests.filter((id) => [...new Set(replicasOf(id))].join() === target);
  const [it, its] = last.length === 1 ? ["it", "its"] : ["them", "their"];
  const unrestorable =
    `!! This is the only replica of ${formatGuests(last)}. Without it, only a backup can bring ${it} back ` +
    `after ${its} node is lost or you delete ${it}, because ${its} restore points are then gone too.`;
  const alone = guests.flatMap((id) => {
    const names = own(id).flatMap(({ kind, on, name }) =>
      kind !== "replica" && on.join() === target ? name : [],
    );
    return names.length === 0
      ? []
      : `!! Guest ${id} can no longer go back to ${listed(names)}, which only ${target} has.`;
  });
  return [...(last.length > 0 ? [unrestorable] : []), ...alone];
}
