import { isOn, type Section, setting } from "../../src/pve/files/section-file.ts";
import { zfsSpaceOf } from "./pool-space.ts";
import { isOnline } from "./programs/network-storages.ts";
import {
  assertEnabledOn,
  directoryOf,
  isEnabledOn,
  isShared,
  sectionOf,
  sectionsIn,
} from "./storage-config.ts";
import { hasZfsDataset } from "./storages.ts";
import { thinPoolOf, usageOf } from "./thin-pools.ts";
import { bytesIn, Exit, type SimNode, type Space } from "./world.ts";

/* What `pvesm status` knows: whether a storage works on a node, and how full it is. */

/** A file system whose size no test has set. */
const ROOMY: Space = { totalBytes: 2 ** 40, otherBytes: 0 };

/** Returns undefined if the storage cannot be activated on this node. */
export function spaceOn(node: SimNode, section: Section): { total: number; used: number } | undefined {
  if (!isOnline(node, section.id)) return undefined;
  const [thin, dataset = ""] = [thinPoolOf(node, section.id), setting(section, "pool")];
  if (thin !== undefined) {
    const total = node.thinPools.get(thin)?.dataBytes;
    return total === undefined ? undefined : { total, used: Math.round(total * usageOf(node, thin).data) };
  }
  if (section.type === "zfspool") {
    const { used, available } = zfsSpaceOf(node, dataset);
    return hasZfsDataset(node, dataset) ? { total: used + available, used } : undefined;
  }
  const directory = directoryOf(section) ?? "";
  const [space, volumes, prefix] = isShared(section)
    ? [node.world.exports.get(section.id), node.world.shared, `${section.id}:`]
    : [node.fileSystems.get(directory), node.images, `${directory}/images/`];
  if (!space && isOn(section, "is_mountpoint") && !isShared(section)) return undefined;
  // Proxmox creates a missing directory, which is then on the root file system.
  const { totalBytes, otherBytes } = space ?? (isShared(section) ? ROOMY : rootOf(node));
  const own = [...volumes].flatMap(([key, { data }]) => (key.startsWith(prefix) ? data : []));
  return { total: totalBytes, used: Math.min(totalBytes, otherBytes + bytesIn(own)) };
}

const rootOf = (node: SimNode) => node.fileSystems.get("/var/lib/vz") ?? ROOMY;

/** Tests need not define the installer's storages. */
export function assertActive(node: SimNode, storage: string): void {
  const section = sectionOf(node, storage);
  if (!section && !["local-zfs", "local-lvm", "shared"].includes(storage))
    throw new Exit(`storage '${storage}' does not exist`, 255);
  assertEnabledOn(node, storage);
  if (section && !spaceOn(node, section)) throw new Exit(`could not activate storage '${storage}'`, 255);
}

/** The answer to `pvesh get /nodes/NODE/storage`. */
export function listStorages(node: SimNode) {
  return sectionsIn(node.db)
    .filter(({ id }) => isEnabledOn(node, id))
    .map((section) => {
      const space = spaceOn(node, section);
      const { total = 0, used = 0 } = space ?? {};
      return {
        ...{ storage: section.id, type: section.type, content: setting(section, "content") ?? "images" },
        ...{ enabled: 1, active: Number(space !== undefined), shared: Number(isShared(section)) },
        ...{ total, used, avail: total - used },
      };
    });
}

/** The lines of /etc/pve/.rrd about the node's own storages, except for its pools. Undefined for any other path. */
export function measurementsFile(node: SimNode, path: string): string | undefined {
  if (path !== "/etc/pve/.rrd" || !node.isMounted) return undefined;
  const lines = sectionsIn(node.db).flatMap((section) => {
    const isMeasured = !["zfspool", "lvmthin"].includes(section.type ?? "") && isEnabledOn(node, section.id);
    const space = isMeasured && spaceOn(node, section);
    const time = Math.floor(node.world.clock.trueNow() / 1000);
    return space ? `pve-storage-9.0/${node.name}/${section.id}:${time}:${space.total}:${space.used}\n` : [];
  });
  return `${lines.join("")}\0`;
}
