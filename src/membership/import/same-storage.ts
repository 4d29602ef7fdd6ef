import { isIP, isIPv4 } from "node:net";
import { serversOf } from "../../cluster/storages/servers.ts";
import { inTailnetRange, isPrivate } from "../../ip.ts";
import { isOn, listOf, type Section, setting } from "../../pve/files/section-file.ts";
import { isSameLocation } from "../../pve/guests/storage-location.ts";
import { hasTrait } from "../../pve/traits/storage-types.ts";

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

/** Whether other hosts can use the same storage. */
export function isOnNetwork(storage: Section): boolean {
  return !hasTrait(storage, "local") || isOn(storage, "shared");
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
