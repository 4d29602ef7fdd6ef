import { basename, dirname } from "node:path/posix";
import { throwAll, UserError } from "../../../errors.ts";
import { size } from "../../../format.ts";
import type { InitialSync } from "../../../state/records/initial-syncs.ts";
import { asideName, guestOfDisk, isCloudInitName } from "../../../storage-tools/volume-names.ts";
import { commonSnapshot, isUnchangedReplica } from "../../../storage-tools/zfs/compare.ts";
import type { Dataset } from "../../../storage-tools/zfs/datasets.ts";
import { isHeldBarrier } from "../volumes.ts";
import { type Disk, isOnBoth, type ZfsReplica } from "./facts.ts";
import { wasSent } from "./snapshots.ts";

/** Throws E_COPY_IN_THE_WAY if the target has data that Proxmox's job would overwrite or delete. */
export function assertOnlyReplicas(facts: ZfsReplica, sync: InitialSync): void {
  const { guest, target, job, disks } = facts;
  if (job?.isBeingRemoved) {
    throw new UserError("E_COPY_IN_THE_WAY", `Proxmox is removing replication job ${job.id}`, {
      likely: "the job was deleted, and Proxmox deletes its replica too",
      fix: "wait until pvesr list no longer shows the job, then run the same command again",
    });
  }
  const errors = disks.map(({ dataset, volume, replica }) => {
    if (
      !replica ||
      (isUnchangedReplica(volume, replica, wasSent(facts, sync)) && volume.origin === replica.origin)
    )
      return undefined;
    // Merely reading a container's files on the target changes their access times.
    const common = commonSnapshot(replica, volume);
    const orRollBack =
      common && replica.written > 0 && basename(dataset).startsWith("subvol-")
        ? `. If it was only mounted or read on ${target.name}, ` +
          `you can instead permanently discard the ${size(replica.written)} of changes there: zfs rollback ${dataset}@${common.name}`
        : "";
    return new UserError(
      "E_COPY_IN_THE_WAY",
      `${dataset} on ${target.name} may contain data that ${guest.title} does not have`,
      {
        likely:
          "a guest has written to it there, it is left over from another guest, or Proxmox is replicating to it right now",
        fix:
          (common ? undefined : waitAdvice(target.name, [replica])) ??
          `if the guest left ${target.name} because that node failed, save the changes: tailmox failover ${target.name}. ` +
            (common ? "" : `If ${JUST_DELETED}. `) +
            `Otherwise, unless pvesr status shows a running job, set the volume aside on ${target.name}: ` +
            `zfs rename ${dataset} ${asideName(dataset)}${orRollBack}`,
      },
    );
  });
  throwAll(errors);
}

/**
 * The stricter check for a sync that nobody has confirmed. Throws E_COPY_IN_THE_WAY for any volume with the guest's VMID
 * that is not provably its replica, because a job also deletes the volumes that an earlier job with its ID has left
 * (docs/dev/facts/zfs.md#what-proxmox-can-build-on).
 */
export function assertNoLeftovers({ guest, target, disks, onTarget }: ZfsReplica): void {
  // Proxmox generates a cloud-init drive at every start.
  const ofGuest = (name: string) => guestOfDisk(name) === guest.id && !isCloudInitName(name);
  const isReplica = ({ volume, replica }: Disk) =>
    replica && commonSnapshot(volume, replica) && isUnchangedReplica(volume, replica, () => false);
  const names = [...onTarget.keys()].filter(
    (name) => ofGuest(name) && !disks.some((disk) => disk.dataset === name && isReplica(disk)),
  );
  if (names.length === 0) return;
  const renames = names.map((name) => {
    let aside = asideName(name);
    while (onTarget.has(aside)) aside += "-2";
    return `zfs rename ${name} ${aside}`;
  });
  throw new UserError(
    "E_COPY_IN_THE_WAY",
    `${names.join(", ")} on ${target.name} may contain data that exists nowhere else`,
    {
      likely: "it is left over from a deleted guest, or the guest has run on that node",
      fix:
        waitAdvice(
          target.name,
          names.flatMap((name) => onTarget.get(name) ?? []),
        ) ?? `if ${JUST_DELETED}. Otherwise set that data aside, on ${target.name}: ${renames.join("; ")}`,
    },
  );
}

const JUST_DELETED =
  "a guest with this VMID has just been deleted, wait a minute while tailmox saves its replica";

/**
 * A held barrier snapshot means that tailmox has yet to save or release the volume. The owner must then wait, because a
 * volume that is renamed by hand could not be restored.
 */
function waitAdvice(target: string, volumes: readonly Dataset[]): string | undefined {
  if (!volumes.some(({ snapshots }) => snapshots.some(isHeldBarrier))) return undefined;
  return `wait while tailmox saves that data, and do not rename it. If that takes more than a minute, tailmox doctor shows what the hold on ${target} is waiting for`;
}

export function missingTemplates(facts: ZfsReplica): string[] {
  const errors: UserError[] = [];
  const templates = facts.disks.flatMap(({ dataset, volume: { origin } }) => {
    if (origin === undefined || isOnBoth(facts, origin)) return [];
    const template = /\/base(?:vol)?-(\d+)-[^/]+@__base__$/.exec(origin)?.[1];
    if (template !== undefined && template !== facts.guest.id) return [template];
    errors.push(
      new UserError("E_COPY_STORAGE", `${dataset} is a clone of ${origin}, which is not a template`, {
        likely: "it was created manually with zfs clone",
        fix: "make a full clone of the guest, and replicate that clone",
      }),
    );
    return [];
  });
  throwAll(errors);
  return templates;
}

/**
 * Throws E_COPY_STORAGE unless encrypted disks stay encrypted. A replica takes its encryption from the target's
 * storage.
 */
export async function assertStaysEncrypted({ source, target, disks, onTarget }: ZfsReplica): Promise<void> {
  const encrypted = disks.filter(({ isEncrypted }) => isEncrypted);
  const errors: UserError[] = [];
  for (const { dataset } of encrypted) {
    const pool = dirname(dataset);
    if (onTarget.get(pool)?.key === "available") continue;
    errors.push(
      new UserError("E_COPY_STORAGE", `${dataset} is encrypted, but its replica would not be`, {
        likely: `${pool} on ${target.name} is not encrypted, or its key is not loaded`,
        fix: `on ${target.name}: zfs load-key ${pool}; or create that dataset again with encryption`,
      }),
    );
  }
  for (const node of encrypted.length > 0 ? [source, target] : []) {
    const { stdout } = await node.run(["dpkg-query", "-W", "libpve-storage-perl"]);
    if (Bun.semver.satisfies(/\d+\.\d+\.\d+/.exec(stdout)?.[0] ?? "0.0.0", ">=9.1.3")) continue;
    errors.push(
      new UserError("E_COPY_STORAGE", `Proxmox on ${node.name} cannot replicate encrypted disks`, {
        likely: "that requires libpve-storage-perl 9.1.3 or newer",
        fix: `upgrade ${node.name} to Proxmox VE 9.2`,
      }),
    );
  }
  throwAll(errors);
}
