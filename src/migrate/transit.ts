/**
 * Proxmox migrates a volume on ZFS only to ZFS, and converts volumes only within one node
 * (docs/dev/facts/proxmox.md#copying-local-disks). A node with nothing but ZFS therefore needs a directory for the disks to
 * pass through. Each guest gets a storage of its own for that, so that no other command can be using it, and the owner's
 * storages stay as they are. The guest can run from it, so it is removed only once the guest no longer names it.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { CLUSTER_FILES } from "../cluster/guests/cluster-facts.ts";
import { transitOf } from "../cluster/guests/former-storages.ts";
import { UserError } from "../errors.ts";
import { editSections, listOf, putSections, type Section, setting } from "../pve/files/section-file.ts";
import { editPveFile } from "../pve/files/write.ts";
import { listOwned } from "../pve/guests/backup-restore.ts";
import { allVolumesOf, parseGuestConfig } from "../pve/guests/config.ts";
import { type GuestId, readConfigFiles } from "../pve/guests/guest.ts";
import type { ClusterConfig, PveNode } from "../pve/nodes.ts";
import { diskContent, genericContent } from "../pve/traits/content-types.ts";
import { freeVolume } from "../versions/old-disks.ts";

/** The storage "local" is on the same file system, and says how much of it is free. */
export const TRANSIT_SPACE = "local";
export const TRANSIT_BASE = "/var/lib/vz";

const pathOf = (guest: string) => `${TRANSIT_BASE}/tailmox-transit/${guest}`;

export function transitSection(guest: GuestId, nodes: readonly string[]): Section {
  const settings = {
    path: pathOf(guest.id),
    content: genericContent(diskContent(guest)),
    nodes: nodes.join(),
  };
  return { type: "dir", id: transitOf(guest.id), settings: Object.entries(settings) };
}

/** An entry with that name and another path is the owner's. */
function findTransit({ storages }: ClusterConfig, guest: string): Section | undefined {
  return storages.find((one) => one.id === transitOf(guest) && setting(one, "path") === pathOf(guest));
}

/** Offers the storage to these nodes too. Throws E_MOVE if its name is taken. */
export async function addTransit(cluster: Cluster, guest: GuestId, nodes: readonly string[]): Promise<void> {
  const config = await cluster.config();
  const [id, own] = [transitOf(guest.id), findTransit(config, guest.id)];
  if (!own && config.storages.some((one) => one.id === id))
    throw new UserError("E_MOVE", `the storage ${id} is not tailmox's`, {
      likely: "tailmox needs that name for a temporary directory",
      fix: "give your storage another name, then run the same command again",
    });
  const section = transitSection(guest, [...new Set([...listOf(own && setting(own, "nodes")), ...nodes])]);
  await editPveFile(cluster.here, CLUSTER_FILES.storages, `add the temporary storage ${id}`, (text = "") =>
    putSections(text, [section]),
  );
}

/** Deletes the half copies that a power failure has left, and removes the storage unless a guest uses it. */
export async function tidyTransit(cluster: Cluster, guest: GuestId): Promise<void> {
  const config = await cluster.config();
  const storage = findTransit(config, guest.id);
  if (!storage) return;
  const nodes: PveNode[] = [];
  for (const name of listOf(setting(storage, "nodes")).filter((one) => config.members.has(one)))
    nodes.push(await cluster.node(name));
  const files = (
    await Promise.all([...config.members.keys()].map((name) => readConfigFiles(cluster.here, name)))
  ).flat();
  const configs = files.map(({ id, text }) => ({ id, ...parseGuestConfig(text) }));
  // The task that holds a lock may be filling a volume that no configuration names yet.
  const own = configs.find(({ id }) => id === guest.id);
  if (!own || own.settings.has("lock")) return;
  const used = configs
    .flatMap(allVolumesOf)
    .flatMap(({ volid, storageId }) => (storageId === storage.id ? volid : []));
  for (const node of nodes)
    for (const volid of await listOwned(node, { node: node.name, storage: storage.id, vmid: guest.id }))
      if (!used.includes(volid)) await freeVolume(node, volid);
  if (used.length > 0) return;
  await editPveFile(
    cluster.here,
    CLUSTER_FILES.storages,
    `remove the temporary storage ${storage.id}`,
    (text) => text && editSections(text, ({ id }) => (id === storage.id ? undefined : {})),
  );
}
