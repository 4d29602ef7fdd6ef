/** The steps of way-home.ts that Proxmox takes within one node. */

import type { Cluster } from "../cluster/cluster.ts";
import { type DiskMove, movesTo, type Places, transitOf } from "../cluster/guests/former-storages.ts";
import { UserError } from "../errors.ts";
import { size } from "../format.ts";
import { listOwned } from "../pve/guests/backup-restore.ts";
import { readSpace, type Space } from "../pve/guests/backup-target.ts";
import { type GuestVolume, isCloudInit, sizeOf, volumesOf } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { moveVolume } from "../pve/guests/guests.ts";
import type { PveNode } from "../pve/nodes.ts";
import { syncNode } from "../pve/publish-address.ts";
import { movesOnlyWhileOff } from "../replica-plan/move-advice.ts";
import { roomFor } from "../space/decide.ts";
import { withMeasuredSize } from "../storage/measure.ts";
import { isCloudInitName } from "../storage-tools/volume-names.ts";
import { freeVolume } from "../versions/old-disks.ts";
import { addTransit, TRANSIT_SPACE, tidyTransit } from "./transit.ts";

/** A running VM keeps its cloud-init drive open. */
export function isMovedWhileOff(guest: GuestSetup, { volume }: DiskMove): boolean {
  return movesOnlyWhileOff(guest, volume) || volume.isCdrom;
}

/** What a command may put on a storage. One that cannot be measured has no room. */
export function roomOn(spaces: readonly Space[] | string, id: string): number {
  const space = typeof spaces === "string" ? undefined : spaces.find(({ storage }) => storage === id);
  return space?.active ? roomFor({ freeBytes: space.avail, totalBytes: space.total ?? 0 }, "command") : 0;
}

/** Prepares the migration of a guest that is off. */
export async function stageDisks(
  cluster: Cluster,
  source: PveNode,
  guest: GuestSetup,
  {
    staged,
    transitNodes,
  }: { readonly staged: readonly GuestVolume[]; readonly transitNodes: readonly string[] },
): Promise<void> {
  if (transitNodes.length === 0) return;
  await tidyTransit(cluster, guest);
  await addTransit(cluster, guest, transitNodes);
  for (const volume of volumesOf(guest).filter(({ volid }) => staged.some((one) => one.volid === volid)))
    await moveDisk(cluster, source, guest, { volume, storage: transitOf(guest.id) });
}

/** `guest` has the configuration that it has on `node` now. Throws E_MOVE, E_COPY_STORAGE or E_GUEST_FAILED. */
export async function moveToPlaces(
  cluster: Cluster,
  node: PveNode,
  guest: GuestSetup,
  places: Places,
): Promise<void> {
  for (const move of movesTo(places, guest.id, volumesOf(guest))) await moveDisk(cluster, node, guest, move);
}

/** Proxmox does not look at the free space, and the plan may be hours old by now. */
async function moveDisk(cluster: Cluster, node: PveNode, guest: GuestSetup, move: DiskMove): Promise<void> {
  const { storage } = move;
  const volume = await withMeasuredSize(node, (await cluster.config()).storages, guest, move.volume);
  const { id, tool, title, settings } = guest;
  const refuse = (likely: string, fix: string) =>
    new UserError("E_MOVE", `${volume.slot} of ${title} cannot be moved to ${storage}`, { likely, fix });
  if (settings.has("lock"))
    throw refuse(
      `it is locked (${settings.get("lock")}). If no task is at work on it any more, run on ${node.name}: ${tool} unlock ${id}`,
      "then run the same command again",
    );
  const measured = storage === transitOf(id) ? TRANSIT_SPACE : storage;
  const missing = sizeOf(volume) - roomOn(await readSpace(node), measured);
  if (missing > 0)
    throw refuse(
      `${measured} on ${node.name} is not active, or lacks ${size(missing)}`,
      `on ${node.name}: pvesm status`,
    );
  if (isCloudInit(volume)) await freeOldDrive(node, guest, storage);
  await moveVolume(node, guest, volume, storage);
  // The old volume is gone, so a power failure must not bring back the configuration that names it.
  await syncNode(node);
}

/** A cloud-init drive keeps its name, so one that a storage still has would be in the way. It is generated at each start. */
export async function freeOldDrive(node: PveNode, guest: GuestSetup, storage: string): Promise<void> {
  const named = guest.home === node.name ? volumesOf(guest).map(({ volid }) => volid) : [];
  for (const volid of await listOwned(node, { node: node.name, storage, vmid: guest.id }))
    if (isCloudInitName(volid) && !named.includes(volid)) await freeVolume(node, volid);
}
