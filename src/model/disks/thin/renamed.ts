/**
 * Proxmox's migration may give disks other names, or even each other's. A failover finds a replica's disks by name, and the
 * first sync from the new node reads all data. So the replica gets the new names before that, by the slots of its disks.
 */

import { basename, dirname } from "node:path/posix";
import { routinely } from "../../../host/unattended.ts";
import { parseGuestConfig, replaceVolumes, volumesOf } from "../../../pve/guests/config.ts";
import { datasetIn, volumeName } from "../../../pve/guests/storage.ts";
import { renameLv } from "../../../storage/thin/lvm.ts";
import { guestOfDisk } from "../../../storage/volume-names.ts";
import { liveVolumes } from "./history.ts";
import { versionName } from "./layout.ts";
import type { Pair } from "./pair.ts";
import type { StoredDisk, StoredVersion } from "./store.ts";

/** Call this only if the guest continues the replica. Returns whether anything was renamed. */
export async function followNames({ config, guest, source, target }: Pair): Promise<boolean> {
  const { replica, node } = target;
  // Disks that tailmox has made or brought back have kept their names.
  const areOurs = liveVolumes(guest, source.store.lvs).some(({ tags }) =>
    tags.some((tag) => tag.startsWith("tmx.")),
  );
  if (!replica || replica.takenOn === guest.home || areOurs) return false;
  const successorOf = ({ slot, volume }: StoredDisk) =>
    volumesOf(guest)
      .flatMap((one) => (one.slot === slot && !one.isCdrom && datasetIn(config.storages, one.volid)) || [])
      .find((name) => guestOfDisk(name) === guest.id && dirname(name) === dirname(volume));
  const wanted = replica.disks.map(successorOf);
  const moves = replica.disks.flatMap((disk) => {
    const aside = `${dirname(disk.volume)}/vm-${guest.id}-former-${disk.index}`;
    const final = successorOf(disk) ?? (wanted.includes(disk.volume) ? aside : disk.volume);
    return final === disk.volume ? [] : { vg: disk.lv.vg, old: disk.volume, aside, final };
  });
  const lvName = (volume: string) => basename(versionName(volume, replica.name));
  await routinely(`a migration has renamed the disks of guest ${guest.id}`, async () => {
    for (const { vg, old, aside } of moves)
      if (old !== aside) await renameLv(node, { vg, name: lvName(old) }, lvName(aside));
    for (const { vg, aside, final } of moves)
      if (final !== aside) await renameLv(node, { vg, name: lvName(aside) }, lvName(final));
  });
  return moves.length > 0;
}

/** A version's stored configuration, with the names that its disks have now. */
export function withPresentNames(text: string, { disks }: StoredVersion): string {
  const slots = new Map(volumesOf(parseGuestConfig(text)).map(({ volid, slot }) => [volid, slot]));
  return replaceVolumes(text, (volid) => {
    const disk = disks.find(({ slot }) => slot !== undefined && slot === slots.get(volid));
    return disk ? volid.replace(volumeName(volid), basename(disk.volume)) : volid;
  });
}
