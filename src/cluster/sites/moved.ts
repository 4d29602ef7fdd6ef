/**
 * Keeps data from a node that has returned at another location, because it may have been stolen. Such a node has booted,
 * has another router, and has another public address. Any two of these also happen at home.
 *
 * Each node records its own location while it stays where it is (src/settings/parts/node-location.ts). Whoever is about
 * to send it data looks for itself, and takes the public address from the path that its own packets take.
 */

import { UserError } from "../../errors.ts";
import { listed } from "../../format.ts";
import type { Host, Reader } from "../../host/host.ts";
import { readHomeLan } from "../../host/network.ts";
import { parseState } from "../../host/state-file.ts";
import { isTailnetAddress, publicAmong } from "../../ip.ts";
import { linkAddress } from "../../pve/corosync/conf.ts";
import { readNodeList } from "../../pve/corosync/files.ts";
import type { Problem } from "../../state/problem.ts";
import { openState } from "../../state/records/access.ts";
import { BOOT_ID } from "../../state/records/join-guard.ts";
import {
  type Location,
  NODE_LOCATIONS_STATE,
  NODE_MOVED,
  type NodeLocation,
} from "../../state/records/node-locations.ts";
import { PLANNED_ABSENCE_FILE, parsePlannedAbsence } from "../../state/records/planned-absence.ts";
import { wakePath } from "../../tailnet/cli/ping.ts";
import { readConnection } from "../../tailnet/cli/tailnet.ts";
import { hostOf } from "./evidence.ts";

/** Throws E_NODE_MOVED if `node` must get no data, and records what `sender` has seen of it. */
export async function assertNotMoved(sender: Host, node: Reader): Promise<void> {
  const entry = await look(sender, node);
  // The next look finds the same, so a record that cannot be written changes nothing.
  if (entry) await storeLocation(sender, node.name, entry).catch(() => undefined);
  if (entry?.seen) throw movedError(entry.node, entry.accepted, entry.seen);
}

/** Returns the error of `assertNotMoved`, and only reads. */
export async function findMove(sender: Reader, node: Reader): Promise<UserError | undefined> {
  const entry = await look(sender, node);
  return entry?.seen && movedError(entry.node, entry.accepted, entry.seen);
}

/** Returns the node's entry as it should be now. A node that has not yet recorded one is not held. */
async function look(sender: Reader, node: Reader): Promise<NodeLocation | undefined> {
  const entry = await readEntry(sender, node.name);
  if (!entry) return undefined;
  const { found, reported } = await observe(sender, node, entry);
  if (hasMoved(entry.accepted, found) && !(await isMoveAnnounced(sender, entry)))
    return { ...entry, seen: entry.seen ?? found };
  // A provider's NAT may show each peer another address.
  return accept(entry, found, reported);
}

async function observe(sender: Reader, node: Reader, { address }: NodeLocation) {
  const now = await readLocation(node);
  const direct = sender.name === node.name ? [] : await readPathAddress(sender, address);
  return {
    found: { ...now, addresses: direct.length > 0 ? direct : now.addresses },
    reported: now.addresses,
  };
}

/**
 * For the owner's confirmation: the entry that accepts where the node is now, or where it was last seen if it is offline.
 * Returns undefined if it is not known to have moved.
 */
export async function planAcceptance(here: Reader, entry: NodeLocation, node: Reader | undefined) {
  const { found = entry.seen, reported = [] } = node ? await observe(here, node, entry) : {};
  if (!found || (!entry.seen && !hasMoved(entry.accepted, found))) return undefined;
  return { entry: accept(entry, found, reported), evidence: describeMove(entry.accepted, found) };
}

/** Whatever was known and is unknown now counts as different. */
export function hasMoved(accepted: Location, now: Location): boolean {
  if (now.boot === accepted.boot || now.router === accepted.router) return false;
  if (accepted.addresses.length === 0) return now.network !== accepted.network;
  return !now.addresses.some((one) => accepted.addresses.includes(one));
}

