import { type Cluster, withSharedAnswers } from "../cluster/cluster.ts";
import { readCosts } from "../versions/cost.ts";
import { readAllVersions, readVersions } from "../versions/list.ts";

/** Reads the points of one guest or of all, for the list. It measures their space while Proxmox lists the backups. */
export async function readPointList(given: Cluster, guest: string | undefined, withCosts: boolean) {
  using cluster = withSharedAnswers(given);
  const wanted = guest === undefined ? undefined : [guest];
  const onDisks = readVersions(cluster, wanted);
  const [found, costs] = await Promise.all([
    readAllVersions(cluster, wanted, onDisks),
    onDisks.then((versions) => readCosts(cluster, versions, withCosts ? versions.points : [])),
  ]);
  return { found, costs };
}
