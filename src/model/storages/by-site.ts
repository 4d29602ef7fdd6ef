/** Adds the storages to the cluster's sites. */

import type { Reader } from "../../host/host.ts";
import { isOn } from "../../pve/files/section-file.ts";
import { type ClusterFacts, readClusterFacts } from "../guests/cluster-facts.ts";
import { readSites, type Site, type Sites } from "../sites/sites.ts";
import { backingOf, isAtSiteOf } from "./locate.ts";

export interface SitesWithStorages extends Sites {
  readonly all: readonly (Site & { readonly storages: readonly string[] })[];
}

/** It reads only files. Throws if /etc/pve is not mounted. */
export async function readSitesWithStorages(here: Reader): Promise<SitesWithStorages> {
  const [sites, facts] = await Promise.all([readSites(here), readClusterFacts(here)]);
  return { ...sites, all: sites.all.map((site) => ({ ...site, storages: storagesAt(facts, site) })) };
}

/** The IDs of the shared storages that are known to have a server at the site. */
function storagesAt(cluster: ClusterFacts, { nodes }: Site): string[] {
  return cluster.storages
    .filter((storage) => !isOn(storage, "disable"))
    .filter((storage) =>
      backingOf(cluster, storage).machines.some((one) =>
        nodes.some((node) => isAtSiteOf(cluster, one, node)),
      ),
    )
    .map(({ id }) => id);
}
