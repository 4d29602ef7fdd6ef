/**
 * A node whose router is stopped loses its connection, and nobody can start the router again from outside. Such an
 * instance is therefore never stopped (instances.ts). return-router.ts says what becomes of it.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { looksLikeRouter } from "../cluster/guests/boot-needs.ts";
import { readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { readGatewayMacs } from "../cluster/guests/read-needs.ts";
import type { Reader } from "../host/host.ts";
import { type StateFile, usableState } from "../host/state-file.ts";
import { isRouter } from "../placement/routers.ts";
import { readPveFile } from "../pve/files/pve-files.ts";
import { macsOf } from "../pve/guests/config.ts";
import { configPath, type GuestSetup, readSetup } from "../pve/guests/guest.ts";
import { ADJUSTMENTS_STATE } from "../state/records/adjustments.ts";
import { UNDO } from "../state/records/failover-file.ts";
import { NEEDED_STATE } from "../state/records/no-quorum.ts";
import { ROUTERS_STATE, type RouterRecord } from "../state/records/routers.ts";

/** Any one sign is enough, so a damaged file is passed over instead of leaving all guests running twice. */
export async function isRouterOf(cluster: Cluster, node: Reader, guest: string): Promise<boolean> {
  const { here } = cluster;
  const isMeant = (one: { guest: string; node: string }) => one.guest === guest && one.node === node.name;
  if ((await readUsable(here, NEEDED_STATE))?.neededGuests.some((one) => isMeant(one) && one.isRouter))
    return true;
  if ((await readRouters(here)).some(isMeant)) return true;
  // A failover may have left out the cards by which a router is recognised.
  const { original = {} } = (await readUsable(here, ADJUSTMENTS_STATE))?.records.findLast(isMeant) ?? {};
  const before = { name: original.name, settings: new Map(Object.entries(original)) };
  if (looksLikeRouter(before)) return true;
  const config = await cluster.config();
  const versions = config.homes.has(guest) ? [before, await readSetup(config, guest)] : [before];
  const macs = new Map(versions.flatMap((one) => macsOf(guest, one)));
  return macs.size > 0 && (await readGatewayMacs(node)).some((mac) => macs.has(mac));
}

export async function readUsable<T>(here: Reader, file: StateFile<T>): Promise<T | undefined> {
  return usableState(file, await readPveFile(here, file.path));
}

/** With a damaged file, which `doctor` reports, no router returns by itself. */
export async function readRouters(here: Reader): Promise<RouterRecord[]> {
  return (await readUsable(here, ROUTERS_STATE))?.routers ?? [];
}

/** Records the routers among these guests, as the plan has announced. Call it before they are reassigned. */
export async function recordRouters(cluster: Cluster, guests: readonly GuestSetup[]): Promise<void> {
  const facts = await readClusterFacts(cluster.here);
  for (const guest of guests.filter((one) => isRouter(facts, one))) {
    const { id, tool, home: node } = guest;
    // It is missing if HA has moved the guest, after fencing its node.
    const config = await readPveFile(cluster.here, configPath(guest, node));
    if (config !== undefined) await putRouter(cluster, { guest: id, tool, node, config });
  }
}

type RouterId = Pick<RouterRecord, "guest" | "node">;

export function putRouter(cluster: Cluster, record: RouterRecord): Promise<void> {
  return replaceRouter(cluster, record, [record]);
}

/** Changes a record if there is one. Without `changes`, it deletes it. */
export async function updateRouter(
  cluster: Cluster,
  id: RouterId,
  changes?: Partial<RouterRecord>,
): Promise<void> {
  const known = (await readRouters(cluster.here)).find((one) => isSameRouter(one, id));
  if (known) await replaceRouter(cluster, id, changes ? [{ ...known, ...changes }] : []);
}

async function replaceRouter(cluster: Cluster, id: RouterId, next: readonly RouterRecord[]): Promise<void> {
  const what = `${next.length > 0 ? "write" : "end"} the record of guest ${id.guest}, the router of ${id.node}`;
  await cluster.state(ROUTERS_STATE).update({ what, undo: UNDO }, (current) => {
    const routers = [...(current?.routers ?? []).filter((one) => !isSameRouter(one, id)), ...next];
    return routers.length > 0 ? { routers } : undefined;
  });
}

export function isSameRouter(one: RouterId, other: RouterId): boolean {
  return one.guest === other.guest && one.node === other.node;
}
