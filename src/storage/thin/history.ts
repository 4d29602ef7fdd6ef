/**
 * Proxmox leaves our snapshots behind when it deletes a guest or restores a backup over it, and gives the VMID to the next
 * guest. This decides whether a version is still an earlier state of the guest that has the VMID now.
 */

import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { parseGuestConfig, volumesOf } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { isSameGuest } from "../../pve/guests/identity.ts";
import { volumeName } from "../../pve/guests/storage.ts";
import { type ListedTask, REPLACING, readListedTasks } from "../../pve/guests/task-lists.ts";
import { isSaved } from "../../storage-tools/volume-names.ts";
import { type ThinVersion, versionsIn } from "./layout.ts";
import { lvOf, readStore, readVersionConfig, type Store, type StoredDisk, type StoredLv } from "./store.ts";
import { areLinked } from "./volumes.ts";

interface Evidence {
  /** The volumes of the guest's node, if they have been read already. */
  readonly store?: Store;
  /** Other nodes that have taken the version, or have it. */
  readonly others?: readonly Reader[];
}

/** The history of the newest of these versions, unless the guest has been deleted or replaced since. */
export async function presentHistory(
  home: Reader,
  guest: GuestSetup,
  versions: readonly ThinVersion[],
  { store, others = [] }: Evidence = {},
): Promise<string | undefined> {
  const newest = versions.toSorted((a, b) => a.serial - b.serial).at(-1);
  if (!newest) return undefined;
  const { lvs } = store ?? (await readStore(home));
  return (await isContinued(newest, guest, lvs, [home, ...others])) ? newest.history : undefined;
}

/** A disk that `tailmox restore` or an undo has given the guest. Its origin and its predecessor may be deleted at any time. */
export const RESTORED_TAG = "tmx.restored";

/** These tasks give a guest new volumes with the data that the owner wants it to have. */
const MOVING = ["qmrollback", "vzrollback", "qmmove", "move_volume", "qmigrate", "vzmigrate"];

async function isContinued(
  version: ThinVersion,
  guest: GuestSetup,
  lvs: readonly StoredLv[],
  nodes: readonly [home: Reader, ...Reader[]],
): Promise<boolean> {
  const live = liveVolumes(guest, lvs);
  const own = versionsIn(lvs, guest.id).find(({ id }) => id === version.id)?.disks ?? [];
  const surviving = Math.max(
    own.filter((disk) => isLinked(disk, live)).length,
    live.filter((lv) => version.origins?.includes(markOf(lv))).length,
  );
  if (surviving >= version.diskCount) return true;
  for (const node of nodes) {
    const tasks = await readListedTasks(node, guest.id, REPLACING);
    const last = tasks.at(-1);
    if (last && (node.name === version.takenOn ? last.start !== version.lastTask : isSince(version, last)))
      return false;
  }
  if (surviving > 0) return true;
  const texts = await Promise.all(nodes.map((node) => readVersionConfig(node, version)));
  const text = texts.find((one) => one !== undefined);
  if (text !== undefined && !isSameGuest(parseGuestConfig(text), guest)) {
    // The owner may have changed a container's name or MAC address, and then migrated it or rolled it back.
    const origin = nodes.find(({ name }) => name === version.takenOn);
    return origin !== undefined && clock.now() - version.timeMs < LISTED_MS && hasMoved(origin, version);
  }
  if (version.takenOn !== guest.home) return true;
  // Proxmox's lists of tasks may have forgotten a deletion. If none of the version's disks is left, the guest therefore
  // counts as the same only if something else explains that, such as `tailmox restore`.
  if (live.some(({ tags }) => tags.includes(RESTORED_TAG))) return true;
  if (lvs.some((lv) => isSaved(lv.name) && version.origins?.includes(markOf(lv)))) return true;
  if (live.some(({ origin }) => origin !== undefined && !origin.startsWith("base-"))) return true;
  return hasMoved(nodes[0], version);
}

/** A deletion within this time is taken to be still in Proxmox's lists of tasks. */
const LISTED_MS = 6 * 3_600_000;

async function hasMoved(node: Reader, version: ThinVersion): Promise<boolean> {
  return (await readListedTasks(node, version.guest, MOVING)).some((task) => isSince(version, task));
}

/**
 * A mark tells a volume from a later one with the same name. It is short, because all tags share the volume group's
 * metadata area.
 */
export function markOf({ uuid }: Pick<StoredLv, "uuid">): string {
  return Bun.SHA256.hash(uuid, "hex").slice(0, 8);
}

/** Every disk of a version has the marks of all, so beyond this many, the rest share one. */
const MOST_MARKS = 16;

/** The `origins` of a version of these volumes. */
export function originsOf(lvs: readonly StoredLv[], volumes: readonly string[]): string {
  const marks = lvs.filter(({ name }) => volumes.includes(name)).map(markOf);
  const rest = marks.splice(MOST_MARKS).join("+");
  return [...marks, ...(rest === "" ? [] : [markOf({ uuid: rest })])].join("+");
}

function isSince({ timeMs }: ThinVersion, { end }: ListedTask): boolean {
  return end === undefined || end >= Math.floor(timeMs / 1000);
}

/** The volumes of a node that have the names of the guest's present disks. */
export function liveVolumes(guest: GuestSetup, lvs: readonly StoredLv[]): StoredLv[] {
  const names = volumesOf(guest).map(({ volid }) => volumeName(volid));
  return lvs.filter((lv) => names.includes(lvOf(lv).name));
}

/** Whether a disk is a snapshot of one of the volumes, or its origin. LVM forgets an origin when that is removed. */
export function isLinked({ lv }: StoredDisk, volumes: readonly StoredLv[]): boolean {
  return volumes.some((one) => areLinked(lvOf(one), lvOf(lv)));
}
