/**
 * Proxmox's migration may give disks other names, or even each other's, but it keeps their slots. The features find a
 * replica's disks by name. So plans see the replica under the new names, and a sync or a promotion first renames it.
 */

import { basename, dirname } from "node:path/posix";
import { because } from "../../host/unattended.ts";
import { parseGuestConfig, replaceVolumes, volumesOf } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { datasetIn } from "../../pve/guests/storage.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { renameLv } from "../../storage-tools/lvm/lvm.ts";
import { guestOfDisk, shownName } from "../../storage-tools/volume-names.ts";
import { versionName } from "./layout.ts";
import type { ThinNode } from "./pools.ts";
import type { StoredVersion } from "./store.ts";
import { replicaOn } from "./volumes.ts";

/**
 * The renames after which each slot has the data that it had at the last sync. Returns "unclear" if the owner has also
 * removed a slot, so that neither the names nor the slots say which disk is which.
 */
export function findRenames(thin: ThinNode, guest: GuestSetup) {
  const replica = replicaOn(thin, guest.id);
  const present = volumesOf(guest).flatMap(({ slot, volid, isCdrom }) => {
    const name = datasetIn(thin.storages, volid);
    return name && !isCdrom && guestOfDisk(name) === guest.id ? { slot, name } : [];
  });
  const isLive = thin.name === guest.home && present.some(({ name }) => thin.volumes.has(name));
  if (!replica || isLive) return [];
  const changed = replica.disks
    .map((disk) => ({
      ...disk,
      aside: `vm-${guest.id}-former-${disk.index}`,
      bySlot: present.find(({ slot }) => slot === disk.slot),
      byName: present.find(({ name }) => name === disk.volume),
    }))
    .filter(({ slot, bySlot, byName }) => slot !== undefined && (!bySlot || bySlot !== byName));
  const isInOtherSlot = changed.some(
    ({ byName }) => byName && changed.some(({ bySlot }) => bySlot === byName),
  );
  const hasAllSlots = changed.every(({ bySlot }) => bySlot);
  const hasMoved = replica.takenOn !== guest.home || replica.takenOn === thin.name;
  const isBegun = changed.some(({ volume, aside, bySlot }) => bySlot && basename(volume) === aside);
  // A VM may have been migrated away and back.
  if (!hasMoved && !isBegun && !(guest.tool === "qm" && isInOtherSlot && hasAllSlots)) return [];
  if (!hasAllSlots && changed.length > 1 && changed.some(({ byName }) => byName)) return "unclear";
  return changed.flatMap(({ volume, lv, aside, bySlot, byName }) => {
    const pool = thin.pools.get(dirname(bySlot?.name ?? ""));
    const isInPool = pool?.vg === lv.stored.vg && pool.name === lv.stored.pool;
    const fits = bySlot && (isInPool || dirname(bySlot.name) === dirname(volume));
    const spare = versionName(`${dirname(volume)}/${aside}`, replica.name);
    // A disk that cannot follow its slot into another pool must not be taken for the one that has got its name.
    if (!fits && !(bySlot && byName)) return [];
    return { lv, spare, final: fits ? versionName(bySlot.name, replica.name) : spare };
  });
}

/** The node as it will be after `followNames` for these guests. */
export function withFollowedNames(thin: ThinNode, guests: readonly GuestSetup[]): ThinNode {
  const found = guests.map((guest) => findRenames(thin, guest));
  const renames = found.flatMap((one) => (one === "unclear" ? [] : one));
  if (renames.length === 0) return thin;
  const names = new Map(renames.map(({ lv, final }) => [lv.name, final]));
  return { ...thin, volumes: new Map([...thin.volumes].map(([name, lv]) => [names.get(name) ?? name, lv])) };
}

/**
 * Call this only if the guest continues the replica. It can be repeated. `placed` is the node once the places of the new
 * names have been recorded. Returns whether anything was renamed.
 */
export async function followNames(
  node: PveNode,
  thin: ThinNode,
  guest: GuestSetup,
  placed = thin,
): Promise<boolean> {
  const found = findRenames(thin, guest);
  const renames = (found === "unclear" ? [] : found)
    .map(({ lv: { stored: lv }, spare, final }) => {
      // In another pool than its place, the name would mean another disk.
      const name = placed.isPlaceOf(final, lv) ? placed.lvNameOf(final) : basename(spare);
      return { lv, spare: basename(spare), final: name };
    })
    .filter(({ lv, final }) => lv.name !== final);
  const rename = async (vg: string, from: string, to: string) => {
    if (from !== to) await renameLv(node, { vg, name: from }, to);
  };
  await because(`a migration has renamed the disks of guest ${guest.id}`, async () => {
    for (const { lv, spare } of renames) await rename(lv.vg, lv.name, spare);
    for (const { lv, spare, final } of renames) await rename(lv.vg, spare, final);
  });
  return renames.length > 0;
}

/** A version's stored configuration, with the names that its disks have now. */
export function withPresentNames(text: string, { disks }: StoredVersion): string {
  const slots = new Map(volumesOf(parseGuestConfig(text)).map(({ volid, slot }) => [volid, slot]));
  return replaceVolumes(text, (volid) => {
    const disk = disks.find(({ slot }) => slot !== undefined && slot === slots.get(volid));
    return disk ? shownName(disk.volume) : volid;
  });
}
