/** Finds the newest backup of each guest that a node can reach (docs/facts/proxmox.md#restoring-a-backup). */

import { z } from "zod";
import { reasonOf } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import type { Reader } from "../../host/host.ts";
import { mapPerNode } from "../../host/limit.ts";
import { pveshGet } from "../ask.ts";
import { listOf, type Section, setting } from "../files/section-file.ts";
import {
  chooseTarget,
  type RestoreTarget,
  readSpace,
  savedDisks,
  type TargetOptions,
} from "./backup-target.ts";
import { disksOf, type GuestConfig, parseGuestConfig } from "./config.ts";
import type { GuestSetup } from "./guest.ts";
import { isSameGuest } from "./identity.ts";
import { isAvailableOn, isShared } from "./storage.ts";

export interface Backup {
  readonly volid: string;
  readonly storage: Section;
  /** When the backup began, which is the time of its data. */
  readonly timeMs: number;
  /** The compressed size of an archive. A Proxmox Backup Server reports the full size of the disks instead. */
  readonly bytes: number;
  readonly isPbs: boolean;
  /** The guest's configuration at that time. */
  readonly config: GuestConfig;
  /** Where the node would restore it, or why it cannot. */
  readonly target: RestoreTarget;
}

/** What one node can restore. */
export interface NodeBackups {
  /** The newest usable backup of each guest, by VMID. */
  readonly newest: ReadonlyMap<string, Backup>;
  /** With `onEveryStorage`, the newest one on each other storage, newest first. */
  readonly older?: ReadonlyMap<string, readonly Backup[]>;
  /** Why a guest's newer backups, or all of them, cannot be used, by VMID. */
  readonly skipped: ReadonlyMap<string, string>;
  /** Why a storage could not be listed, by its ID. It may hold a backup of any guest. */
  readonly unreadable: ReadonlyMap<string, string>;
}

export interface BackupOptions extends TargetOptions {
  /** For an outage that is only supposed, and that may take the storage of the newest backup along. */
  readonly onEveryStorage?: boolean;
}

type Guest = Pick<GuestSetup, "id" | "tool" | "name" | "settings">;

/** Reading a backup's configuration starts a large Perl program, so only this many are tried for a guest. */
const MOST_TRIED = 3;

/**
 * Returns the backups of `guests` by node name, and never throws. It runs pvesh for each backup storage of each node,
 * for each guest that has a backup, and for the free space of each node that has one, so pass only the guests that need it.
 */
export async function readBackups(
  nodes: readonly Reader[],
  storages: readonly Section[],
  guests: readonly Guest[],
  options: BackupOptions = {},
): Promise<Map<string, NodeBackups>> {
  const configs = new Map<string, Promise<GuestConfig | string>>();
  const readNode = async (node: Reader): Promise<[string, NodeBackups]> => {
    const { listed, unreadable } = await listBackups(node, guests.length > 0 ? storages : []);
    const newest = new Map<string, Backup>();
    const skipped = new Map<string, string>();
    let spaces: ReturnType<typeof readSpace> | undefined;
    const older = new Map<string, Backup[]>();
    const firstUsable = async (guest: Guest, own: typeof listed): Promise<Backup[]> => {
      for (const { vmid, tool, isCorrupt, ...backup } of own.slice(0, MOST_TRIED)) {
        const key = isShared(backup.storage) ? backup.volid : `${node.name} ${backup.volid}`;
        const reading = isCorrupt
          ? "failed its verification"
          : (configs.get(key) ?? readConfig(node, backup));
        if (typeof reading !== "string") configs.set(key, reading);
        const config = await reading;
        if (typeof config !== "string" && isSameGuest(guest, config)) {
          spaces ??= readSpace(node);
          const target = chooseTarget(guest, { ...backup, config }, node.name, await spaces, options);
          return [{ ...backup, config, target }];
        }
        const why = typeof config === "string" ? config : "belongs to another guest that had the same VMID";
        if (!skipped.has(guest.id)) skipped.set(guest.id, `the backup ${backup.volid} ${why}`);
      }
      return [];
    };
    const find = async (guest: Guest) => {
      const own = listed.filter(({ vmid, tool }) => vmid === guest.id && tool === guest.tool);
      const usable: Backup[] = [];
      for (const group of Map.groupBy(own, ({ storage }) => options.onEveryStorage && storage.id).values())
        usable.push(...(await firstUsable(guest, group)));
      const [first, ...rest] = usable.sort((a, b) => b.timeMs - a.timeMs);
      if (first) newest.set(guest.id, first);
      older.set(guest.id, rest);
    };
    await mapPerNode(guests, find);
    return [node.name, { newest, older, skipped, unreadable }];
  };
  return new Map(await Promise.all(nodes.map(readNode)));
}

