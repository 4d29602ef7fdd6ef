import { basename, dirname } from "node:path/posix";
import { UserError } from "../../errors.ts";
import { size } from "../../format.ts";
import { setting } from "../../pve/files/section-file.ts";
import type { InitialSync } from "../../pve/state/initial-syncs.ts";
import type { Datasets } from "../../pve/zfs/zfs.ts";
import { commonSnapshot, isUnchangedReplica } from "./compare.ts";
import { type CopyFacts, type Disk, isOnBoth } from "./facts.ts";
import { missingBytes, wasSent } from "./snapshots.ts";

/** Throws E_COPY_IN_THE_WAY where the target has data that Proxmox's job would overwrite or delete. */
export function assertOnlyCopies(facts: CopyFacts, copy: InitialSync): void {
  const { guest, target, job, disks } = facts;
  if (job && setting(job, "remove_job") !== undefined) {
    throw new UserError("E_COPY_IN_THE_WAY", `Proxmox is removing replication job ${job.id}`, {
      likely: "the job was deleted, and Proxmox deletes its replica too",
      fix: "wait until pvesr list no longer shows the job, then run the same command again",
    });
  }
  for (const { dataset, here, there } of disks) {
    if (!there || (isUnchangedReplica(here, there, wasSent(facts, copy)) && here.origin === there.origin))
      continue;
    // Reading a container's files there changes their access times.
    const common = commonSnapshot(there, here);
    const orRollBack =
      common && there.written > 0 && basename(dataset).startsWith("subvol-")
        ? `. If it was only mounted or read on ${target.name}, ` +
          `you can instead permanently discard the ${size(there.written)} of changes there: zfs rollback ${dataset}@${common.name}`
        : "";
    throw new UserError(
      "E_COPY_IN_THE_WAY",
      `${dataset} on ${target.name} may contain data that ${guest.title} does not have`,
      {
        likely:
          "a guest has written to it there, it is left over from another guest, or Proxmox is replicating to it right now",
        fix:
          `if the guest left ${target.name} because that node failed, save the changes: tailmox failover ${target.name}. ` +
          `Otherwise, unless pvesr status shows a running job, set the volume aside on ${target.name}: ` +
          `zfs rename ${dataset} ${dirname(dataset)}/kept-${basename(dataset)}${orRollBack}`,
      },
    );
  }
}

/** The templates that a linked clone stands on, and the target lacks. Throws E_COPY_STORAGE for other clones. */
export function missingTemplates(facts: CopyFacts): string[] {
  return facts.disks.flatMap(({ dataset, here: { origin } }) => {
    if (origin === undefined || isOnBoth(facts, origin)) return [];
    const template = /\/base(?:vol)?-(\d+)-[^/]+@__base__$/.exec(origin)?.[1];
    if (template !== undefined && template !== facts.guest.id) return [template];
    throw new UserError("E_COPY_STORAGE", `${dataset} is a clone of ${origin}, which is not a template`, {
      likely: "it was created manually with zfs clone",
      fix: "make a full clone of the guest, and replicate that clone",
    });
  });
}

/** A copy takes its encryption from the storage that it arrives in. Throws E_COPY_STORAGE. */
export async function assertStaysEncrypted({ source, target, disks, onTarget }: CopyFacts): Promise<void> {
  const encrypted = disks.filter(({ here }) => here.key !== undefined);
  for (const { dataset } of encrypted) {
    const pool = dirname(dataset);
    if (onTarget.get(pool)?.key === "available") continue;
    throw new UserError("E_COPY_STORAGE", `${dataset} is encrypted, but its replica would not be`, {
      likely: `${pool} on ${target.name} is not encrypted, or its key is not loaded`,
      fix: `on ${target.name}: zfs load-key ${pool}; or create that dataset again with encryption`,
    });
  }
  for (const host of encrypted.length > 0 ? [source, target] : []) {
    const { stdout } = await host.run(["dpkg-query", "-W", "libpve-storage-perl"]);
    if (Bun.semver.satisfies(/\d+\.\d+\.\d+/.exec(stdout)?.[0] ?? "0.0.0", ">=9.1.3")) continue;
    throw new UserError("E_COPY_STORAGE", `Proxmox on ${host.name} cannot replicate encrypted disks`, {
      likely: "that requires libpve-storage-perl 9.1.3 or newer",
      fix: `upgrade ${host.name} to Proxmox VE 9.2`,
    });
  }
}

/** Bytes that a dataset is going to take. */
export interface Need {
  readonly dataset: string;
  readonly bytes: number;
}

/** On the target. A volume that is not sparse reserves its whole size beside its snapshots. */
export function needsOf({ disks }: CopyFacts): Need[] {
  return disks.map((disk) => ({
    dataset: disk.dataset,
    bytes: missingBytes(disk) + Math.max(0, disk.here.reserved - (disk.there?.reserved ?? 0)),
  }));
}

/** On the source: with a snapshot such a volume reserves anew what it has written. */
export function snapshotNeeds(disks: readonly Disk[]): Need[] {
  return disks.map(({ dataset, here }) => ({ dataset, bytes: Math.min(here.reserved, here.written) }));
}

/** Throws E_COPY_ROOM unless 5 % or 10 GB stay free: a full pool stops the guests of its host. */
export function assertCapacity(host: string, datasets: Datasets, needs: readonly Need[]): void {
  const sum = (prefix: string) =>
    needs
      .filter(({ dataset }) => dataset.startsWith(`${prefix}/`))
      .reduce((all, { bytes }) => all + bytes, 0);
  for (const parent of new Set(needs.map(({ dataset }) => dirname(dataset)))) {
    const { used = 0, available = 0 } = datasets.get(parent) ?? {};
    // Storages of one pool share its room.
    const needed = sum(parent.split("/")[0] ?? "") + Math.min(10e9, 0.05 * (used + available));
    if (needed <= available) continue;
    throw new UserError(
      "E_COPY_ROOM",
      `${parent} on ${host} has ${size(available)} free, but ${size(needed)} is needed`,
      {
        likely:
          "that figure includes a safety margin, and the space reserved by disks without thin provisioning",
        fix: `free up space on ${host}; zfs list -o space shows what uses it`,
      },
    );
  }
}
