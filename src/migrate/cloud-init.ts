import type { Cluster } from "../cluster/cluster.ts";
import { type Places, transitOf } from "../cluster/guests/former-storages.ts";
import { isCloudInit, volumesOf } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { datasetOf, isShared, storageOf, volumeName, zfsPoolOf } from "../pve/guests/storage.ts";
import { volidOn } from "../pve/guests/storage-on-node.ts";
import type { PveNode } from "../pve/nodes.ts";
import { driver } from "../storage/disks.ts";
import { freeVolume } from "../versions/old-disks.ts";
import { hasVolume } from "./failback.ts";
import { isLinkedClone } from "./live.ts";
import { freeOldDrive } from "./move-disks.ts";

/**
 * Proxmox sends a cloud-init drive under its own name, and fails if the target still has one from before a failover or a
 * handover. The drive is generated at each start, so it has no data.
 */
export async function removeOldCloudInit(
  cluster: Cluster,
  guest: GuestSetup,
  node: PveNode,
  landings?: Places,
): Promise<void> {
  const drive = volumesOf(guest).find(isCloudInit);
  if (!drive || isLinkedClone(guest)) return;
  const landing = landings?.get(drive.slot);
  if (landing && landing !== transitOf(guest.id)) return freeOldDrive(node, guest, landing);
  const config = await cluster.config();
  const volid = volidOn(config.storages, drive.volid, node.name);
  const storage = storageOf(config.storages, volid);
  if (!storage || isShared(storage) || config.homes.get(guest.id) === node.name) return;
  if (!volumeName(volid).startsWith(`vm-${guest.id}-`) || !(await hasVolume(config, node, volid))) return;
  const dataset = zfsPoolOf(storage) && datasetOf(storage, volid);
  await (dataset ? driver.delete(cluster, [{ node: node.name, volume: dataset }]) : freeVolume(node, volid));
}
