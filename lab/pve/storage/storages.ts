import { statfs } from "node:fs/promises";
import { resolve } from "node:path/posix";
import { PveError, parameterError } from "../errors.ts";
import { readSections, readText, setContents } from "../node/files.ts";
import { withClusterLock } from "../node/locks.ts";
import { at, type PveNode } from "../node/pve-node.ts";
import type { Params } from "../params/verify.ts";
import { mountpointOf } from "./datasets.ts";
import { parseSize } from "./sizes.ts";
import { realThinPool } from "./thin-pool.ts";
import type { StorageEntry } from "./volume-files.ts";
import { poolUse } from "./volume-files.ts";

export interface Space {
  /** Bytes. */
  readonly total: number;
  readonly used: number;
  readonly avail: number;
}

export async function readStorages(node: PveNode): Promise<StorageEntry[]> {
  return (await readSections(node, STORAGE_CFG)).map(({ id: storage, ...entry }) => ({ ...entry, storage }));
}

/** Adds a section to storage.cfg. Throws when there is one of that name. */
export async function addStorage(node: PveNode, params: Params): Promise<void> {
  const { storage, type, ...values } = params;
  const name = String(storage);
  const needed = NEEDED[String(type)] ?? [];
  const missing = needed.filter((key) => values[key] === undefined);
  if (missing.length > 0) {
    throw parameterError(
      Object.fromEntries(missing.map((key) => [key, "property is missing and it is not optional"])),
    );
  }
  await withClusterLock(node, "file-storage_cfg", async () => {
    if ((await readStorages(node)).some((entry) => entry.storage === name)) {
      throw new PveError(`create storage failed: storage ID '${name}' already defined`);
    }
    const all: Params = { ...values, ...(await ownSettings(node, params)) };
    // Proxmox writes the required settings first, and each group in alphabetical order.
    const keys = new Set([...[...needed, "path"].toSorted(), ...Object.keys(all).toSorted()]);
    const lines = [...keys].flatMap((key) => (all[key] === undefined ? [] : `\t${key} ${all[key]}\n`));
    const text = (await readText(node, STORAGE_CFG)) ?? "";
    await setContents(node, STORAGE_CFG, `${text.trimEnd()}\n\n${type}: ${name}\n${lines.join("")}\n`, 0o640);
  });
}

/** What Proxmox writes without being asked (docs/dev/facts/proxmox.md#storage-defaults). */
async function ownSettings(
  node: PveNode,
  { type, storage, path, pool, mountpoint }: Params,
): Promise<Params> {
  if (type === "nfs" || type === "cifs" || type === "cephfs") return { path: path ?? `/mnt/pve/${storage}` };
  if (type === "dir" || type === "btrfs") return { path: resolve("/", String(path)) };
  if (type !== "zfspool" || mountpoint !== undefined) return {};
  const mounted = await mountpointOf(node, String(pool));
  return mounted === undefined ? {} : { mountpoint: mounted };
}

const STORAGE_CFG = "/etc/pve/storage.cfg";
const NEEDED: Readonly<Record<string, readonly string[]>> = {
  btrfs: ["path"],
  cifs: ["server", "share"],
  nfs: ["server", "export"],
  dir: ["path"],
  lvm: ["vgname"],
  lvmthin: ["vgname", "thinpool"],
  zfspool: ["pool"],
};

/** A storage that this node may use. Throws `storage 'x' does not exist` and the like. */
export async function mustFindStorage(node: PveNode, name: string): Promise<StorageEntry> {
  const found = (await readStorages(node)).find(({ storage }) => storage === name);
  if (!found) throw new PveError(`storage '${name}' does not exist`);
  if (found.disable === "1") throw new PveError(`storage '${name}' is disabled`);
  if (!isHere(node, found)) {
    throw new PveError(`storage '${name}' is not available on node '${node.name}'`);
  }
  return found;
}

/** What a storage may hold: its `content` line, or what Proxmox takes for its type. */
export function contentOf(entry: StorageEntry): string[] {
  return (entry.content ?? "images,rootdir").split(",").map((each) => each.trim());
}

/** Throws a parameter error unless the storage takes disks of VMs. */
export function assertTakesImages(entry: StorageEntry): void {
  if (contentOf(entry).includes("images")) return;
  throw parameterError({ storage: `storage '${entry.storage}' does not support vm images` });
}

/** false for a storage that other nodes alone have. */
export function isHere(node: PveNode, entry: StorageEntry): boolean {
  return entry.nodes === undefined || entry.nodes.split(",").includes(node.name);
}

/** Types whose volumes the mock keeps; others are listed and never active. */
export function isPlayed(entry: StorageEntry): boolean {
  return ["dir", "lvm", "lvmthin", "zfspool"].includes(entry.type);
}

/**
 * Room of a storage. Pools have 100 GiB unless the file `total` beside their volumes says another size (`20G`);
 * a directory has what its file system has.
 */
export async function spaceOf(node: PveNode, entry: StorageEntry): Promise<Space | undefined> {
  if (!isPlayed(entry)) return undefined;
  const pool = await realThinPool(node, entry.storage);
  if (pool) return await pool.space();
  const used = await poolUse(node, entry);
  const asked = parseSize((await readText(node, poolSizeFile(entry.storage)))?.trim() ?? "", "G");
  const disk = entry.path ? await statfs(at(node, `/${entry.path}`)).catch(() => undefined) : undefined;
  if (asked === undefined && disk) {
    const [total, free] = [disk.blocks * disk.bsize, disk.bavail * disk.bsize];
    return { total, used: (disk.blocks - disk.bfree) * disk.bsize + used, avail: Math.max(0, free - used) };
  }
  const total = asked ?? 100 * 2 ** 30;
  return { total, used, avail: Math.max(0, total - used) };
}

function poolSizeFile(storage: string): `/${string}` {
  return `/var/lib/lab-pve/volumes/${storage}/total`;
}
