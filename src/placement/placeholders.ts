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
import { EMPTY_DIRECTORY, EMPTY_SOURCE, MIRRORS_PATH } from "../storage-tools/mirror-names.ts";
import type { Adjustment } from "./assessment.ts";
import { bindsDirectory, isDataPath } from "./directories.ts";

/** Returns the adjustments with a placeholder for each mount point whose data is left out. */
export function withPlaceholders(guest: GuestSetup, adjustments: readonly Adjustment[]): Adjustment[] {
  const settings = nextSettings(guest);
  const kept = mountsIn(changedSettings(settings, adjustments));
  // LXC cannot create a mount point in a read-only directory, so the container would not start.
  const vacant = mountsIn(settings).filter(
    (mount) =>
      mount.hasData &&
      adjustments.some(({ key, kind }) => key === mount.key && kind === "data") &&
      !kept.some(({ path }) => path === mount.path || isBelow(path, mount.path)),
  );
  const outermost = vacant.filter(({ path }) => !vacant.some((outer) => isBelow(path, outer.path)));
  return adjustments.map((one) => {
    const added = outermost.filter(({ key }) => key === one.key).map(({ placeholder }) => placeholder);
    return added.length > 0 ? { ...one, value: [one.value ?? [], added].flat().join("\n") } : one;
  });
}

/** The mount points inside the container that have a placeholder in these settings. */
export function placeholdersIn(settings: Settings): string[] {
  return mountsIn(settings).flatMap(({ line, placeholder, path }) => (line === placeholder ? path : []));
}

function mountsIn(settings: Settings) {
  const volumes = volumesOf({ settings }).flatMap(({ slot: key, options }) => {
    const mp = options.get("mp");
    // Proxmox migrates a container with a bind mount only if that is marked, and its replication fails on any other.
    const placeholder = `${EMPTY_DIRECTORY},mp=${mp},replicate=0,ro=1,shared=1`;
    return mp
      ? { key, line: settings.get(key), path: join("/", mp), hasData: key !== "rootfs", placeholder }
      : [];
  });
  const key = "lxc.mount.entry";
  const entries = (settings.get(key)?.split("\n") ?? []).map((line) => {
    const [source = "", target = ""] = line.split(unix(/\s+/));
    // An absolute target begins with the path of the container's root on its node.
    const path = join("/", target.replace(unix(/^\/.*?\/rootfs\//), ""));
    // It is optional because the original may have been a single file, on which no file system can be mounted.
    const placeholder = `${EMPTY_SOURCE} ${target} tmpfs ro,mode=755,create=dir,optional 0 0`;
    return { key, line, path, hasData: bindsDirectory(line) && isDataPath(source), placeholder };
  });
  return [...volumes, ...entries];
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
