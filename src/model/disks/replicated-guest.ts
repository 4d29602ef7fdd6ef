import { throwAll, UserError } from "../../errors.ts";
import {
  allVolumesOf,
  disksOf,
  type GuestVolume,
  isSet,
  snapshotNames,
  systemDiskOf,
  volumesOf,
} from "../../pve/guests/config.ts";
import { type GuestSetup, readSetup } from "../../pve/guests/guest.ts";
import { datasetIn, datasetOf, isShared, ownerOfVolume, storageOf } from "../../pve/guests/storage.ts";
import { findClash, replicaStorage } from "../../pve/guests/storage-on-node.ts";
import { type ClusterConfig, ownerOf } from "../../pve/nodes.ts";
import type { ReplicaId } from "../../pve/replication/jobs.ts";
import { fileContentOf } from "../../pve/traits/content-types.ts";
import { isThin } from "../../storage/volume-names.ts";
import { type Storages, whyUnreplicable } from "../storages/unreplicable.ts";

/** What is replicated of a guest. */
export interface ReplicatedGuest {
  readonly id: string;
  /** Such as "guest 104 (photos)". */
  readonly title: string;
  readonly volumes: readonly ReplicatedVolume[];
  /** The disks that are not replicated, each with the reason. */
  readonly leftOut: readonly string[];
  /** The key of the system disk, if the target would not have that disk. */
  readonly missingSystemDisk: string | undefined;
  /** The names of the snapshots that Proxmox knows about. */
  readonly snapshots: readonly string[];
}

export interface ReplicatedVolume {
  readonly storage: string;
  /** On LVM-thin, the target may use another storage. */
  readonly targetStorage?: string | undefined;
  /** The name is the same on every node, because all nodes share storage.cfg. */
  readonly dataset: string;
}

/**
 * Selects volumes from all sections of the configuration, as Proxmox's job will
 * (docs/facts/proxmox.md#migration-and-replication). Throws E_COPY_STORAGE for each disk that would stop that job. On
 * LVM-thin the snapshots are not replicated, and so neither is a volume that only they name.
 */
export function replicatedGuest(setup: GuestSetup, cluster: Storages, target: string): ReplicatedGuest {
  const { id, title } = setup;
  const { storages } = cluster;
  const volumes = new Map<string, ReplicatedVolume>();
  const reasons = new Map<string, string>();
  const errors: UserError[] = [];
  const refuse = ({ why, fix }: { readonly why: string; readonly fix: string }) =>
    errors.push(new UserError("E_COPY_STORAGE", `in ${title}, ${why}`, { likely: NEEDS, fix }));
  const named = setup.pools.some(isThin) ? volumesOf(setup) : allVolumesOf(setup);
  for (const volume of named.filter(({ isCdrom }) => !isCdrom)) {
    const { volid, options } = volume;
    const storage = storageOf(storages, volid);
    const dataset = datasetOf(storage, volid);
    const owner = ownerOfVolume(volid) ?? id;
    const obstacle = whyUnreplicable(cluster, setup, volume, target);
    const clash = findClash(storages, setup, volume, target);
    if (clash) refuse(clash);
    else if (/^(?:0|off|no|false)$/i.test(options.get("replicate") ?? "")) reasons.set(volid, "replicate=0");
    else if (storage && isShared(storage)) reasons.set(volid, "on shared storage");
    else if (storage && fileContentOf(volid))
      reasons.set(volid, `an image that belongs to no guest, so ${target} needs its own copy`);
    else if (storage && owner !== id) reasons.set(volid, `it belongs to guest ${owner}`);
    else if (obstacle) refuse(obstacle);
    else if (!storage || !dataset) errors.push(notOnStorage(setup, volume));
    else
      volumes.set(volid, {
        storage: storage.id,
        targetStorage: replicaStorage(storages, setup, volid, target)?.id,
        dataset,
      });
  }
  throwAll(errors);
  const leftOut = [...reasons].flatMap(([volid, why]) => (volumes.has(volid) ? [] : [`${volid} (${why})`]));
  if (volumes.size === 0) {
    const skipped = disksOf(setup).filter(
      ({ volid }) => reasons.get(volid) === "replicate=0" && datasetIn(storages, volid),
    );
    throw new UserError("E_COPY_STORAGE", `${title} has no disk that can be replicated`, {
      likely: leftOut.length > 0 ? `Proxmox does not replicate ${leftOut.join(", ")}` : "it has no disks",
      fix:
        skipped.length > 0
          ? `clear "Skip replication" (replicate=0) in the options of ${skipped.map(({ slot }) => slot).join(", ")}`
          : `give it a disk on ZFS or LVM-thin; or ${BACK_UP}`,
    });
  }
  // The snapshot "vzdump" exists only during a backup, and "__base__" is that of a template.
  const snapshots = snapshotNames(setup).filter((name) => name !== "vzdump");
  const system = setup.disks.find(({ slot }) => slot === systemDiskOf(setup)?.slot);
  const missingSystemDisk =
    system && !system.isShared && !volumes.has(system.volid) ? system.slot : undefined;
  return {
    id,
    title,
    volumes: [...volumes.values()],
    leftOut,
    missingSystemDisk,
    snapshots: [...snapshots, "__base__"],
  };
}

