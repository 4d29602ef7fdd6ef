/** How full a node's pools are, for the health checks and the assessment of guests (docs/facts/zfs.md#full-pools). */

import { size } from "../../format.ts";
import type { Probe } from "../../host/gather.ts";
import { unix } from "../../host/unix-text.ts";
import { SNAPSHOT_BYTES } from "./capacity.ts";

/** The space of the dataset that holds a storage's volumes. */
export interface PoolSpace {
  /** The pool, or the dataset whose quota leaves less than the pool has. */
  readonly name: string;
  readonly freeBytes: number;
  readonly totalBytes: number;
  /** The VMIDs that have a volume or saved data there. */
  readonly guests: readonly string[];
  /** The volumes that can take no more data. One without thin provisioning still has its reservation. */
  readonly fullVolumes: readonly string[];
}

export const SPACE_PROBE = {
  argv: ["zfs", "list", "-Hp", "-t", "filesystem,volume", "-o", "name,used,available"],
  seconds: 6,
} as const satisfies Probe;

/** Parses the output of SPACE_PROBE. The keys are the datasets that hold volumes of guests. */
export function parseSpace(text: string): Map<string, PoolSpace> {
  const all = new Map(
    [...text.matchAll(unix(/^([\w.:/ -]+)\t(\d+)\t(\d+)$/gm))].map(([, name = "", used, free]) => [
      name,
      { name, freeBytes: Number(free), totalBytes: Number(used) + Number(free) },
    ]),
  );
  const volumes = text.matchAll(unix(/^(.+)\/(?:vm|subvol|base|basevol|kept)-(\d+)-[^/\t]+(?=\t)/gm));
  const spaces = new Map<string, PoolSpace>();
  for (const [parent, own] of Map.groupBy(volumes, ([, parent = ""]) => parent)) {
    const dataset = all.get(parent);
    if (!dataset) continue;
    // The rows are not read at one instant, so a busy pool's figures differ a little without any quota.
    const limiting = parent
      .split("/")
      .map((_, depth, parts) => all.get(parts.slice(0, depth + 1).join("/")))
      .find((one) => one && one.freeBytes <= 1.05 * dataset.freeBytes + SNAPSHOT_BYTES);
    const guests = own.map(([, , guest = ""]) => guest);
    const fullVolumes = own.flatMap(([name]) =>
      (all.get(name)?.freeBytes ?? 0) < SNAPSHOT_BYTES ? name : [],
    );
    spaces.set(parent, { ...(limiting ?? dataset), freeBytes: dataset.freeBytes, guests, fullVolumes });
  }
  return spaces;
}

/**
 * - "full": ZFS may refuse even a snapshot.
 * - "exhausted": a guest would start, but might use up the rest at once.
 * - "low": less than 10 % is free.
 * - "filling": less than 20 % is free.
 *
 * The absolute limits keep a large pool from being reported while it has space for months.
 */
export function fillOf({
  freeBytes,
  totalBytes,
}: PoolSpace): "full" | "exhausted" | "low" | "filling" | "ok" {
  if (freeBytes < SNAPSHOT_BYTES) return "full";
  if (freeBytes < Math.min(1e9, 0.01 * totalBytes)) return "exhausted";
  if (freeBytes < reserveOf(totalBytes, "low")) return "low";
  return freeBytes < reserveOf(totalBytes, "filling") ? "filling" : "ok";
}

/** The free space below which a pool has that fill level. */
export function reserveOf(totalBytes: number, level: "low" | "filling"): number {
  return level === "low" ? Math.min(500e9, 0.1 * totalBytes) : Math.min(1e12, 0.2 * totalBytes);
}

export function hasQuota({ name }: PoolSpace): boolean {
  return name.includes("/");
}

/** Such as "the ZFS pool rpool on pve2 has only 30 GB free (3 %)". */
export function describeSpace(node: string, space: PoolSpace): string {
  const { name, freeBytes, totalBytes } = space;
  const isQuota = hasQuota(space);
  const subject = `the ZFS ${isQuota ? "dataset" : "pool"} ${name} on ${node}`;
  if (fillOf(space) === "full") return `${subject} ${isQuota ? "has reached its quota" : "is full"}`;
  const percent = Math.floor((100 * freeBytes) / totalBytes) || "under 1";
  return `${subject} has only ${size(freeBytes)} ${isQuota ? "of its quota " : ""}free (${percent} %)`;
}
