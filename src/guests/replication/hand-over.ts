import { UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { isOn } from "../../pve/files/section-file.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import type { InitialSync } from "../../pve/state/initial-syncs.ts";
import { isChangedByMount } from "../../pve/zfs/datasets.ts";
import { change } from "../../pve/zfs/zfs.ts";
import { commonSnapshot } from "./compare.ts";
import { type CopyFacts, readReplicaFacts } from "./facts.ts";
import { baseName, dropSnapshots, ownPrefix, ownSnapshots, release } from "./snapshots.ts";

/** It carries only what was written since our last snapshot. */
const RUN_MS = 12 * 3_600_000;

/** Disabled, so that it does not run before its base has the right name. */
export async function createJob(
  { jobs }: ClusterConfig,
  { source, target, guest }: CopyFacts,
): Promise<void> {
  let number = 0;
  while (jobs.some(({ id }) => id === `${guest.id}-${number}`)) number += 1;
  await change(source, ["pvesr", "create-local-job", `${guest.id}-${number}`, target.name, "--disable", "1"]);
}

/** A job that runs beside a first copy fails, and may roll it back. */
export async function pauseJob({ source, job }: CopyFacts): Promise<void> {
  if (job && !isOn(job, "disable")) await change(source, ["pvesr", "disable", job.id]);
}

/**
 * Gives our newest snapshot the name that the job looks for first. Else it would prefer the guest's last own snapshot,
 * and send all since then a second time (docs/facts/zfs.md#what-proxmox-can-build-on).
 */
export async function nameBase(facts: CopyFacts, job: string): Promise<void> {
  const { source, target, disks } = facts;
  const base = baseName(job);
  for (const disk of disks) {
    const newest = ownSnapshots(facts, disk).at(-1);
    for (const [host, side] of [
      [target, disk.there],
      [source, disk.here],
    ] as const) {
      const snapshot = side?.snapshots.find(({ guid }) => guid === newest?.guid);
      if (!snapshot || snapshot.name === base) continue;
      if (side?.snapshots.some(({ name }) => name === base))
        await dropSnapshots(host, [disk.dataset], [base]);
      await release(host, disk.dataset, snapshot);
      await change(host, ["zfs", "rename", `${disk.dataset}@${snapshot.name}`, `${disk.dataset}@${base}`]);
    }
  }
}

/** The job can go on from what is there. */
export function hasBases({ disks }: CopyFacts): boolean {
  return disks.every(({ here, there }) => commonSnapshot(here, there) && there?.token === undefined);
}

/** For `pvesr update`. Proxmox counts in MB/s, and takes no less than 1. */
export function jobSettings({ schedule, limitMbit }: Pick<InitialSync, "schedule" | "limitMbit">): string[] {
  return [
    ...(schedule === undefined ? [] : ["--schedule", schedule]),
    ...(limitMbit === undefined ? [] : ["--rate", String(Math.max(1, limitMbit / 8))]),
  ];
}

/** Not ended with whoever asks for it: a run that is killed may leave the guest's file systems frozen. */
export async function runJob(source: Host, job: string): Promise<void> {
  await change(source, ["pvesr", "run", "--id", job], {
    timeoutMs: RUN_MS,
    wrapper: ["systemd-run", "--quiet", "--collect", "--scope"],
  });
}

/** Runs the job, checks what it did, and only then deletes our snapshots. Throws E_COPY_FAILED. */
export async function handOver(
  cluster: ClusterConfig,
  facts: CopyFacts,
  job: string,
  copy: InitialSync,
): Promise<void> {
  const { source, target, onSource, onTarget } = facts;
  await change(source, ["pvesr", "update", job, "--delete", "disable", ...jobSettings(copy)]);
  await runJob(source, job);
  const [wrong] = (await readReplicaFacts(cluster, copy)).disks;
  if (wrong) {
    throw new UserError(
      "E_COPY_FAILED",
      `replication job ${job} ran, but its snapshot of ${wrong.dataset} is missing on ${target.name}`,
      {
        likely: "another replication run interfered, or Proxmox skips this disk",
        fix: `on ${source.name}: pvesr run --id ${job} --verbose`,
      },
    );
  }
  // The job overwrites whatever a mount changes.
  for (const name of copy.datasets.filter((one) => isChangedByMount(onSource.get(one)) && onTarget.has(one)))
    await change(target, ["zfs", "inherit", "-S", "canmount", name]);
  await Promise.all(
    [source, target].map((host) =>
      dropSnapshots(host, copy.datasets, [ownPrefix(target.name), baseName(job)]),
    ),
  );
}
