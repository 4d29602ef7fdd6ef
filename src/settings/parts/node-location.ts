/** Keeps the record of this node's location current, and reports every node that has left its own (src/cluster/sites/moved.ts). */

import {
  accept,
  hasMoved,
  isMoveAnnounced,
  movedProblems,
  readEntries,
  readLocation,
  storeLocation,
} from "../../cluster/sites/moved.ts";
import { readHomeLan } from "../../host/network.ts";
import type { Part, PartContext } from "../../parts/part.ts";
import type { NodeLocation } from "../../state/records/node-locations.ts";

export const nodeLocationPart: Part = {
  id: "node-location",
  title: "the record of its router and public address",
  async plan(context) {
    const { cluster, node } = context;
    const entries = await readEntries(cluster.here);
    const stored = entries.find((one) => one.node === node);
    const own = await ownEntry(context, stored);
    const problems = [...entries.filter((one) => one !== stored), ...(own ? [own] : [])].flatMap(
      movedProblems,
    );
    const step = {
      title: `record the location of ${node}`,
      do: () => storeLocation(cluster.here, node, own),
    };
    return { steps: Bun.deepEquals(own, stored) ? [] : [step], isBookkeeping: true, problems };
  },
};

async function ownEntry(
  { cluster: { here, config }, node }: PartContext,
  stored: NodeLocation | undefined,
): Promise<NodeLocation | undefined> {
  const { members } = await config();
  const address = members.get(node);
  // While the router is unknown, what was recorded still holds.
  const hasRouter = members.size > 1 && (await readHomeLan(here).catch(() => undefined)) !== undefined;
  if (!hasRouter || address === undefined) return stored;
  const now = await readLocation(here);
  if (!stored) return { node, address, accepted: now };
  // A node cannot talk itself out of what another node has seen.
  if (stored.seen && now.router !== stored.accepted.router) return stored;
  if (!hasMoved(stored.accepted, now) || (await isMoveAnnounced(here, stored))) return accept(stored, now);
  // Tailscale may not have learned the address yet. The senders hold their data meanwhile.
  return now.addresses.length === 0 && stored.accepted.addresses.length > 0
    ? stored
    : { ...stored, seen: now };
}
