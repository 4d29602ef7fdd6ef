/** Uses a version without touching its guest: as the disks of a second guest, or as mounted files. */

import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import type { Step } from "../host/step.ts";
import type { GuestVolume } from "../pve/guests/config.ts";
import { parseGuestConfig, volumesOf } from "../pve/guests/config.ts";
import type { GuestId } from "../pve/guests/guest.ts";
import { datasetIn, volumeName } from "../pve/guests/storage.ts";
import { volidOn } from "../pve/guests/storage-on-node.ts";
import type { ClusterConfig, PveNode } from "../pve/nodes.ts";
import { driver } from "../storage/disks.ts";
import type { Copy, MountedVolume } from "../storage/driver.ts";
import { isFileSystem, shownName } from "../storage-tools/volume-names.ts";
import { createCloudInitDrives, readReplicas } from "./outdated.ts";
import type { DiskVersion } from "./version.ts";

/** Names a volume of the guest `id` on `node` for each of these disks, by its key. */
export function cloneVolumes(
  { id }: GuestId,
  infix: string,
  disks: readonly GuestVolume[],
  { storages }: ClusterConfig,
  node: string,
) {
  return new Map(
    disks.map(({ slot, volid }, index) => [
      slot,
      `${volidOn(storages, volid, node).split(":")[0]}:${isFileSystem(volumeName(volid)) ? "subvol" : "vm"}-${id}${infix}${index}`,
    ]),
  );
}

/** Creates the volumes that the configuration `text` has in place of `disks`. It can be repeated. Throws E_NO_POINT. */
export async function cloneVersion(
  cluster: Cluster,
  node: PveNode,
  version: DiskVersion,
  disks: readonly GuestVolume[],
  text: string,
): Promise<void> {
  const { storages } = await cluster.config();
  const clone = parseGuestConfig(text);
  for (const { slot, volid } of disks) {
    const disk = version.disks.find(({ volume }) => volume === datasetIn(storages, volid));
    const copy = disk?.copies.find((one) => one.node === node.name);
    const name = datasetIn(storages, volumesOf(clone).find((one) => one.slot === slot)?.volid ?? "");
    if (!copy || !name || !(await driver.clone(node, copy, name, version.tool === "pct")))
      throw gone(version.guest, volid, node.name);
  }
  await createCloudInitDrives(node, clone, await readReplicas(node, storages, [clone]));
}

/** A disk with `clone` is mounted as a clone with that name. The step appends its results to `mounted`. */
export function mountStep(
  cluster: Cluster,
  guest: string,
  disks: readonly (Copy & { readonly clone?: string })[],
  mounted: MountedVolume[],
  sinceMs?: number,
): Step {
  return {
    name: "mount",
    title: `mount its disks read-only on ${[...new Set(disks.map(({ node }) => node))].join(" and ")}`,
    usually: sinceMs === undefined ? "usually 5 s" : "usually under 1 min",
    do: async () => {
      for (const { clone, ...copy } of disks) {
        const node = await cluster.node(copy.node);
        if (clone && !(await driver.clone(node, copy, clone))) throw gone(guest, copy.volume, copy.node);
        mounted.push(await driver.mount(node, clone ?? copy.volume, sinceMs));
      }
      const result = `${mounted.flatMap(({ folders }) => folders).length} mounted`;
      const refused = mounted.flatMap(({ unmounted }) => unmounted).filter(({ cause }) => cause !== "type");
      return refused.length > 0 ? { warning: `${result}, ${refused.length} left out` } : result;
    },
  };
}

export const MOUNT_WARNING =
  "The node's kernel will read the guest's file systems, so do this only for a guest that you trust.";

function gone(guest: string, volume: string, node: string): UserError {
  return new UserError("E_NO_POINT", `that point of ${shownName(volume)} is no longer on ${node}`, {
    likely: "it was deleted, or a replication run has replaced it",
    fix: `choose again: tailmox restore ${guest} --list`,
  });
}
