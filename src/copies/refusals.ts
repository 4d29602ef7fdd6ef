import { basename, dirname } from "node:path/posix";
import { setting } from "../cluster/section-file.ts";
import { UserError } from "../errors.ts";
import { size } from "../format.ts";
import type { FirstCopy } from "../health/first-copies.ts";
import { commonSnapshot, isOnlyCopy } from "./compare.ts";
import { type CopyFacts, type Disk, isOnBoth } from "./facts.ts";
import { missingBytes, wasSent } from "./snapshots.ts";
import type { Datasets } from "./zfs.ts";

/** Throws E_COPY_IN_THE_WAY where the target has data that Proxmox's job would overwrite or delete. */
export function assertOnlyCopies(facts: CopyFacts, copy: FirstCopy): void {
  const { guest, target, job, disks } = facts;
  if (job && setting(job, "remove_job") !== undefined) {
    throw new UserError("E_COPY_IN_THE_WAY", `Proxmox is removing replication job ${job.id}`, {
      likely: "somebody has deleted it, and its copy goes with it",
      fix: "wait until pvesr list no longer shows it",
    });
  }
  for (const { dataset, here, there } of disks) {
    if (!there || (isOnlyCopy(here, there, wasSent(facts, copy)) && here.origin === there.origin)) continue;
    // Reading a container's files there changes their access times.
    const common = commonSnapshot(there, here);
    const orRollBack =
      common && there.written > 0 && basename(dataset).startsWith("subvol-")
        ? `; if it was only mounted or read there, permanently discard the ${size(there.written)} that changed on ${target.name}, by running there: zfs rollback ${dataset}@${common.name}`
        : "";
    throw new UserError(
      "E_COPY_IN_THE_WAY",
      `${dataset} on ${target.name} is not just a copy of ${guest.title}`,
      {
        likely:
          "a guest has written to it there, it is left from another guest, or Proxmox is copying to it now",
        fix: `if ${target.name} was lost: tailmox takeover ${target.name}; else, unless pvesr status shows a run, put it aside on ${target.name}: zfs rename ${dataset} ${dirname(dataset)}/kept-${basename(dataset)}${orRollBack}`,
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
    throw new UserError("E_COPY_STORAGE", `${dataset} is a clone of ${origin}, which is no template`, {
      likely: "it was made by hand, with zfs clone",
      fix: "make a full clone of the guest, and copy that",
    });
  });
}

/** A copy takes its encryption from the storage that it arrives in. Throws E_COPY_STORAGE. */
export async function assertStaysEncrypted({ source, target, disks, onTarget }: CopyFacts): Promise<void> {
  const encrypted = disks.filter(({ here }) => here.key !== undefined);
  for (const { dataset } of encrypted) {
    const pool = dirname(dataset);
    if (onTarget.get(pool)?.key === "available") continue;
    throw new UserError("E_COPY_STORAGE", `${dataset} is encrypted, and its copy could not be`, {
      likely: `${pool} on ${target.name} is not encrypted, or its key is not loaded`,
      fix: `on ${target.name}: zfs load-key ${pool}; or make that dataset anew, with encryption`,
    });
  }
  for (const host of encrypted.length > 0 ? [source, target] : []) {
    const { stdout } = await host.run(["dpkg-query", "-W", "libpve-storage-perl"]);
    if (Bun.semver.satisfies(/\d+\.\d+\.\d+/.exec(stdout)?.[0] ?? "0.0.0", ">=9.1.3")) continue;
    throw new UserError("E_COPY_STORAGE", `Proxmox on ${host.name} cannot replicate encrypted disks`, {
      likely: "that takes libpve-storage-perl 9.1.3 or newer",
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
export function assertRoom(host: string, datasets: Datasets, needs: readonly Need[]): void {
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
      `${parent} on ${host} has ${size(available)} free, and needs ${size(needed)}`,
      {
        likely: "that includes some room to spare, and what disks without thin provisioning reserve",
        fix: `make room on ${host}; what takes it: zfs list -o space`,
      },
    );
  }
}
