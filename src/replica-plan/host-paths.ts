/** Tells the paths of a node that hold a guest's data from those that lead to a device or a socket. */

import { isSameOnEveryNode } from "../cluster/storages/locate.ts";
import { EMPTY_DIRECTORY } from "../storage-tools/mirror-names.ts";

const DISK = /^\/dev\/(?:(?:sd|vd|nvme|md|mmcblk|zd)\w*$|(?:disk|mapper|zvol)\/)/;
const OTHER_DEVICE = /^\/dev\/(?:(?:bus|dvb|input|serial|shm|snd|usb)(?:\/|$)|tty|video)/;
/** Desktops mount removable disks below /run/media. */
const RUNTIME = /^\/(?:var\/)?run(?:$|\/(?!media|mount))|^\/tmp\/\.X11-unix|\.sock(?:et)?$/;

/** With `isVolume`, the configuration names the path as a drive or a mount point, so an unknown device is a disk. */
export function holdsData(path: string, isVolume: boolean): boolean {
  if (path === EMPTY_DIRECTORY || isSameOnEveryNode(path) || RUNTIME.test(path)) return false;
  return !path.startsWith("/dev/") || DISK.test(path) || (isVolume && !OTHER_DEVICE.test(path));
}