/** `tailmox away` announces a move, but does not confirm one that has been reported already. */
export async function isMoveAnnounced(here: Reader, { address, seen }: NodeLocation): Promise<boolean> {
  const away = parsePlannedAbsence((await here.text(PLANNED_ABSENCE_FILE)) ?? "");
  return !seen && away.some(({ link0 }) => link0 === address);
}

/** What is unknown at the moment stays as it was recorded. */
export function accept(
  { node, address, accepted }: NodeLocation,
  now: Location,
  moreAddresses: readonly string[] = [],
): NodeLocation {
  const isKnown = now.addresses.every((one) => accepted.addresses.includes(one));
  const addresses = isKnown ? accepted.addresses : publicAmong([...now.addresses, ...moreAddresses]);
  return { node, address, accepted: { ...accepted, ...now, addresses } };
}

/** What a node says about itself. */
export async function readLocation(node: Reader): Promise<Location> {
  const [boot, lan, connection] = await Promise.all([
    node.text(BOOT_ID),
    readHomeLan(node),
    readConnection(node),
  ]);
  return {
    boot: boot?.trim() ?? "",
    ...(lan && { router: lan.router, network: lan.network }),
    addresses: publicAmong((connection?.status.endpoints ?? []).map(hostOf)),
  };
}

/** The public address to which the sender's packets go. There is none on a LAN or through a relay. */
async function readPathAddress(sender: Reader, address: string): Promise<string[]> {
  const path = isTailnetAddress(address) ? (await wakePath(sender, address, 1)).at(-1)?.path : undefined;
  return path?.kind === "direct" ? publicAmong([hostOf(path.via)]) : [];
}

/** The entries of the present nodes. Throws E_STATE_FILE, because a damaged file may be hiding a move. */
export async function readEntries(here: Reader): Promise<NodeLocation[]> {
  const all = parseState(NODE_LOCATIONS_STATE, await here.text(NODE_LOCATIONS_STATE.path), here.name);
  const nodes = all ? await readNodeList(here) : [];
  return (all?.nodeLocations ?? []).filter(({ node, address }) =>
    nodes.some((one) => one.name === node && linkAddress(one) === address),
  );
}

export async function readEntry(here: Reader, node: string): Promise<NodeLocation | undefined> {
  return (await readEntries(here)).find((one) => one.node === node);
}

/** Replaces a node's entry, or deletes it. */
export function storeLocation(here: Host, node: string, entry: NodeLocation | undefined): Promise<void> {
  const change = { what: `record the location of ${node}`, undo: "nothing" };
  return openState(here, NODE_LOCATIONS_STATE).update(change, (stored) => {
    const others = (stored?.nodeLocations ?? []).filter((one) => one.node !== node);
    const nodeLocations = [...others, ...(entry ? [entry] : [])].sort((a, b) => a.node.localeCompare(b.node));
    return nodeLocations.length > 0 ? { nodeLocations } : undefined;
  });
}

function describeMove(accepted: Location, seen: Location): string {
  const describe = ({ router, addresses }: Location) =>
    `${router ? `the router ${router}` : "an unknown router"} and ` +
    (addresses.length > 0 ? `the public address ${listed(addresses)}` : "an unknown public address");
  return `it has booted with ${describe(seen)}, instead of ${describe(accepted)}`;
}

function movedError(node: string, accepted: Location, seen: Location): UserError {
  return new UserError("E_NODE_MOVED", `${node} has returned at another location, and gets no data`, {
    likely: describeMove(accepted, seen),
    fix: `if you have moved it or replaced its router: tailmox back ${node}. If it was stolen, on another node: tailmox remove ${node} --stolen`,
  });
}

export function movedProblems({ node, accepted, seen }: NodeLocation): Problem[] {
  if (!seen) return [];
  const { message, likely, fix } = movedError(node, accepted, seen);
  const why = `It may have been stolen: ${likely}. Its replicas and backups get older, but it still shares /etc/pve and can log in to every node.`;
  return [{ id: NODE_MOVED, level: "danger", members: [node], what: message, why, fix }];
}
