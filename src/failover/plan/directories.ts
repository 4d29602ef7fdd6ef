/** What a failover has to ask the nodes about the guests' directories, because the facts for the assessment lack it. */

import type { Cluster } from "../../cluster/cluster.ts";
import { chooseOrdinal, mirrorsOf } from "../../directories/clones.ts";
import { readStore, type Store } from "../../directories/store.ts";
import { obstacleOf, reasonOf } from "../../errors.ts";
import type { Left, Placed } from "../../placement/assess.ts";
import { liveCloneOf, type MirrorUse, redirected } from "../../placement/directories.ts";
import type { SettingChange } from "../../state/records/adjustments.ts";
import { mirrorName } from "../../storage-tools/mirror-names.ts";

type WithChanges = Placed & { readonly changes: readonly SettingChange[] };

/** Keeps the guests off the clones that are saved data of an earlier failover. */
export async function withClones<T extends WithChanges>(cluster: Cluster, all: readonly T[]) {
  const placed: T[] = [];
  const left: Left[] = [];
  const stores = new Map<string, Store>();
  const ordinals = new Map<string, number | undefined>();
  for (const planned of all) {
    const { guest, node } = planned;
    const keyOf = (use: MirrorUse) => `${node} ${mirrorName(liveCloneOf(use))}`;
    const error = await obstacleOf(async () => {
      for (const use of mirrorsOf(planned)) {
        const store = stores.get(node) ?? (await readStore(cluster, await cluster.node(node)));
        stores.set(node, store);
        if (!ordinals.has(keyOf(use))) ordinals.set(keyOf(use), await chooseOrdinal(cluster, store, use));
      }
    });
    if (error) left.push({ guest, why: `on ${node}, ${reasonOf(error)} (${error.fix})` });
    else placed.push(withMirrorUses(planned, (use) => ({ ...use, ordinal: ordinals.get(keyOf(use)) })));
  }
  return { placed, left };
}

/** The same plan for a guest, with other clones of its mirrors. */
export function withMirrorUses<T extends WithChanges>(planned: T, replace: (use: MirrorUse) => MirrorUse): T {
  if (mirrorsOf(planned).length === 0) return planned;
  const redirect = <Change extends SettingChange>(change: Change): Change => ({
    ...change,
    value: mirrorsOf(planned).reduce(
      (value, use) => value?.replace(redirected(use), () => redirected(replace(use))),
      change.value,
    ),
  });
  return {
    ...planned,
    adjustments: planned.adjustments.map((one) =>
      one.mirrors ? { ...redirect(one), mirrors: one.mirrors.map(replace) } : one,
    ),
    changes: planned.changes.map(redirect),
  };
}
