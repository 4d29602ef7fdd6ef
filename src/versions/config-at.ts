/** The configuration with which a guest continues from a restore point. */

import {
  allVolumesOf,
  type GuestVolume,
  isReplicated,
  networkCardsOf,
  parseGuestConfig,
  type Settings,
  volumesOf,
  withProperty,
} from "../pve/guests/config.ts";
import { withOnlySettings, withSettings } from "../pve/guests/edit-config.ts";
import { settingsAt, settingsToStore } from "../pve/guests/snapshots.ts";
import { metaWithUidOf, withMeta } from "../pve/guests/uid.ts";
import { keyIs } from "../pve/traits/config-keys.ts";
import { withChanges } from "../state/records/adjustments.ts";
import { isStandIn } from "../storage-tools/mirror-names.ts";

/**
 * A configuration with the settings of a scheduled point, and with the snapshots of the later configuration `text`.
 * Without `stored`, it has the later settings. Proxmox does not update the stored settings when it moves or renames a
 * volume, so one that the guest no longer has gives way to its successor in the same slot.
 */
export function withStoredSettings(text: string, stored: string | undefined): string {
  const settings = settingsAt(stored ?? settingsToStore(text), undefined);
  const later = parseGuestConfig(text);
  const [then, now] = [volumesOf({ settings }), volumesOf(later)];
  const onlyIn = (own: readonly GuestVolume[], other: readonly GuestVolume[]) =>
    own.filter((one) => one.storageId && !one.isCdrom && !other.some(({ volid }) => volid === one.volid));
  const replaced = onlyIn(now, then).filter(({ slot }) => onlyIn(then, now).some((one) => one.slot === slot));
  for (const key of ["parent", ...replaced.map(({ slot }) => slot)]) {
    const value = later.settings.get(key);
    if (value !== undefined) settings.set(key, value);
  }
  return withOnlySettings(text, settings);
}

/**
 * `then` has the point's settings, in the section `snapshot` if that is given. These stay as they are in `present`:
 *
 * - the cards that both have, because their bridges and addresses fit the node on which the guest is now;
 * - the tags, which hold the owner's choices for tailmox;
 * - "Skip replication" of each disk, which decides what crosses the link;
 * - "Start at boot", so that a guest that is meant to be off stays off;
 * - the uid, as in Proxmox's rollback;
 * - the keys in `adjusted`, which a failover has fitted to that node;
 * - the mount points that had a placeholder or the clone of a mirror, because the point is from the time of a failover.
 *
 * A disk that the point lacks becomes an unused disk, as in Proxmox's rollback.
 */
export function configAt(
  then: string,
  snapshot: string | undefined,
  present: string,
  adjusted: readonly string[],
): string {
  const settings = settingsAt(then, snapshot);
  const now = parseGuestConfig(present);
  const standIns = [...settings].flatMap(([key, value]) =>
    /^(mp\d+|lxc\.mount\.entry)$/.test(key) && isStandIn(value) ? key : [],
  );
  for (const key of [...sharedCards(settings, now.settings), "tags", "onboot", ...adjusted, ...standIns]) {
    const value = now.settings.get(key);
    if (value === undefined) settings.delete(key);
    else settings.set(key, value);
  }
  for (const disk of volumesOf({ settings })) {
    const later = volumesOf(now).find(({ volid, role }) => volid === disk.volid && role === disk.role);
    if (!later || isReplicated(later) === isReplicated(disk)) continue;
    const plain = withProperty(settings.get(disk.slot) ?? "", "replicate", undefined);
    settings.set(disk.slot, isReplicated(later) ? plain : `${plain},replicate=0`);
  }
  const named = volumesOf({ settings }).map(({ volid }) => volid);
  const dropped = volumesOf(now).filter(
    ({ volid, role, isCdrom, storageId }) =>
      !named.includes(volid) && role !== "memory" && !isCdrom && storageId !== undefined,
  );
  let number = 0;
  for (const { volid } of dropped) {
    while (settings.has(`unused${number}`)) number += 1;
    settings.set(`unused${number}`, volid);
  }
  return withMeta(withOnlySettings(then, settings), metaWithUidOf(settings, now.settings));
}

/** Sets these keys. The volumes that they name leave their other slots, and a disk that they displace becomes unused. */
export function withSlots(text: string, slots: Readonly<Record<string, string>> | undefined): string {
  if (!slots) return text;
  const settings = new Map(Object.entries(slots));
  const named = volumesOf({ settings }).map(({ volid }) => volid);
  const vacated = volumesOf(parseGuestConfig(text)).filter(({ volid }) => named.includes(volid));
  const changes = new Map([...vacated.map(({ slot }) => [slot, undefined] as const), ...settings]);
  return configAt(withSettings(text, changes), undefined, text, []);
}

function sharedCards(then: Settings, now: Settings): string[] {
  const macOf = (settings: Settings, key: string) =>
    networkCardsOf({ settings: new Map([[key, settings.get(key) ?? ""]]) })[0]?.mac;
  return [...then.keys()]
    .filter((key) => macOf(then, key) !== undefined && macOf(then, key) === macOf(now, key))
    .flatMap((key) => [key, key.replace("net", "ipconfig")]);
}

/** Removes volumes from all sections. While a configuration names one that is absent, Proxmox cannot replicate the guest. */
export function withoutVolumes(text: string, isAbsent: (volume: GuestVolume) => boolean): string {
  const config = parseGuestConfig(text);
  if (!allVolumesOf(config).some(isAbsent)) return text;
  const sections = [[undefined, config.settings] as const, ...config.sections];
  return withChanges(
    text,
    sections.flatMap(([section, settings]) =>
      volumesOf({ settings })
        .filter(isAbsent)
        .flatMap(({ slot, role }) =>
          role === "memory" ? [...settings.keys()].filter((key) => keyIs(key, "savedMemory")) : [slot],
        )
        .map((key) => ({ key, section })),
    ),
  );
}

export function withLock(text: string, lock: string | undefined): string {
  return withSettings(text, new Map([["lock", lock]]));
}
