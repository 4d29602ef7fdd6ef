/** Measures sets of datasets and snapshots. */

import type { Reader } from "../../host/host.ts";
import { type Dataset, type Datasets, readDatasets } from "../../storage-tools/zfs/datasets.ts";
import { freedIn } from "../../storage-tools/zfs/freed.ts";
import type { Driver } from "../driver.ts";
import { clonesOf } from "./lineage.ts";

export const freedOnZfs: Driver["freed"] = async (node, sets) => {
  const tree = await readDatasets(node, [...new Set(sets.flat().map(({ volume }) => volume))]);
  const names = sets.map((set) =>
    set.flatMap(({ volume, snapshot }) => {
      const found = tree.get(volume)?.snapshots.find(({ guid }) => guid === snapshot?.guid);
      return snapshot ? (found ? `${volume}@${found.name}` : []) : volume;
    }),
  );
  return freedByNames(node, tree, names);
};

/** A set has the full names of datasets and snapshots. A snapshot stays for a clone that is not in the set. */
export async function freedByNames(node: Reader, tree: Datasets, sets: readonly (readonly string[])[]) {
  const measures = new Map([...tree].map(([name, one]) => [name, freedIn(node, one)]));
  const freedOf = async ({ name, used, written, snapshots }: Dataset, set: readonly string[]) => {
    const needed = snapshots.filter((one) =>
      clonesOf(tree, name, [one]).some((clone) => !set.includes(clone.name)),
    );
    if (set.includes(name)) {
      const last = needed.at(-1);
      // The last clone inherits the snapshots up to its origin.
      const later = last && snapshots.slice(snapshots.indexOf(last) + 1);
      return later?.reduce((sum, one) => sum + one.written, written) ?? used;
    }
    const doomed = snapshots.filter((one) => set.includes(`${name}@${one.name}`) && !needed.includes(one));
    return (await measures.get(name)?.(new Set(doomed))) ?? 0;
  };
  const sizes: number[] = [];
  for (const set of sets) {
    let bytes = 0;
    for (const name of new Set(set.map((one) => one.split("@")[0] ?? ""))) {
      const dataset = tree.get(name);
      if (dataset) bytes += await freedOf(dataset, set);
    }
    sizes.push(bytes);
  }
  return sizes;
}
