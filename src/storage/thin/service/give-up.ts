/** What the watch over a pool needs in an emergency, beside holdings.ts. Saved data is never given up. */

import type { Cluster } from "../../../cluster/cluster.ts";
import type { Host } from "../../../host/host.ts";
import { waitFor } from "../../../host/run.ts";
import { findSetup } from "../../../pve/guests/guest.ts";
import type { Pool } from "../../../space/decide.ts";
import { findLv, type Lv, type LvName, listThin, lvPath } from "../../../storage-tools/lvm/list.ts";
import { endUsers, type PoolStatus } from "../../../storage-tools/lvm/status.ts";
import { ofUsableMetadata } from "../../../storage-tools/lvm/thresholds.ts";
import { presentHistory } from "../history.ts";
import { disksOf, holdingOf, isBaseOf, type ThinHolding } from "../holdings.ts";
import { PARTIAL_PREFIX, type ThinVersion, VERSION_PREFIX, versionsIn } from "../layout.ts";
import { hasDisksIn } from "../pair.ts";
import { deleteLvs, lvOf, readStore } from "../store.ts";

export function isOurs({ name }: Lv): boolean {
  return name.startsWith(VERSION_PREFIX) || name.startsWith(PARTIAL_PREFIX);
}

export function poolOfStatus({ sizeBytes, metadataBytes, used }: PoolStatus): Pool {
  return {
    totalBytes: sizeBytes,
    freeBytes: Math.round(sizeBytes * (1 - (used?.data ?? 0))),
    metadata: used && ofUsableMetadata(used.metadata, metadataBytes),
  };
}

/** A replica does not grow, so it is in the way only of a guest that runs in its pool. */
export function hasRunningGuest(pool: LvName, lvs: readonly Lv[]): boolean {
  return lvs.some((lv) => poolPath(lv) === lvPath(pool) && lv.isOpen && !isOurs(lv));
}

/** The earlier states of this node's guests. After Proxmox's migration, LVM alone cannot tell them from replicas. */
export async function supersededOn(cluster: Cluster): Promise<ThinHolding[]> {
  const { here } = cluster;
  const [config, store] = await Promise.all([cluster.config(), readStore(here)]);
  const found: ThinVersion<Lv>[] = [];
  for (const [id, versions] of Map.groupBy(versionsIn(store.lvs.map(lvOf)), ({ guest }) => guest)) {
    const guest = await findSetup(config, id);
    if (guest?.home !== here.name || guest.disks.length === 0 || !hasDisksIn(store, guest)) continue;
    const history = await presentHistory(here, guest, versions, { store });
    found.push(...versions.filter((one) => one.history === history && !one.isHeld));
  }
  return found.flatMap((one) => holdingOf(one));
}

/** The versions of other nodes' guests that those nodes have too, right now. Any other may be the last copy of a guest. */
export async function reproducibleIn(cluster: Cluster, lvs: readonly Lv[]): Promise<ThinHolding[]> {
  const { homes } = await cluster.config();
  const found: ThinHolding[] = [];
  // Disks that a guest has left here are compared with their base. Those that a migration is bringing have none.
  const free = versionsIn(lvs).filter((one) => !one.isHeld && !isBaseOf(one, disksOf(one.guest, lvs)));
  for (const [home, versions] of Map.groupBy(free, ({ guest }) => homes.get(guest))) {
    if (home === undefined || home === cluster.here.name || !(await cluster.isOnline(home))) continue;
    const there = await listThin(await cluster.node(home));
    if (there.pools.some(({ health }) => health !== "ok")) continue;
    const ids = versionsIn(there.lvs).flatMap(({ id, guest }) =>
      disksOf(guest, there.lvs).length > 0 ? id : [],
    );
    found.push(...versions.flatMap((one) => (ids.includes(one.id) ? holdingOf(one, "replica") : [])));
  }
  return found;
}

/** Removes volumes of ours, and ends any transfer that uses them, because that could take days. */
export async function removeNow(host: Host, lvs: readonly Lv[]): Promise<void> {
  let left = lvs;
  const open = lvs.filter(({ isOpen }) => isOpen);
  for (const lv of open) await endUsers(host, lv);
  if (open.length > 0)
    await waitFor(10_000, 500, async () => {
      const listing = await listThin(host);
      left = lvs.flatMap((lv) => findLv(listing.lvs, lv) ?? []);
      return !left.some(({ isOpen }) => isOpen);
    });
  await deleteLvs(host, left);
}

export function poolPath({ vg, pool }: Lv): string {
  return lvPath({ vg, name: pool });
}
