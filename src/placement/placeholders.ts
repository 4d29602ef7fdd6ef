/**
 * A container that starts without a mount point would write into the directory below it, on its root disk, and the failback
 * would hide those files. A failover therefore binds an empty directory there, read-only.
 */

import { join } from "node:path/posix";
import { changedSettings } from "../cluster/guests/left-out.ts";
import type { Host } from "../host/host.ts";
import { unix } from "../host/unix-text.ts";
import { nextSettings, type Settings, volumesOf } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { changeStorage } from "../storage-tools/command.ts";
import { EMPTY_DIRECTORY, MIRRORS_PATH } from "../storage-tools/mirror-names.ts";
import type { Adjustment } from "./assessment.ts";

/** Returns the adjustments with a placeholder for each mount point whose data is left out. */
export function withPlaceholders(guest: GuestSetup, adjustments: readonly Adjustment[]): Adjustment[] {
  const settings = nextSettings(guest);
  const kept = mountPointsIn(changedSettings(settings, adjustments));
  // LXC cannot create a mount point in a read-only directory, so the container would not start.
  const vacant = volumesOf({ settings }).flatMap(({ slot, options }) => {
    const mp = options.get("mp");
    const isLeftOut = adjustments.some(
      ({ key, kind, value }) => key === slot && kind === "data" && value === undefined,
    );
    return mp && isLeftOut && slot !== "rootfs" && !kept.some((one) => isBelow(one, mp)) ? { slot, mp } : [];
  });
  return adjustments.map((one) => {
    const mp = vacant.find(({ slot }) => slot === one.key)?.mp;
    if (mp === undefined || vacant.some((outer) => isBelow(mp, outer.mp))) return one;
    // Proxmox migrates a container with a bind mount only if that is marked, and its replication fails on any other.
    return { ...one, value: `${EMPTY_DIRECTORY},mp=${mp},replicate=0,ro=1,shared=1` };
  });
}

function mountPointsIn(settings: Settings): string[] {
  const entries = settings.get("lxc.mount.entry")?.split("\n") ?? [];
  return [
    ...volumesOf({ settings }).flatMap(({ options }) => options.get("mp") ?? []),
    // An absolute target begins with the path of the container's root on its node.
    ...entries.flatMap((line) => line.split(unix(/\s+/))[1]?.replace(unix(/^\/.*?\/rootfs\//), "") ?? []),
  ];
}

function isBelow(path: string, directory: string): boolean {
  const [inner, outer] = [join("/", path, "/"), join("/", directory, "/")];
  return inner !== outer && inner.startsWith(outer);
}

export function hasPlaceholder(guest: Pick<GuestSetup, "settings">): boolean {
  return volumesOf(guest).some(({ volid }) => volid === EMPTY_DIRECTORY);
}

/** Nothing deletes the directory, so a container also starts after a reboot, and without tailmox. */
export function createEmptyDirectory(node: Host): Promise<void> {
  // The users of an unprivileged container must be able to list it, whatever the umask is.
  return changeStorage(node, ["mkdir", "-p", "-m", "755", MIRRORS_PATH, EMPTY_DIRECTORY]);
}
