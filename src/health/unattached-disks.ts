/**
 * When two sides of a cluster meet again, Proxmox keeps the /etc/pve of only one (docs/dev/facts/proxmox.md#after-a-split).
 * A disk that was added on the other side then still has its data, but no configuration names it. A config.db that was
 * restored from a backup may even name an older disk in place of the one on which the guest runs.
 */

import type { Cluster } from "../cluster/cluster.ts";
import type { GuestConfigs } from "../cluster/guests/guest-configs.ts";
import type { NodeFacts } from "../placement/node-facts.ts";
import { readAttachedDatasets } from "../pve/guests/attached.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { datasetIn } from "../pve/guests/storage.ts";
import { readFailovers } from "../state/records/failover-file.ts";
import { unnamedDisks } from "../storage/probed.ts";
import { shownName } from "../storage-tools/volume-names.ts";
import type { Finding } from "./finding.ts";

/** Finds such disks on the guest's own node. On any other node, the failover service saves them. */
export async function readUnattachedDisks(
  cluster: Cluster,
  configs: GuestConfigs,
  nodes: readonly NodeFacts[],
): Promise<Finding[]> {
  const findings: Finding[] = [];
  // A task that has locked its guest may be creating a disk.
  for (const guest of configs.guests.filter(({ settings }) => !settings.has("lock"))) {
    const { id, title, tool, home } = guest;
    const node = nodes.find(({ name }) => name === home);
    // An old replica must not be attached, because the disk that a failover has left out is newer.
    const suspects = node ? unnamedDisks(configs.cluster.storages, node, guest) : [];
    if (suspects.length === 0) continue;
    // A snapshot, another guest or the record of a failover may name it. If that cannot be read, the advice still does no harm.
    const attached = await readAttachedDatasets(await cluster.config(), id).catch(() => undefined);
    const saved = await readSavedDisks(cluster, configs, guest).catch((): string[] => []);
    const names = suspects.filter((name) => !attached?.has(name) && !saved.includes(name));
    if (names.length === 0) continue;
    findings.push({
      id: "disk-unattached",
      level: "advice",
      guest: id,
      members: [home],
      what: `the configuration of ${title} does not name ${names.map(shownName).join(", ")} on ${home}`,
      why: "Proxmox may forget a disk that was added while the cluster was split, or since the backup from which /etc/pve was restored. Such a disk is neither replicated nor backed up, and the guest starts without it, even if it uses it now.",
      fix: `on ${home}: ${tool} rescan --vmid ${id}, which adds it as an unused disk. Attach that in the web interface if the guest needs it`,
    });
  }
  return findings;
}

/** The disks that a guest had before a failover from a backup keep their names on LVM-thin (src/versions/old-disks.ts). */
async function readSavedDisks({ here }: Cluster, { cluster }: GuestConfigs, { id, home }: GuestSetup) {
  return (await readFailovers(here, id))
    .flatMap(({ fromNode, oldDisks = [] }) => (fromNode === home ? oldDisks : []))
    .flatMap((volid) => datasetIn(cluster.storages, volid) ?? []);
}
