/** How much room a node has for archives, and how large that of a guest can get. The limits are those of src/space/. */

import { UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import type { Section } from "../../pve/files/section-file.ts";
import { savedDisks } from "../../pve/guests/backup-target.ts";
import { sizeOf } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { roomFor } from "../../space/decide.ts";
import type { Capacity } from "../../space/limits.ts";
import { driver } from "../disks.ts";
import { type FileSystem, readFileSystem } from "../file-system.ts";
import { usedBy } from "../measure.ts";

export interface ArchiveRoom extends Pick<FileSystem, "type" | "source" | "space"> {
  /** How much the file system takes. Like the pool's figure, it is negative beyond the limit. */
  readonly bytes: number;
  /** The pool that the file system shares with guests, by the name of a volume in it. */
  readonly pool:
    | { readonly dataset: string; readonly bytes: number; readonly space: Capacity | undefined }
    | undefined;
}

export function leastOf({ bytes, pool }: ArchiveRoom): number {
  return Math.min(bytes, pool?.bytes ?? bytes);
}

/** Throws if the room cannot be measured. */
export async function readArchiveRoom(
  node: Reader,
  storages: readonly Section[],
  path: string,
): Promise<ArchiveRoom> {
  const { type, source, space: own, storage } = await readFileSystem(node, storages, path);
  const bytes = roomFor(own, "backup");
  // df knows neither how full a thin pool is, nor how large a ZFS pool is.
  if (storage === undefined) return { type, source, space: own, bytes, pool: undefined };
  const dataset = `${storage}/backup`;
  const space = (await driver.space(node, [dataset])).get(storage);
  return {
    type,
    source,
    space: own,
    bytes,
    pool: { dataset, space, bytes: space ? roomFor(space, "backup") : 0 },
  };
}

/**
 * What the disks in a guest's backup take now. An archive leaves out empty blocks, so it is no larger than that, however
 * badly the data compresses. Throws if a disk cannot be measured.
 */
export async function readDataBytes(
  home: Reader,
  storages: readonly Section[],
  guest: GuestSetup,
): Promise<number> {
  let sum = 0;
  for (const disk of savedDisks(guest)) {
    const bytes = Math.min(sizeOf(disk) || Infinity, (await usedBy(home, storages, guest, disk)) || Infinity);
    if (!Number.isFinite(bytes)) {
      throw new UserError("E_COPY_STORAGE", `the size of ${disk.slot} of ${guest.title} is not known`, {
        likely: "its setting has no size",
        fix: `on ${guest.home}: ${guest.tool === "qm" ? "qm disk" : "pct"} rescan --vmid ${guest.id}`,
      });
    }
    sum += bytes;
  }
  return sum;
}
