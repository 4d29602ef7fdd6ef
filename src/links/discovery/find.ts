import type { Host } from "../../host/host.ts";
import { waitFor } from "../../host/run.ts";
import { readTailnet, type TailnetNode, type TailnetStatus, withTag } from "../../tailnet/cli/tailnet.ts";

/** A peer that is visible on the tailnet and has an address there. */
export type VisiblePeer = TailnetNode & { readonly address: string };

/** Peers see a host a few seconds after it has logged in, and more hosts may be starting. */
export const PEER_WAIT_MS = 15_000;

/** Polls the tagged peers until `areWanted` accepts them or the time is up, and returns those that are visible then. */
export async function awaitPeers(
  host: Host,
  { tag, first, waitMs }: { tag: string; first: VisiblePeer[]; waitMs: number },
  areWanted: (peers: readonly VisiblePeer[]) => boolean,
): Promise<VisiblePeer[]> {
  let peers = first;
  if (areWanted(peers)) return peers;
  await waitFor(waitMs, 1_000, async () => {
    const facts = await readTailnet(host);
    if (facts.kind === "answers") peers = visiblePeers(facts.status, tag);
    return areWanted(peers);
  });
  return peers;
}

/** Lists the peers that have the exact tag and an address, sorted by name. */
export function visiblePeers({ peers }: Pick<TailnetStatus, "peers">, tag: string): VisiblePeer[] {
  return withTag(peers, tag)
    .flatMap((node) => (node.address === undefined ? [] : [{ ...node, address: node.address }]))
    .sort((a, b) => a.name.localeCompare(b.name));
}
