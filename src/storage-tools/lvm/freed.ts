import type { Reader } from "../../host/host.ts";
import { type Lv, type LvName, lvPath } from "./list.ts";
import { MEASURE_FREED, thinFailure } from "./programs.ts";

/**
 * For each set of volumes, the bytes that deleting all of it would free in the pool. Sets may overlap, and cost almost
 * nothing extra, so ask for all of them at once: a call reads up to all of the pool's metadata, while syncs wait. A
 * volume that is in another pool, or has been removed since it was listed, adds nothing. Throws what `thinFailure`
 * returns. It needs to write below /run and /var/lib/tailmox, so the monitor's sandbox cannot call it.
 */
export async function freedBy(
  node: Reader,
  pool: LvName,
  sets: readonly (readonly Lv[])[],
  timeoutMs = MEASURE_MS,
): Promise<number[]> {
  const inPool = sets.map((set) => set.filter((lv) => lv.vg === pool.vg && lv.pool === pool.name));
  if (inPool.every((set) => set.length === 0)) return sets.map(() => 0);
  const input = inPool.map((set) => `${set.map(({ uuid }) => uuid).join(" ")}\n`).join("");
  const result = await node.run([...MEASURE_FREED, lvPath(pool)], { input, timeoutMs });
  const lines = result.stdout.split("\n").slice(0, -1);
  if (result.exitCode === 0 && lines.length === sets.length && lines.every((line) => /^\d+$/.test(line)))
    return lines.map(Number);
  throw thinFailure(node.name, `measuring the volumes in ${lvPath(pool)}`, result);
}

/** A sync waits an hour for the pool's metadata, and must not fail because of a measurement. */
const MEASURE_MS = 30 * 60_000;
