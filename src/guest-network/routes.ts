/** The /32 routes that a node advertises for guests, beside the owner's routes (docs/dev/facts/guest-network.md#routes). */

import { UserError } from "../errors.ts";
import type { Host, Reader } from "../host/host.ts";
import { commandFailed, runOrThrow } from "../host/run.ts";
import { readState } from "../host/state-file.ts";
import { replaceState } from "../state/records/access.ts";
import { type NetworkStatus, ROUTES_STATE } from "../state/records/network-status.ts";
import {
  readTailnet,
  type TailnetFacts,
  type TailnetNode,
  type TailnetStatus,
} from "../tailnet/cli/tailnet.ts";
import { type ClusterView, isOnlyClaimant, type PlacedCard } from "./derive-layout.ts";

/** `tailscale set --advertise-routes` keeps these by itself. */
const EXIT_ROUTES = ["0.0.0.0/0", "::/0"];

const routeTo = (address: string) => `${address}/32`;

async function readRecorded(node: Reader): Promise<readonly string[]> {
  return (await readState(node, ROUTES_STATE))?.addresses ?? [];
}

function record(node: Host, addresses: readonly string[]): Promise<void> {
  return replaceState(node, ROUTES_STATE, addresses.length > 0 ? { addresses: [...addresses] } : undefined);
}

/** Makes these the only addresses that the node advertises for guests. Returns its view of the tailnet before that. */
export async function advertiseRoutes(node: Host, addresses: readonly string[]): Promise<TailnetStatus> {
  return setRoutes(node, await readTailnet(node), addresses);
}

/** Withdraws the guests' routes except for `keep`, and adds none. It starts no program if there is nothing to withdraw. */
export async function withdrawRoutes(node: Host, keep: readonly string[] = []): Promise<void> {
  const recorded = await readRecorded(node);
  const kept = recorded.filter((address) => keep.includes(address));
  if (kept.length === recorded.length) return;
  const tailnet = await readTailnet(node);
  if (tailnet.kind === "not installed") await record(node, []);
  else await setRoutes(node, tailnet, kept);
}

async function setRoutes(
  node: Host,
  tailnet: TailnetFacts,
  addresses: readonly string[],
): Promise<TailnetStatus> {
  if (tailnet.kind !== "answers") {
    throw new UserError("E_TAILSCALE_DOWN", `the guests' routes cannot be changed on ${node.name}`, {
      likely: "tailscaled does not answer",
      fix: `on ${node.name}, run: systemctl restart tailscaled`,
    });
  }
  const recorded = await readRecorded(node);
  const present = tailnet.prefs.advertisedRoutes.filter((route) => !EXIT_ROUTES.includes(route));
  const owners = present.filter((route) => !recorded.map(routeTo).includes(route));
  // A /32 that the owner already advertises stays the owner's, and is therefore never withdrawn.
  const ours = addresses.filter((address) => !owners.includes(routeTo(address)));
  const wanted = [...owners, ...ours.map(routeTo)];
  // A route that was advertised but not recorded would pass for the owner's after a power failure.
  const during = [...new Set([...recorded, ...ours])];
  if (during.length > recorded.length) await record(node, during);
  if (!Bun.deepEquals(new Set(wanted), new Set(present))) {
    const argv = ["tailscale", "set", `--advertise-routes=${wanted.join(",")}`] as const;
    const change = { what: argv.join(" "), undo: `tailscale set --advertise-routes=${present.join(",")}` };
    await node.change(change, (writer) =>
      runOrThrow(writer, argv, commandFailed(node), { timeoutMs: 15_000 }),
    );
  }
  if (during.length > ours.length) await record(node, ours);
  return tailnet.status;
}

export function isRoutedTo({ routes }: TailnetNode, address: string): boolean {
  return routes.includes(routeTo(address));
}

/** The guests' addresses that this node's tailscaled routes to its peers. */
export function seenRoutes({ table }: ClusterView, { peers }: TailnetStatus): NetworkStatus["seenRoutes"] {
  const addresses = new Set(table.cards.flatMap(({ address }) => address ?? []));
  return peers.flatMap((peer) =>
    [...addresses].flatMap((address) =>
      peer.address !== undefined && isRoutedTo(peer, address) ? [{ address, via: peer.address }] : [],
    ),
  );
}

/**
 * A node that fails keeps its routes, and they hide a guest that has since returned home. The guest's node then
 * advertises the same route, to which the control server fails over. Returns the tailnet address of the failed node for
 * each such guest. `before` is the last result, because the stale route cannot be seen while it is replaced.
 */
export function findStaleRoutes(
  view: ClusterView,
  atHome: readonly PlacedCard[],
  tailnet: TailnetStatus,
  before: ReadonlyMap<string, string>,
): Map<string, string> {
  const nodes = Object.entries(view.table.nodes);
  const seen = seenRoutes(view, tailnet);
  const isOfflineNode = (via: string) =>
    nodes.some(([name, address]) => address === via && !view.online.has(name));
  // A node that was removed from the cluster keeps its routes for as long as it is an offline device of the tailnet.
  const isStillGone = (via: string) =>
    tailnet.peers.some(({ address, online }) => address === via && (!online || isOfflineNode(via)));
  return new Map(
    atHome.flatMap((one): [string, string][] => {
      const known = before.get(one.address);
      if (known !== undefined && isStillGone(known)) return [[one.address, known]];
      const stale = seen.find(({ address, via }) => address === one.address && isOfflineNode(via));
      return stale && isOnlyClaimant(view, one, stale.via) ? [[one.address, stale.via]] : [];
    }),
  );
}
