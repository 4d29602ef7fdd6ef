/** Once a cluster exists, an offline device that is not one of its nodes has no part in a join or in its checks. */

import type { ClusterStatus, Membership } from "../../pve/types.ts";
import { pruneCommand, type TailnetNode } from "../../tailnet/cli/tailnet.ts";
import { type AskedPeer, claimOf } from "./ask.ts";
import type { VisiblePeer } from "./find.ts";

/** Returns those of `seen` that are such devices and did not respond. `own` is this host's membership. */
export function outsidersAmong(
  seen: readonly VisiblePeer[],
  asked: readonly AskedPeer[],
  own: Membership,
): VisiblePeer[] {
  const clusters = [own, ...asked.map((one) => claimOf(one).verdict)].flatMap((one) =>
    one.kind === "member" ? [one.cluster] : [],
  );
  return seen.filter(
    (peer) =>
      isOfflineOutsider(peer, clusters) &&
      asked.some(({ address, contact }) => address === peer.address && contact.verdict.kind === "unknown"),
  );
}

export function isOfflineOutsider(
  { online, address }: TailnetNode,
  clusters: readonly ClusterStatus[],
): boolean {
  const isListed = clusters.some(({ members }) => members.some(({ link0 }) => link0 === address));
  return !online && clusters.length > 0 && !isListed;
}

export function formatOutsider(device: TailnetNode): string {
  return (
    `The device ${device.name} (${device.address}) is offline and is not a node of the cluster, so it is ignored. ` +
    `If a reinstalled host has left it behind, delete it: ${pruneCommand(device)}`
  );
}