const BACK_UP = "back it up to a Proxmox Backup Server at another site";

const NEEDS = "replication needs the same ZFS storage on both nodes, or LVM-thin on each of them";

function notOnStorage(guest: GuestSetup, volume: GuestVolume): UserError {
  const { slot, volid, options } = volume;
  const orShared = isSet({ settings: options }, "shared")
    ? ""
    : `. If the other node has the same data at ${volid}, add shared=1 as well. Otherwise a failover starts the guest without ${slot}`;
  return new UserError("E_COPY_STORAGE", `${slot} of ${guest.title} is not on a storage: ${volid}`, {
    likely: NEEDS,
    fix: `exclude it: set "Skip replication" (replicate=0) in the options of ${slot}${orShared}`,
  });
}

export function noStorage(node: string, storage: string, pool: string): UserError {
  return new UserError("E_COPY_STORAGE", `${node} does not have the ZFS storage "${storage}" (${pool})`, {
    likely: "the node was installed with LVM, or the pool is not imported",
    fix:
      `if ${node} has that pool, import it, or create the dataset: zfs create -p ${pool}. Otherwise remove ${node} from the ` +
      "storage's nodes (Datacenter > Storage), and run the same command again, which then names the shortest way",
  });
}

/** Throws E_COPY_GUEST or E_COPY_STORAGE if the guest cannot be replicated to that target. */
export async function readReplicatedGuest(
  config: ClusterConfig,
  { guest, target }: ReplicaId,
): Promise<ReplicatedGuest> {
  if (ownerOf(config, guest) === target) {
    throw new UserError("E_COPY_GUEST", `guest ${guest} is already on ${target}`, {
      likely: "NODE must be the node for the replica, not the node that has the guest",
      fix: "name another node",
    });
  }
  return replicatedGuest(await readSetup(config, guest), config, target);
}

/** Throws E_COPY_STORAGE if the replica would have only data disks, or only the tiny disk of the firmware. */
export function assertHasSystemDisk({ title, missingSystemDisk: slot, leftOut }: ReplicatedGuest): void {
  if (slot === undefined) return;
  throw new UserError(
    "E_COPY_STORAGE",
    `${title} could not start from its replica, because its system disk ${slot} is not replicated`,
    {
      likely: `Proxmox does not replicate ${leftOut.join(", ")}`,
      fix:
        `put ${slot} on ZFS or LVM-thin, and clear "Skip replication" (replicate=0) in its options. ` +
        "To replicate only the other disks, add --accept-risk no-system-disk",
    },
  );
}
