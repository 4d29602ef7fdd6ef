import { isIP, isIPv4 } from "node:net";
import { inTailnetRange, isPrivate } from "../../ip.ts";
import { isOn, listOf, type Section, setting } from "../../pve/files/section-file.ts";
import { isSameLocation, USAGE_SETTINGS } from "../../pve/guests/storage-location.ts";

/** The result of probing the storage servers. */
export interface SeenServers {
  /** The node that probed on behalf of the cluster. */
  readonly by: string;
  /** The servers that are the same machine for that node and for the joining host. */
  readonly same: ReadonlySet<string>;
  /** The cluster's storages whose server responds to the joining host. */
  readonly answering: ReadonlySet<string>;
}

/** The result when nothing was probed. */
export const NOTHING_SEEN: SeenServers = { by: "", same: new Set(), answering: new Set() };

/** These types are on a node's own disks, and Proxmox expects one of the same name on each node. */
const LOCAL = ["dir", "btrfs", "lvm", "lvmthin", "zfspool"];

/** Whether other hosts can use the same storage. */
export function isOnNetwork(storage: Section): boolean {
  return !LOCAL.includes(storage.type ?? "") || isOn(storage, "shared");
}

/**
 * Whether a storage of the cluster and one of the host are the same. Two sites may each have a NAS at the same private
 * address, and Proxmox would migrate guests between them without their disks. They therefore count as different unless
 * there is evidence.
 */
export function isSameStorage(theirs: Section, own: Section, seen: SeenServers): boolean {
  if (!isSameLocation(theirs, own)) return false;
  if (!isOnNetwork(theirs)) return true;
  const [one, other] = [theirs, own].map((storage) => setting(storage, "fingerprint")?.toLowerCase());
  if (one !== undefined && other !== undefined) return one === other;
  // The WWN of a disk in a SAN is globally unique.
  if (/scsi-3[\da-f]{15}/.test(setting(own, "base") ?? "")) return true;
  const servers = serversOf(theirs);
  return servers.length > 0 && servers.every(({ host }) => isSameMachine(host, theirs, seen));
}

/** Whether the host can use a storage that the cluster offers to all nodes and that the host did not have. */
export function isOffered(theirs: Section, seen: SeenServers): boolean {
  const servers = serversOf(theirs);
  return (
    servers.length > 0 &&
    seen.answering.has(theirs.id) &&
    servers.every(({ host }) => isSameMachine(host, theirs, seen))
  );
}

function isSameMachine(host: string, { settings }: Section, seen: SeenServers): boolean {
  if (isGlobalAddress(host)) return true;
  // The node that probed must have the storage itself, because another node may be in a different network.
  const nodes = listOf(settings.find(([key]) => key === "nodes")?.[1]);
  return (nodes.length === 0 || nodes.includes(seen.by)) && seen.same.has(host);
}

/** A public or tailnet address means the same machine from everywhere. */
export function isGlobalAddress(address: string): boolean {
  if (isIPv4(address))
    return inTailnetRange(address) || !(isPrivate(address) || /^(?:169\.254|0)\./.test(address));
  return isIP(address) === 6 && /^(?:[23]|fd7a:115c:a1e0:)/i.test(address);
}

/** A storage's server. It is working if one of these ports responds. */
interface StorageServer {
  readonly host: string;
  readonly ports: readonly number[];
}

/** The default ports of Proxmox's storage plugins. */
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

/** The servers that a storage's settings name. For an unknown type, every IP address in them counts. */
export function serversOf(storage: Section): StorageServer[] {
  if (LOCAL.includes(storage.type ?? "")) return [];
  const known = PORTS[storage.type ?? ""];
  const own = Number(setting(storage, "port"));
  return storage.settings.flatMap(([key, value]) => {
    if (USAGE_SETTINGS.includes(key) || (known && !/^(?:server2?|portal|monhost)$/.test(key))) return [];
    return listOf(value).flatMap((entry): StorageServer[] => {
      const [, inBrackets, plain, behind] = /^(?:\[([\da-f:.]+)\]|([^:]+))(?::(\d+))?$/i.exec(entry) ?? [];
      const host = isIP(entry) ? entry : (inBrackets ?? plain);
      if (host === undefined || (!known && !isIP(host))) return [];
      const port = Number(behind) || own;
      return [{ host, ports: port > 0 ? [port] : (known ?? []) }];
    });
  });
}
