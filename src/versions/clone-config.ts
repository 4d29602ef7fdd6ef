/** The configuration of the clone that a test failover or `restore --as` starts. */

import { basename } from "node:path/posix";
import { isCloudInit, isImage, type Settings, volumesOf } from "../pve/guests/config.ts";
import { withSettings } from "../pve/guests/edit-config.ts";
import { withNewGeneration } from "../pve/guests/generation.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { isContained } from "../pve/guests/host-settings.ts";
import { withoutUid } from "../pve/guests/uid.ts";
import { keyIs } from "../pve/traits/config-keys.ts";
import { isTestVmid } from "../state/records/scheduled-tests.ts";
import { cloneAt } from "../storage-tools/mirror-names.ts";
import { guestOfDisk, isCloudInitName, TEST_INFIX } from "../storage-tools/volume-names.ts";

const TAG = "tailmox-rehearsal";

/** The clone of a backup has this tag too, but its disks have ordinary names. */
export function hasCloneTag({ settings }: Pick<GuestSetup, "settings">): boolean {
  return settings.get("tags") === TAG;
}

export function isClone({ id, settings }: GuestSetup): boolean {
  if (!isTestVmid(id) || !hasCloneTag({ settings })) return false;
  const own = volumesOf({ settings }).filter((volume) => !volume.isCdrom && !isImage(volume));
  return own.every(
    ({ volid }) => volid.includes(`-${id}${TEST_INFIX}`) || cloneAt(volid)?.clone.use === `${id}-rehearsal`,
  );
}

/** The VMID in the name of a volume, if a test failover may have created it. */
export function testGuestOf(volume: string): string | undefined {
  return basename(volume).includes(TEST_INFIX) || isCloudInitName(volume) ? guestOfDisk(volume) : undefined;
}

/** The disks that the clone needs its own copy of. */
export function ownDisks(settings: Settings) {
  return volumesOf({ settings }).filter(
    (volume) =>
      !["unused", "memory"].includes(volume.role) &&
      !volume.isCdrom &&
      !isImage(volume) &&
      volume.storageId !== undefined,
  );
}

/**
 * Returns the text for a clone whose VMID is `id`, and the keys that it cannot have because they reach outside it, such as
 * devices, host directories and raw arguments, or because tailmox does not know whether they do.
 * `volumes` has the clone's volume for each of `ownDisks`, by key.
 */
export function cloneConfig(
  guest: Pick<GuestSetup, "id" | "tool" | "settings">,
  id: string,
  volumes: ReadonlyMap<string, string>,
  keepsHookscript = false,
): { readonly text: string; readonly untried: readonly string[] } {
  const settings = new Map<string, string>();
  const untried: string[] = [];
  const [storageId] = [...volumes.values()].map((volid) => volid.split(":")[0]);
  for (const [key, value] of guest.settings) {
    const [volume] = volumesOf({ settings: new Map([[key, value]]) });
    const own = volumes.get(key);
    if (volume && own) settings.set(key, value.replace(volume.volid, own));
    else if (volume && isCloudInit(volume)) settings.set(key, `${storageId}:vm-${id}-cloudinit,media=cdrom`);
    // With this option, QEMU discards what the clone writes to the image.
    else if (volume && isImage(volume) && !volume.isCdrom)
      settings.set(key, `${value.replace(/,snapshot=\w+/, "")},snapshot=1`);
    else if (isContained(key, value) || (volume && isImage(volume))) settings.set(key, value);
    else if (key === "hookscript" && keepsHookscript) settings.set(key, value);
    else if (!keyIs(key, "incidental")) untried.push(key);
  }
  const order = /order=([^,]+)/.exec(settings.get("boot") ?? "")?.[1];
  const bootable = order?.split(";").filter((slot) => settings.has(slot));
  if (bootable?.length) settings.set("boot", `order=${bootable.join(";")}`);
  else if (bootable) settings.delete("boot");
  if (guest.tool === "qm") settings.set("name", `rehearsal-of-${guest.id}`);
  return { text: withoutUid(withNewGeneration(withSettings("", settings.set("tags", TAG)))), untried };
}
