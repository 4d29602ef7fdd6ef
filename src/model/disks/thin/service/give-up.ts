/**
 * Which of tailmox's volumes may be deleted so that the owner's guests keep running. Saved data never is. For all that
 * grows, this is decided from LVM alone, because a pool also fills while there is no quorum or no /etc/pve.
 */

import { basename } from "node:path/posix";
import type { Host } from "../../../../host/host.ts";
import { waitFor } from "../../../../host/run.ts";
import { findSetup } from "../../../../pve/guests/guest.ts";
import { findLv, type Lv, listThin, lvPath } from "../../../../storage/thin/list.ts";
import { removeLvs } from "../../../../storage/thin/lvm.ts";
import { endUsers } from "../../../../storage/thin/status.ts";
import { guestOfDisk, TEST_INFIX } from "../../../../storage/volume-names.ts";
import type { Cluster } from "../../../cluster.ts";
import { isLinked, presentHistory } from "../history.ts";
import {
  fieldsOf,
  PARTIAL_PREFIX,
  type ThinVersion,
  unfinishedIn,
  VERSION_PREFIX,
  versionsIn,
} from "../layout.ts";
import { hasDisksIn } from "../pair.ts";
import { deleteUnusedConfigs, lvOf, readStore } from "../store.ts";

export interface Expendable {
  /** Such as "restore points of guest 100". */
  readonly what: string;
  readonly lvs: readonly Lv[];
}

export function isOurs({ name }: Lv): boolean {
  return name.startsWith(VERSION_PREFIX) || name.startsWith(PARTIAL_PREFIX);
}

/**
 * Unfinished transfers, and the snapshots that grow as this node's guests write, in the order in which they go.
 * A guest is this node's if it runs here, or is among `owned`.
 */
export function growingIn(node: string, lvs: readonly Lv[], owned: readonly string[] = []): Expendable[] {
  const all = [...unfinishedIn(lvs), ...versionsIn(lvs)];
  const usedBy = (guest: string) =>
    disksOf(guest, lvs).filter(({ isOpen }) => isOpen || owned.includes(guest));
  const continued = all.flatMap((one) => (isBaseOf(one, usedBy(one.guest)) ? one.history : []));
  const own = all.filter((version) => {
    if (continued.includes(version.history)) return true;
    const disks = disksOf(version.guest, lvs);
    const isOwn = usedBy(version.guest).length > 0;
    const isOfTheseDisks = version.disks.every(({ volume }) =>
      disks.some(({ name }) => name === basename(volume)),
    );
    // A disk that is merely left here, or is arriving with a migration, does not make a replica dispensable.
    if (version.takenOn !== node) return isOwn && isOfTheseDisks;
    // A hold keeps the base for saving a stopped guest's changes.
    return isOwn || (isOfTheseDisks && !version.isHeld);
  });
  return [
    ...lvs
      .filter(({ name }) => name.startsWith(PARTIAL_PREFIX))
      .map((lv) => ({ what: "unfinished transfers", lvs: [lv] })),
    ...inOrder(own),
  ];
}

function isBaseOf(version: ThinVersion<Lv>, disks: readonly Lv[]): boolean {
  return version.disks.some((disk) => isLinked(disk, disks));
}

function inOrder(versions: readonly ThinVersion<Lv>[]): Expendable[] {
  const ofKind = (kind: ThinVersion["kind"], what: string) =>
    versions
      .filter((one) => one.kind === kind)
      .sort((a, b) => a.timeMs - b.timeMs)
      .flatMap((one) => expendable(one, what));
  return [...ofKind("sync", "the sync snapshots"), ...ofKind("point", "restore points")];
}

/** The earlier states of this node's guests. After Proxmox's migration, LVM alone cannot tell them from replicas. */
export async function supersededOn(cluster: Cluster): Promise<Expendable[]> {
  const { here } = cluster;
  const [config, store] = await Promise.all([cluster.config(), readStore(here)]);
  const found: ThinVersion<Lv>[] = [];
  for (const [id, versions] of Map.groupBy(versionsIn(store.lvs.map(lvOf)), ({ guest }) => guest)) {
    const guest = await findSetup(config, id);
    if (guest?.home !== here.name || guest.disks.length === 0 || !hasDisksIn(store, guest)) continue;
    const history = await presentHistory(here, guest, versions, { store });
    found.push(...versions.filter((one) => one.history === history && !one.isHeld));
  }
  return inOrder(found);
}

/** The versions of other nodes' guests that those nodes have too, right now. Any other may be the last copy of a guest. */
export async function reproducibleIn(cluster: Cluster, lvs: readonly Lv[]): Promise<Expendable[]> {
  const { homes } = await cluster.config();
  const found: Expendable[] = [];
  // Disks that a guest has left here are compared with their base. Those that a migration is bringing have none.
  const free = versionsIn(lvs).filter((one) => !one.isHeld && !isBaseOf(one, disksOf(one.guest, lvs)));
  for (const [home, versions] of Map.groupBy(free, ({ guest }) => homes.get(guest))) {
    if (home === undefined || home === cluster.here.name || !(await cluster.isOnline(home))) continue;
    const there = await listThin(await cluster.node(home));
    if (there.pools.some(({ health }) => health !== "ok")) continue;
    const ids = versionsIn(there.lvs).flatMap(({ id, guest }) =>
      disksOf(guest, there.lvs).length > 0 ? id : [],
    );
    for (const one of versions.filter(({ id }) => ids.includes(id)))
      if (one.kind === "point") found.unshift(...expendable(one, "copies of restore points"));
      else found.push(...expendable(one, "the replica"));
  }
  return found;
}

function expendable({ guest, disks }: ThinVersion<Lv>, what: string): Expendable[] {
  const lvs = disks.flatMap(({ lv, isPartial }) => (isPartial ? [] : lv));
  return lvs.length > 0 ? [{ what: `${what} of guest ${guest}`, lvs }] : [];
}

export function disksOf(guest: string, lvs: readonly Lv[]): Lv[] {
  return lvs.filter(({ name }) => guestOfDisk(name) === guest && !name.includes(TEST_INFIX));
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
  await removeLvs(host, left);
  await deleteUnusedConfigs(
    host,
    lvs.flatMap((lv) => fieldsOf(lv).config ?? []),
  );
}

export function poolPath({ vg, pool }: Lv): string {
  return lvPath({ vg, name: pool });
}
