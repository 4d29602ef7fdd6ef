/** Reports the directories and shares that are filling up. ZFS and LVM-thin have checks of their own. */

import type { Cluster } from "../../cluster/cluster.ts";
import { formatGuests } from "../../format.ts";
import { usableState } from "../../host/state-file.ts";
import type { Part } from "../../parts/part.ts";
import type { Section } from "../../pve/files/section-file.ts";
import { readSetups } from "../../pve/guests/guest.ts";
import { isAvailableOn, isShared } from "../../pve/guests/storage.ts";
import { readStorageUsage } from "../../pve/storage-usage.ts";
import { hasTrait } from "../../pve/traits/storage-types.ts";
import { type Capacity, fillOf, percentOf } from "../../space/limits.ts";
import type { Problem } from "../../state/problem.ts";
import { APPLIED_STATE } from "../../state/records/applied.ts";
import { BACKUP_COPIES_STATE, COPIES_STORAGE } from "../../state/records/backup-copies.ts";

const ID = "storage-space";

export const storageSpacePart: Part = {
  id: ID,
  title: "the check of the storages' space",
  async plan({ cluster, node }) {
    const { here } = cluster;
    const [{ storages }, usage] = await Promise.all([cluster.config(), readStorageUsage(here, node)]);
    const applied = usableState(APPLIED_STATE, await here.text(APPLIED_STATE.path));
    const earlier = applied?.parts.find(({ id }) => id === ID)?.problems ?? [];
    const found = storages
      .filter((storage) => holdsFiles(storage) && isAvailableOn(storage, node))
      .map(async (storage) => {
        const space = usage.get(storage.id);
        // A storage that does not answer has not become any emptier.
        if (!space) return earlier.filter(({ subjects }) => subjects?.includes(`storage:${storage.id}`));
        // The file system of `local` is one of the host's own, which src/health/checks/host.ts watches.
        const isLocal = !isShared(storage) && Bun.deepEquals(space, usage.get("local"));
        if (isLocal || ["ok", "filling"].includes(fillOf(space))) return [];
        const use = await readUse(cluster, node, storage.id);
        return use.guests.length > 0 || use.hasBackups ? [problemOf(node, storage, space, use)] : [];
      });
    return { steps: [], problems: (await Promise.all(found)).flat() };
  },
};

function holdsFiles(storage: Section): boolean {
  return hasTrait(storage, "files") || storage.type === "btrfs";
}

interface Use {
  readonly guests: readonly string[];
  /** The backups that tailmox copies to another site are written to it, or arrive on it. */
  readonly hasBackups: boolean;
}

async function readUse(cluster: Cluster, node: string, id: string): Promise<Use> {
  const config = await cluster.config();
  const own = [...config.homes].flatMap(([guest, home]) => (home === node ? guest : []));
  const copies = (await cluster.state(BACKUP_COPIES_STATE).read())?.backupCopies ?? [];
  return {
    guests: (await readSetups(config, own))
      .filter(({ disks }) => disks.some(({ storage }) => storage?.id === id))
      .map((guest) => guest.id),
    hasBackups: copies.some(
      ({ from, to, storage }) => (from === node && storage === id) || (to === node && id === COPIES_STORAGE),
    ),
  };
}

function problemOf(node: string, storage: Section, space: Capacity, { guests, hasBackups }: Use): Problem {
  const isLow = fillOf(space) === "low";
  const effects = [
    ...(guests.length > 0 ? [`${formatGuests(guests)} cannot write`] : []),
    ...(hasBackups ? ["no new backup reaches the other site"] : []),
  ];
  return {
    id: isLow ? "storage-low" : "storage-full",
    level: "danger",
    members: [node],
    subjects: [`storage:${storage.id}`],
    what: `the storage ${storage.id} of ${node} is ${isLow ? `more than ${percentOf("sync", space.totalBytes)} %` : "almost"} full`,
    why: `Once it is full, ${effects.join(", and ")}.`,
    fix: `enlarge it, or delete what you no longer need${isShared(storage) ? ", also on its server" : ""}. To see what Proxmox keeps there, on ${node}: pvesm list ${storage.id}`,
  };
}
