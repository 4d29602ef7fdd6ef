/** Keeps each node's record of its backups current, without waking the disks that hold them every few minutes. */

import type { Cluster } from "../../cluster/cluster.ts";
import { type ClusterFacts, readClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { isSameSite } from "../../cluster/sites/sites.ts";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import type { Part } from "../../parts/part.ts";
import { holdsBackups } from "../../pve/guests/backups.ts";
import { readSetups } from "../../pve/guests/guest.ts";
import { isAvailableOn, isShared, storageOf } from "../../pve/guests/storage.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { BACKUP_LISTINGS_STATE, type ListedArchive } from "../../state/records/backup-listings.ts";
import { isTestVmid } from "../../state/records/scheduled-tests.ts";
import { withoutRestorePoints } from "../../versions/backup-room.ts";
import { readListing } from "../../versions/known-backups.ts";

const DAY_MS = 86_400_000;

export const BACKUP_LOGS = "/var/log/vzdump";

export const backupListingPart: Part = {
  id: "backup-listing",
  title: "the record of the backups",
  async plan({ cluster, node }) {
    const record = await planListing(cluster, cluster.here, node);
    return record ? { steps: [{ title: titleOf(node), do: record }], isBookkeeping: true } : { steps: [] };
  },
};

const titleOf = (node: string) => `record the backups that ${node} can reach`;

/**
 * Returns the work that makes a node's record current, or undefined if it is. `host` is that node. With `only`, it chooses
 * again for no other guest than the one with that VMID, and leaves the rest to the node's timer.
 */
export async function planListing(cluster: Cluster, host: Reader, node: string, only?: string) {
  const [facts, config] = await Promise.all([readClusterFacts(cluster.here), cluster.config()]);
  const dependent = dependentGuests(facts, node);
  const occasion = await readOccasion(host, facts, node, dependent);
  if (facts.listings.some((one) => one.id === node && one.occasion === occasion)) return undefined;
  const before = only === undefined ? undefined : facts.listings.find(({ id }) => id === node);
  const isKept = (guest: string) => before !== undefined && guest !== only;
  return async () => {
    const ids = dependent.filter((id) => !isKept(id));
    const others = before?.archives.filter(({ guest }) => isKept(guest)) ?? [];
    const found = await readListing(host, facts, await readSetups(config, ids), {
      ...withoutRestorePoints(cluster),
      otherBytes: others.reduce((sum, { restore }) => sum + (restore?.needBytes ?? 0), 0),
    });
    await cluster.state(BACKUP_LISTINGS_STATE).update({ what: titleOf(node), undo: "nothing" }, (current) => {
      const ofOtherNodes = (current?.listings ?? []).filter(
        ({ id }) => id !== node && config.members.has(id),
      );
      const kept = before && (current?.listings.find(({ id }) => id === node) ?? before);
      const own = kept
        ? {
            ...kept,
            archives: [
              ...kept.archives
                .filter((one) => one.restore && isKept(one.guest))
                .map((one) => withRoomOf(found.archives, one)),
              ...found.archives,
            ],
            skipped: [...kept.skipped.filter((one) => isKept(one.guest)), ...found.skipped],
            unreadable: found.unreadable,
          }
        : { id: node, occasion, ...found };
      const listings = [...ofOtherNodes, own];
      return { listings: listings.sort((a, b) => a.id.localeCompare(b.id)) };
    });
  };
}

/** The restores onto a storage share its room, so the latest measurement holds for an archive that was listed earlier. */
function withRoomOf(latest: readonly ListedArchive[], archive: ListedArchive): ListedArchive {
  const { restore } = archive;
  const roomBytes = latest.find((one) => one.restore?.storage === restore?.storage)?.restore?.roomBytes;
  return restore && roomBytes !== undefined ? { ...archive, restore: { ...restore, roomBytes } } : archive;
}

/** The guests of other nodes for which this node may be the only place to start, because no replica would be left. */
function dependentGuests(facts: ClusterFacts, node: string): string[] {
  const jobs = Map.groupBy(jobsOf(facts), ({ guest }) => guest);
  return [...facts.homes].flatMap(([id, home]) => {
    const isOffsite = (name: string) => isSameSite(facts.settings, home, name) === false;
    const hasReplica = jobs.get(id)?.some(({ target }) => isOffsite(target) || !isOffsite(node));
    // A guest keeps its job when its system disk moves into a directory, but the replica is then of no use.
    const isBackedUp = facts.backupCopies.some(({ guest }) => guest === id);
    return home === node || (hasReplica && !isBackedUp) || isTestVmid(id) ? [] : id;
  });
}

/** It changes when a backup or a copy has ended that the node may see, and when it has to look for other guests. */
async function readOccasion(here: Reader, facts: ClusterFacts, node: string, dependent: readonly string[]) {
  const offered = facts.storages.filter((one) => holdsBackups(one) && isAvailableOn(one, node));
  const shared = offered.filter(isShared);
  const ofOthers = facts.listings
    .flatMap(({ id, archives }) => (id === node ? [] : archives))
    .flatMap(({ volid, restore }) => (!restore && storageOf(shared, volid) ? volid : []));
  const copies = facts.backupCopies.flatMap(({ from, to, last }) =>
    last && [from, to].includes(node) ? last.archive : [],
  );
  const logs = (await here.list(BACKUP_LOGS)).filter((name) => /^(?:qemu|lxc)-\d+\.log$/.test(name));
  // Each of these lines has the time of its backup (docs/dev/facts/proxmox.md#backups).
  const grep = [
    "grep",
    "-E",
    "-hs",
    " INFO: Finished Backup of VM ",
    ...logs.map((name) => `${BACKUP_LOGS}/${name}`),
  ] as const;
  const ended = logs.length > 0 ? (await here.run(grep, { timeoutMs: 30_000 })).stdout.split("\n") : [];
  const ofDeleted = (facts.listings.find(({ id }) => id === node)?.archives ?? []).flatMap(
    ({ guest, volid }) => (facts.homes.has(guest) ? [] : volid),
  );
  const matters = [...dependent, ...ofOthers, ...copies, ...ended, ...ofDeleted];
  // An archive can be deleted, and a pool can fill, without any sign.
  const day = matters.length > 0 ? String(Math.floor(clock.now() / DAY_MS)) : "";
  const all = [day, ...offered.map(({ id }) => id), ...matters];
  return Bun.hash(all.sort().join("\n")).toString(16);
}
