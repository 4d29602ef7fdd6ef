/** A pool counts its snapshots and its thin IDs in 24 bits, and never starts again (docs/dev/facts/lvm-thin.md#counters). */

import type { Reader } from "../../host/host.ts";
import { lvPath, type ThinPool } from "./list.ts";
import { READ_COUNT, thinFailure } from "./programs.ts";

const LAST_COUNT = 2 ** 24 - 1;

/** The rest is for the owner's own snapshots, and for the commands that move the guests off the pool. */
export const COUNT_LIMITS = { advice: 12e6, danger: 15e6, sync: 16e6, command: 16.5e6 } as const;

type CountedPool = Pick<ThinPool, "vg" | "name" | "transactionId">;

/** The higher of both counters, or undefined if it is below `least`. Throws if it cannot be read. */
export async function countFrom(host: Reader, pool: CountedPool, least: number): Promise<number | undefined> {
  // Each new volume is a transaction, so most pools are never asked.
  if (pool.transactionId < least) return undefined;
  const result = await host.run([...READ_COUNT, lvPath(pool)], { timeoutMs: 120_000 });
  if (result.exitCode !== 0 || !/^\d+\n$/.test(result.stdout))
    throw thinFailure(host.name, `reading the counters of ${lvPath(pool)}`, result);
  return Number(result.stdout) < least ? undefined : Number(result.stdout);
}

export function describeCount(pool: string, node: string, count: number): string {
  return `the thin pool ${pool} on ${node} has used ${Math.floor((100 * count) / LAST_COUNT)} % of the snapshots that it can ever take`;
}

export function renewalAdvice(pool: string, node: string): string {
  return `replace the pool: move its guests to another storage or node, end the replication to it with tailmox replicate --remove, and then destroy ${pool} and create it again under ${node} > Disks > LVM-Thin`;
}
