/**
 * A point may have a disk with "Skip replication": the owner may have set that afterwards, and an earlier release took all
 * disks. A version counts only with all of its disks, so such a point stays on the node that has it.
 */

import { readOwner, readPveFile } from "../../pve/files/pve-files.ts";
import { disksOf, isReplicated, parseGuestConfig } from "../../pve/guests/config.ts";
import { configPath } from "../../pve/guests/guest.ts";
import { datasetIn } from "../../pve/guests/storage.ts";
import type { Side } from "./pair.ts";
import { readVersionConfig, type StoredVersion } from "./store.ts";

/** The present setting decides. That of the point does if the disk has been detached, for example by a failover. */
export async function hasSkippedDisk({ node, store }: Side, point: StoredVersion): Promise<boolean> {
  const home = (await readOwner(node, point.guest)) ?? node.name;
  const paths = (["qm", "pct"] as const).map((tool) => configPath({ id: point.guest, tool }, home));
  const texts = await Promise.all(paths.map((path) => readPveFile(node, path)));
  const attached = (text = "") => disksOf(parseGuestConfig(text)).filter(({ role }) => role !== "unused");
  const [now, then] = [attached(texts.join("")), attached(await readVersionConfig(node, point))];
  return point.disks.some(({ volume, slot }) => {
    const setting =
      now.find(({ volid }) => datasetIn(store.storages, volid) === volume) ??
      then.find((one) => one.slot === slot);
    return setting !== undefined && !isReplicated(setting);
  });
}
