import { isIP, isIPv4 } from "node:net";
import { inTailnetRange, isPrivate } from "../../ip.ts";
import { isOn, listOf, type Section, setting } from "../../pve/files/section-file.ts";

/** What was seen of the servers that storages are on. */
export interface SeenServers {
  /** The member that looked, as a node. */
  readonly by: string;
  /** Servers that are one machine for that member and for the joiner. */
  readonly same: ReadonlySet<string>;
  /** Ids of the cluster's storages whose server answers the joiner. */
  readonly answering: ReadonlySet<string>;
}

/** Where nobody looked. */
export const NOTHING_SEEN: SeenServers = { by: "", same: new Set(), answering: new Set() };

/** Says how a storage is used, and not which one it is. All else counts, so that types that nobody knows are safe. */
const USE = [
  ...["content", "nodes", "disable", "prune-backups", "max-protected-backups", "maxfiles", "bwlimit"],
  ...["format", "preallocation", "snapshot-as-volume-chain", "options", "smbversion", "fuse", "krbd"],
  ...["mkdir", "create-base-path", "create-subdirs", "is_mountpoint", "nocow", "sparse", "blocksize"],
  ...["saferemove", "saferemove_throughput", "saferemove-stepsize", "tagged_only", "nowritecache"],
  ...["fingerprint", "skip-cert-verification"],
];

/** On a host's own disks: one of that name on each host is what Proxmox expects. */
const LOCAL = ["dir", "btrfs", "lvm", "lvmthin", "zfspool"];

/** Mounted at /mnt/pve/ID unless the file says otherwise. */
const MOUNTED = ["nfs", "cifs", "glusterfs", "cephfs"];

/** Where a storage is mounted; undefined where Proxmox mounts none. */
export function mountOf(storage: Section): string | undefined {
  const path = setting(storage, "path");
  return path ?? (MOUNTED.includes(storage.type ?? "") ? `/mnt/pve/${storage.id}` : undefined);
}

/** Whether guests and backups can be on it from other hosts, too. */
export function isOnNetwork(storage: Section): boolean {
  return !LOCAL.includes(storage.type ?? "") || isOn(storage, "shared");
}

/**
 * Whether a storage of the cluster and one of the joiner are the same. Two homes may have a NAS at one private address,
 * and Proxmox would move guests between them without their disks: so what was not seen to be one counts as two.
 */
export function isSameStorage(theirs: Section, own: Section, seen: SeenServers): boolean {
  if (!isSamePlace(theirs, own)) return false;
  if (!isOnNetwork(theirs)) return true;
  const [one, other] = [theirs, own].map((storage) => setting(storage, "fingerprint")?.toLowerCase());
  if (one !== undefined && other !== undefined) return one === other;
  // The number of a disk in a SAN, of which there is one in the world.
  if (/scsi-3[\da-f]{15}/.test(setting(own, "base") ?? "")) return true;
  const servers = serversOf(theirs);
  return servers.length > 0 && servers.every(({ host }) => isSameMachine(host, theirs, seen));
}

/** Whether two are the same but for how they are used. */
export function isSamePlace(one: Section, other: Section): boolean {
  return one.type === other.type && placeOf(one) === placeOf(other);
}

/** A storage of the cluster that is for all nodes: whether the joiner can use it, though it did not know it. */
export function isOffered(theirs: Section, seen: SeenServers): boolean {
  const servers = serversOf(theirs);
  return (
    servers.length > 0 &&
    seen.answering.has(theirs.id) &&
    servers.every(({ host }) => isSameMachine(host, theirs, seen))
  );
}

function isSameMachine(host: string, { settings }: Section, seen: SeenServers): boolean {
  if (isOneForAll(host)) return true;
  // Who looked has to be one of those that have it: another member may live in another network.
  const nodes = listOf(settings.find(([key]) => key === "nodes")?.[1]);
  return (nodes.length === 0 || nodes.includes(seen.by)) && seen.same.has(host);
}

/** An address of the internet or of the tailnet is the same machine from everywhere. */
export function isOneForAll(address: string): boolean {
  if (isIPv4(address))
    return inTailnetRange(address) || !(isPrivate(address) || /^(?:169\.254|0)\./.test(address));
  return isIP(address) === 6 && /^(?:[23]|fd7a:115c:a1e0:)/i.test(address);
}

/** A server of a storage, and the ports of which one answers where it is at work. */
interface StorageServer {
  readonly host: string;
  readonly ports: readonly number[];
}

/** By type, as Proxmox's plugins have them. */
const PORTS: Readonly<Record<string, readonly number[]>> = {
  nfs: [2049],
  cifs: [445],
  glusterfs: [24007],
  pbs: [8007],
  esxi: [443],
  iscsi: [3260],
  iscsidirect: [3260],
  zfs: [3260],
  rbd: [3300, 6789],
  cephfs: [3300, 6789],
};

/** None where its settings name no server. In types that nobody knows all addresses count. */
export function serversOf(storage: Section): StorageServer[] {
  if (LOCAL.includes(storage.type ?? "")) return [];
  const known = PORTS[storage.type ?? ""];
  const own = Number(setting(storage, "port"));
  return storage.settings.flatMap(([key, value]) => {
    if (USE.includes(key) || (known && !/^(?:server2?|portal|monhost)$/.test(key))) return [];
    return listOf(value).flatMap((word): StorageServer[] => {
      const [, inBrackets, plain, behind] = /^(?:\[([\da-f:.]+)\]|([^:]+))(?::(\d+))?$/i.exec(word) ?? [];
      const host = isIP(word) ? word : (inBrackets ?? plain);
      if (host === undefined || (!known && !isIP(host))) return [];
      const port = Number(behind) || own;
      return [{ host, ports: port > 0 ? [port] : (known ?? []) }];
    });
  });
}

/** All that says which storage it is, in one text. */
function placeOf(storage: Section): string {
  const settings = storage.settings.filter(([key]) => key !== "path" && !USE.includes(key));
  return JSON.stringify([["path", mountOf(storage)], ...settings.toSorted(([a], [b]) => (a < b ? -1 : 1))]);
}
