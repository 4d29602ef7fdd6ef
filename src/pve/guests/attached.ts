import { storageFailure } from "../../storage/command.ts";
import { setting } from "../files/section-file.ts";
import type { ClusterConfig } from "../nodes.ts";
import { storageOf, volumeName } from "./storage.ts";

/**
 * Returns the datasets with this VMID in their name that the configuration of any guest refers to. It searches all
 * configurations, because a guest can use a volume that is named after another one.
 */
export async function readAttachedDatasets(
  { here, storages }: ClusterConfig,
  vmid: string,
): Promise<Set<string>> {
  const pattern = `[[:alnum:]_.-]+:([^ ,/]+/)?(vm|subvol)-${vmid}-[[:alnum:]_.-]+`;
  const argv = ["grep", "-E", "-rho", "--include=*.conf", pattern, "/etc/pve/nodes"] as const;
  const result = await here.run(argv, { timeoutMs: 120_000 });
  if (result.exitCode !== 0 && result.exitCode !== 1) throw storageFailure(here.name, argv, result);
  return new Set(
    result.stdout.split("\n").flatMap((volid) => {
      const storage = storageOf(storages, volid);
      return storage ? [`${setting(storage, "pool")}/${volumeName(volid)}`] : [];
    }),
  );
}
