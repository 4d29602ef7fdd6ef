import { basename } from "node:path/posix";
import { unix } from "../../host/unix-text.ts";
import { storageFailure } from "../../storage-tools/command.ts";
import { DISK_PREFIX } from "../../storage-tools/volume-names.ts";
import { setting } from "../files/section-file.ts";
import type { ClusterConfig } from "../nodes.ts";
import { datasetOf, storageOf, volumeName } from "./storage.ts";

/**
 * Returns the datasets with this VMID in their name that the configuration of any guest refers to. It searches all
 * configurations, because a guest can use a volume that is named after another one. Given a `node`, it passes over a guest
 * with that VMID on any other node, whose disks may merely have the names of a deleted guest's.
 */
export async function readAttachedDatasets(
  { here, storages }: ClusterConfig,
  vmid: string,
  node?: string,
): Promise<Set<string>> {
  // This also finds the template in the volume ID of a linked clone.
  const pattern = `[[:alnum:]_.-]+:([^ ,/]+/)?${DISK_PREFIX}${vmid}-[[:alnum:]_.-]+`;
  const argv = ["grep", "-E", "-ro", "--include=*.conf", pattern, "/etc/pve/nodes"] as const;
  const result = await here.run(argv, { timeoutMs: 120_000 });
  if (result.exitCode !== 0 && result.exitCode !== 1) throw storageFailure(here.name, argv, result);
  const found = result.stdout.matchAll(unix(/^\/etc\/pve\/nodes\/([^/\n]+)\/([^:\n]+):(.+)$/gm));
  return new Set(
    [...found].flatMap(([, home, path = "", volid = ""]) => {
      if (node !== undefined && home !== node && basename(path) === `${vmid}.conf`) return [];
      const storage = storageOf(storages, volid);
      return storage ? [datasetOf(storage, volid) ?? `${setting(storage, "pool")}/${volumeName(volid)}`] : [];
    }),
  );
}
