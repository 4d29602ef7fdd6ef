/** What snapshots cost together. The `used` of each leaves out what it shares with the next (docs/dev/facts/zfs.md#what-snapshots-cost). */

import type { Reader } from "../../host/host.ts";
import { unix } from "../../host/unix-text.ts";
import { storageFailure, ZFS_MS } from "../command.ts";
import type { Dataset, Snapshot } from "./datasets.ts";

/**
 * How much of the volume's present data, and of each later snapshot's, was written since a snapshot, or at all. The keys are
 * full names. Unlike a sum of `written`, this counts a block once, however often it was overwritten.
 */
export async function readWrittenSince(host: Reader, volume: string, since: string | undefined) {
  const fields = `name,${since === undefined ? "referenced" : `written@${since}`}`;
  const argv = ["zfs", "list", "-Hp", "-d1", "-t", "all", "-o", fields] as const;
  const result = await host.run([...argv, "--", volume], { timeoutMs: ZFS_MS });
  if (result.exitCode !== 0) throw storageFailure(host.name, argv, result);
  const rows = result.stdout.matchAll(unix(/^([^\t\n]+)\t(\d+)$/gm));
  return new Map([...rows].map(([, name = "", bytes]) => [name, Number(bytes)]));
}

/** Returns a function that says what destroying some snapshots of the volume would free. The oldest ones need no program. */
export function freedIn(host: Reader, volume: Dataset): (doomed: ReadonlySet<Snapshot>) => Promise<number> {
  const { name, origin, snapshots } = volume;
  const known = new Map<string | undefined, ReturnType<typeof readWrittenSince>>();
  const survivingIn = async (next: Snapshot | undefined, since: string | undefined) => {
    if (next && since === undefined) return next.referenced;
    const written = known.get(since) ?? readWrittenSince(host, name, since);
    known.set(since, written);
    return (await written).get(next ? `${name}@${next.name}` : name);
  };
  return async (doomed) => {
    let [bytes, since, range] = [0, origin, [] as Snapshot[]];
    for (const next of [...snapshots, undefined]) {
      if (next && doomed.has(next)) {
        range.push(next);
        continue;
      }
      if (range.length > 0) {
        // A range frees what was written from its beginning to its successor, unless that still has it.
        const written = range.reduce((sum, one) => sum + one.written, (next ?? volume).written);
        const least = range.reduce((sum, { used = 0 }) => sum + used, 0);
        bytes += Math.max(least, written - ((await survivingIn(next, since)) ?? written));
      }
      [since, range] = [next?.name, []];
    }
    return bytes;
  };
}

/** ZFS frees the space of a destroyed snapshot in the background. If that takes too long, the pool only looks fuller. */
export async function untilFreed(host: Reader, pool: string): Promise<void> {
  await host.run(["zpool", "wait", "-t", "free", pool], { timeoutMs: ZFS_MS });
}
