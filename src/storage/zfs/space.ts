/** How full a node's pools are, for the health checks and the assessment of guests (docs/facts/zfs.md#full-pools). */

import { dirname } from "node:path/posix";
import type { Probe } from "../../host/gather.ts";
import { unix } from "../../host/unix-text.ts";
import { type PoolSpace, SNAPSHOT_BYTES } from "../pool.ts";
import { parseVolume } from "../volume-names.ts";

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
  const volumes = [...all.keys()].filter(parseVolume);
  const spaces = new Map<string, PoolSpace>();
  for (const [parent, own] of Map.groupBy(volumes, dirname)) {
    const dataset = all.get(parent);
    if (!dataset) continue;
    // The rows are not read at one instant, so a busy pool's figures differ a little without any quota.
    const limiting = parent
      .split("/")
      .map((_, depth, parts) => all.get(parts.slice(0, depth + 1).join("/")))
      .find((one) => one && one.freeBytes <= 1.05 * dataset.freeBytes + SNAPSHOT_BYTES);
    const guests = own.flatMap((name) => parseVolume(name)?.guest ?? []);
    const fullVolumes = own.filter((name) => (all.get(name)?.freeBytes ?? 0) < SNAPSHOT_BYTES);
    spaces.set(parent, { ...(limiting ?? dataset), freeBytes: dataset.freeBytes, guests, fullVolumes });
  }
  return spaces;
}
