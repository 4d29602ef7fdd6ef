import { readMembership } from "../../cluster/membership.ts";
import { findPeer } from "../../cluster/peers.ts";
import { UserError } from "../../errors.ts";
import { counted } from "../../format.ts";
import type { Host } from "../../host/host.ts";
import type { Progress } from "../../host/ui.ts";
import { readLocalNode } from "../../pve/node.ts";
import { assertFit } from "../../tailnet/cli/fit.ts";
import { readTailnet } from "../../tailnet/cli/tailnet.ts";
import { askingFrom, askPeers } from "../discovery/ask.ts";
import { startBeacon } from "../discovery/beacon.ts";
import { awaitPeers, PEER_WAIT_MS, type VisiblePeer, visiblePeers } from "../discovery/find.ts";
import { formatOutsider, outsidersAmong } from "../discovery/outsiders.ts";
import type { Passwords } from "../discovery/passwords.ts";
import { readRouteWarnings } from "./checks.ts";
import { type LocalEnd, preflight } from "./probe.ts";
import {
  type CheckReport,
  describeCheck,
  formatFinding,
  outcomeOf,
  preflightTable,
  showOutcome,
} from "./report.ts";

interface CheckOptions {
  /** The exact tag that the hosts must have. */
  readonly tag: string;
  /** The names or addresses to check. An empty list selects all tagged hosts. */
  readonly peers: readonly string[];
  readonly passwords: Passwords;
  /** The version of this tailmox, which peers compare with their own. */
  readonly version: string;
}

/**
 * Runs only the preflight checks, which test the network between this host and its peers. It responds to peers
 * meanwhile, so that two hosts can check each other. It changes nothing. Throws E_PEER_NOT_FOUND if there is no peer.
 */
export async function checkPeers(
  host: Host,
  options: CheckOptions,
  progress: Progress,
): Promise<CheckReport> {
  // This comes first, so that a host without Proxmox gets that error instead of one about /etc/pve.
  const node = await readLocalNode(host);
  const [membership, facts] = await Promise.all([readMembership(host), readTailnet(host)]);
  const { status, prefs, address } = assertFit(facts, { tag: options.tag, loginServer: undefined });
  const own: LocalEnd = { node: node.name, pve: node.pve.version, address, membership, tag: options.tag };
  const seen = chosen(await findPeers(host, visiblePeers(status, options.tag), options, progress), options);
  const beacon = await startBeacon(host, { ...own, version: options.version });
  try {
    const asking = askingFrom(host, address, { ...options, join: undefined }, { beacon });
    const asked = await askPeers(asking, seen, [], options, { progress, ask: undefined });
    const outsiders = options.peers.length > 0 ? [] : outsidersAmong(seen, asked, membership);
    progress.note(...outsiders.map(formatOutsider));
    const peers = seen.filter((peer) => !outsiders.includes(peer));
    if (peers.length === 0) throw notFound(`no other host with ${options.tag} is online`);
    const phase = progress.phase(
      "Network",
      `testing the connection to ${counted(peers.length, "host")} (usually 2-4 s)`,
    );
    const reached = await preflight(host, own, peers, beacon, asked);
    showOutcome(phase, outcomeOf(reached));
    const routes = await readRouteWarnings(host, { status, prefs });
    progress.note(
      ...preflightTable(reached),
      ...routes.flatMap((finding) => formatFinding("this host", finding)),
    );
    return describeCheck(own, reached, routes);
  } finally {
    beacon.close();
  }
}

async function findPeers(
  host: Host,
  first: VisiblePeer[],
  { tag, peers: wanted }: CheckOptions,
  progress: Progress,
): Promise<VisiblePeer[]> {
  const areThere = (peers: readonly VisiblePeer[]) =>
    peers.length > 0 && wanted.every((name) => findPeer(peers, name));
  if (areThere(first)) return first;
  const phase = progress.phase("Peers", `not found yet; waiting up to ${PEER_WAIT_MS / 1000} s`);
  const peers = await awaitPeers(host, { tag, first, waitMs: PEER_WAIT_MS }, areThere);
  if (areThere(peers)) phase.ok(`${peers.length} found with ${tag}`);
  else phase.warn(`${peers.length} found with ${tag}`);
  return peers;
}

function chosen(peers: readonly VisiblePeer[], { peers: wanted, tag }: CheckOptions): VisiblePeer[] {
  if (peers.length === 0) throw notFound(`no other host with ${tag} is visible`);
  if (wanted.length === 0) return [...peers];
  return wanted.map((name) => {
    const found = findPeer(peers, name);
    if (found) return found;
    throw notFound(`no host "${name}" with ${tag} is visible`);
  });
}

function notFound(what: string): UserError {
  return new UserError("E_PEER_NOT_FOUND", what, {
    likely: "the host is not in the tailnet, has a different tag, or is hidden by the tailnet policy",
    fix: "on this host, look up the name with tailscale status, then run tailmox tailnet policy check --remote",
  });
}