const contentJson = z.array(
  z.object({
    volid: z.string(),
    vmid: z.coerce.string().optional(),
    subtype: z.string().optional(),
    ctime: z.coerce.number().default(0),
    size: z.coerce.number().default(0),
    verification: z.object({ state: z.string() }).optional(),
  }),
);

const TOOLS: Readonly<Record<string, Guest["tool"]>> = { qemu: "qm", lxc: "pct" };

/** Lists the backups on all of a node's backup storages, newest first. */
export async function listBackups(node: Reader, storages: readonly Section[]) {
  const unreadable = new Map<string, string>();
  const list = async (storage: Section) => {
    if (await isEmptyDirectory(node, storage)) return [];
    const path = `/nodes/${node.name}/storage/${storage.id}/content`;
    const isPbs = storage.type === "pbs";
    return (
      (await pveshGet(node, contentJson, path, ["--content", "backup"]))
        // The name ends up in commands and messages. A Proxmox Backup Server lists an unfinished backup with the size 1.
        .filter(({ volid, size }) => /^[\w.-]+:backup\/[\w.:/+-]+$/.test(volid) && size > 1)
        .map(({ volid, vmid, subtype = "", ctime, size, verification }) => ({
          volid,
          vmid,
          tool: TOOLS[subtype],
          storage,
          timeMs: ctime * 1000,
          bytes: size,
          isPbs,
          isCorrupt: verification?.state === "failed",
        }))
    );
  };
  const listed = await Promise.all(
    storages
      .filter((storage) => holdsBackups(storage) && isAvailableOn(storage, node.name))
      .map((storage) =>
        list(storage).catch((error: unknown) => {
          unreadable.set(storage.id, lastLines(reasonOf(error)));
          return [];
        }),
      ),
  );
  return { listed: listed.flat().sort((a, b) => b.timeMs - a.timeMs), unreadable };
}

export function holdsBackups(storage: Section): boolean {
  const content = setting(storage, "content");
  return content === undefined ? storage.type === "pbs" : listOf(content).includes("backup");
}

/** Every node has the storage "local", which usually holds no backups. This saves a call of pvesh for it. */
async function isEmptyDirectory(node: Reader, storage: Section): Promise<boolean> {
  const isPlain =
    setting(storage, "path") === "/var/lib/vz" && setting(storage, "content-dirs") === undefined;
  return isPlain && (await node.list("/var/lib/vz/dump")).length === 0;
}

/** The text of the configuration in a backup. */
export function extractConfig(node: Reader, volid: string): Promise<string> {
  return pveshGet(node, z.string(), `/nodes/${node.name}/vzdump/extractconfig`, ["--volume", volid]);
}

/** Returns the reason if the configuration cannot be read, for example without the encryption key. */
function readConfig(node: Reader, { volid }: Pick<Backup, "volid">): Promise<GuestConfig | string> {
  return extractConfig(node, volid).then(
    parseGuestConfig,
    (error: unknown) => `could not be read: ${lastLines(reasonOf(error))}`,
  );
}

/**
 * For each disk of the guest that the backup contains, the key that the disk had at that time, by its present key. A
 * disk is recognized by its volume, because it may have been attached elsewhere since, and otherwise by its key, because
 * it may have been moved to another storage.
 */
export function backedUpDisks(guest: Pick<Guest, "settings">, { config }: Backup): Map<string, string> {
  const saved = savedDisks(config);
  const present = disksOf(guest);
  const isElsewhere = (volid: string) => present.some((disk) => disk.volid === volid);
  return new Map(
    present.flatMap(({ slot, volid }): [string, string][] => {
      const found =
        saved.find((disk) => disk.volid === volid) ??
        saved.find((disk) => disk.slot === slot && !isElsewhere(disk.volid));
      return found ? [[slot, found.slot]] : [];
    }),
  );
}
