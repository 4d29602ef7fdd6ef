/** What keeps snapshots from being destroyed. Unlike `readDatasets`, this sees all holds, and clones anywhere in the pool. */

import type { Reader } from "../../host/host.ts";
import { unix } from "../../host/unix-text.ts";
import { lacksOnlyDatasets, storageFailure } from "../command.ts";

export interface SnapshotUse {
  readonly dataset: string;
  /** The part of its name after the "@". */
  readonly name: string;
  readonly guid: string;
  readonly createdMs: number;
  readonly holds: number;
  readonly clones: readonly string[];
}

/** Lists the snapshots of those datasets that exist, oldest first. A node that does not answer causes an error. */
export async function readSnapshotUses(host: Reader, datasets: readonly string[]): Promise<SnapshotUse[]> {
  if (datasets.length === 0) return [];
  const fields = "name,guid,creation,userrefs,clones";
  const argv = ["zfs", "list", "-Hp", "-d1", "-s", "createtxg", "-t", "snapshot", "-o", fields] as const;
  const result = await host.run([...argv, "--", ...new Set(datasets)], { timeoutMs: 60_000 });
  if (result.exitCode !== 0 && !lacksOnlyDatasets(result)) throw storageFailure(host.name, argv, result);
  return [...result.stdout.matchAll(unix(/^([^@\n]+)@([^\t\n]+)\t(\S+)\t(\S+)\t(\S+)\t?(.*)$/gm))].map(
    ([, dataset = "", name = "", guid = "", created, holds, clones = ""]) => ({
      dataset,
      name,
      guid,
      createdMs: 1000 * Number(created) || 0,
      holds: Number(holds),
      clones: clones.split(",").filter((one) => one !== "" && one !== "-"),
    }),
  );
}

export function isInUse({ holds, clones }: SnapshotUse): boolean {
  return holds !== 0 || clones.length > 0;
}
