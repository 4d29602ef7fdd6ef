import type { Reader } from "../../host/host.ts";
import { parseSections, type Section } from "../../pve/files/section-file.ts";
import { type GuestConfig, parseGuestConfig } from "../../pve/guests/config.ts";
import { type GuestId, readConfigFiles } from "../../pve/guests/guest.ts";
import { parseVolume, type Volume, volumesOf } from "../../pve/guests/renumber-config.ts";
import { contentTypesOf, isAvailableOn, listVolumes } from "../../pve/guests/storage.ts";
import { listStopped } from "../../pve/guests/vms.ts";
import { isGuestContent } from "../../pve/traits/content-types.ts";
import { hasTrait } from "../../pve/traits/storage-types.ts";

/** A guest of the joining host. */
export interface LocalGuest extends GuestId, GuestConfig {
  readonly text: string;
  readonly volumes: readonly Volume[];
  /** Whether it runs or is paused. A hibernated VM counts too, because it runs once its lock is resolved. */
  readonly isActive: boolean;
}

export interface GuestFacts {
  readonly guests: readonly LocalGuest[];
  readonly storages: readonly Section[];
  /** The volumes on each storage that can rename them, or the reason why they could not be listed. */
  readonly stored: ReadonlyMap<string, readonly Volume[] | string>;
}

/** Reads what decides whether the guests of a standalone host can be renumbered. */
export async function readGuestFacts(reader: Reader, node: string): Promise<GuestFacts> {
  const storages = await readStorages(reader);
  const renaming = storages.filter(
    (storage) => hasTrait(storage, "renumbers") && contentTypesOf(storage).some(isGuestContent),
  );
  const lists = renaming.map(async (storage) => {
    const { id } = storage;
    const ids = isAvailableOn(storage, node)
      ? await listVolumes(reader, node, id)
      : "it is disabled on this host";
    return [id, typeof ids === "string" ? ids : [...ids].flatMap((one) => parseVolume(one) ?? [])] as const;
  });
  const [guests, stored] = await Promise.all([readLocalGuests(reader, node), Promise.all(lists)]);
  return { guests, storages, stored: new Map(stored) };
}

export async function readStorages(reader: Reader): Promise<Section[]> {
  return parseSections((await reader.text("/etc/pve/storage.cfg")) ?? "");
}

/** Throws E_COMMAND_FAILED if Proxmox does not say which guests run. */
export async function readLocalGuests(reader: Reader, node: string): Promise<LocalGuest[]> {
  const files = await readConfigFiles(reader, node);
  const lists = [...new Set(files.map(({ tool }) => tool))].map((tool) => listStopped(reader, node, tool));
  const stopped = new Set((await Promise.all(lists)).flat());
  return files.map((file) => {
    const config = parseGuestConfig(file.text);
    const isActive = !stopped.has(file.id) || config.settings.get("lock") === "suspended";
    return { ...file, ...config, volumes: volumesOf(file.text), isActive };
  });
}

/** Every volume that a guest names or a storage lists, each once. */
export function allVolumes({ guests, stored }: GuestFacts): Volume[] {
  const listed = [...stored.values()].flatMap((list) => (typeof list === "string" ? [] : list));
  const all = [...listed, ...guests.flatMap(({ volumes }) => volumes)];
  return [...new Map(all.map((volume) => [placeOf(volume), volume])).values()];
}

/** Identifies a volume whether or not its ID begins with the disk of a template. */
export function placeOf({ storage, tail }: Volume): string {
  return `${storage}:${tail}`;
}
