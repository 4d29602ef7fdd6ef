/**
 * What a migration does about the guest's network cards (src/guest-network/rewire.ts). A live migration needs the target's
 * bridges in the configuration beforehand. Otherwise a card is isolated before the guest leaves, but gets a LAN's bridge
 * only when it has arrived, so that no start after an interruption can plug it into the LAN of the wrong site.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { isIsolated } from "../cluster/guests/wiring.ts";
import {
  changesOf,
  forgetCards,
  type Move,
  offsiteEntries,
  recordMoves,
  repairCards,
  rewire,
  settleCards,
} from "../guest-network/rewire.ts";
import { untilPrepared } from "../guest-network/wait.ts";
import { readPveFile } from "../pve/files/pve-files.ts";
import { parseGuestConfig } from "../pve/guests/config.ts";
import { configPath } from "../pve/guests/guest.ts";
import type { PveNode } from "../pve/nodes.ts";
import type { Migration } from "./plan.ts";

async function moveOf({ guest, source, target, wiring }: Migration): Promise<Move> {
  const text = await readPveFile(source, configPath(guest, source.name));
  return {
    guest: { ...(text === undefined ? guest : parseGuestConfig(text)), id: guest.id, home: source.name },
    node: target.name,
    mapped: wiring?.mapped.get(target.name) ?? new Map(),
  };
}

/** Lets the target prepare the gateway, while the guest is still untouched. Throws E_NETWORK or E_PVE_WRITE. */
export async function prepareCards(
  cluster: Cluster,
  migration: Migration,
  onProgress: (message: string) => void,
): Promise<void> {
  const { guest, target, wiring } = migration;
  if (!wiring) return;
  if (guest.home === target.name) return void (await repairCards(cluster, guest.id));
  onProgress(`preparing its network on ${target.name}`);
  const move = await moveOf(migration);
  await untilPrepared(target, offsiteEntries(await recordMoves(cluster, [move]), move));
}

/** Changes the configuration on the source, right before Proxmox migrates the guest. Throws E_PVE_WRITE. */
export async function rewireToLeave(cluster: Cluster, migration: Migration, isLive: boolean): Promise<void> {
  if (!migration.wiring) return;
  const move = await moveOf(migration);
  // A slow shutdown may have outlasted the first record, which the service then ends.
  const table = await recordMoves(cluster, [move]);
  await rewire(migration.source, migration.guest, (text) =>
    changesOf(table, move, text).filter(
      ({ key, value }) => isLive || isIsolated(value) || move.mapped.has(key),
    ),
  );
}

/** Completes or reverts the change for the node that has the guest now. Throws E_PVE_WRITE. */
export async function settleOn(
  cluster: Cluster,
  { guest, wiring }: Migration,
  owner: PveNode,
): Promise<void> {
  // While Proxmox is still migrating, the guest may yet arrive. The service settles its cards afterwards.
  if (!wiring || (await cluster.guests.isMigrating(guest, [owner.name]))) return;
  await settleCards(cluster, owner, guest, wiring.mapped.get(owner.name));
}

/** The same for a guest that may be on any node. */
export async function settleAnywhere(cluster: Cluster, migration: Migration): Promise<void> {
  const { guest, source, target, wiring } = migration;
  if (!wiring) return;
  for (const node of [source, target])
    if ((await readPveFile(cluster.here, configPath(guest, node.name))) !== undefined)
      return settleOn(cluster, migration, node);
  await repairCards(cluster, guest.id);
}

/** The service then learns the cards again, on the LAN to which they have returned. */
export async function forgetReturned(cluster: Cluster, { guest, wiring }: Migration): Promise<void> {
  if (wiring?.returning.length) await forgetCards(cluster, guest.id, wiring.returning);
}
