/** What a failover has to ask the nodes about the guests' directories, because the facts for the assessment lack it. */

import type { Cluster } from "../../cluster/cluster.ts";
import type { ClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { isCurrent, leftOutOn } from "../../cluster/guests/left-out.ts";
import { chooseOrdinal, mirrorsOf } from "../../directories/clones.ts";
import { findReturns, listSetAside, withVirtiofs } from "../../directories/return.ts";
import { isUnmounted, readStore, recordedMount, type Store } from "../../directories/store.ts";
import { obstacleOf, reasonOf } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import type { Left, Placed } from "../../placement/assess.ts";
import type { OriginalDirectory } from "../../placement/assessment.ts";
import { liveCloneOf, type MirrorUse, redirected, sourcesOf } from "../../placement/directories.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import type { SettingChange } from "../../state/records/adjustments.ts";
import { isRecordOf, readAdjustments } from "../../state/records/adjustments.ts";
import { readMountPoint } from "../../storage/file-system.ts";
import { cloneAt, mirrorName } from "../../storage-tools/mirror-names.ts";

/** Finds the directories that guests on clones have left behind on the remaining nodes. One that is in doubt is left out. */
export async function readOriginals(
  cluster: Cluster,
  facts: ClusterFacts,
  remaining: readonly Reader[],
  guests: readonly GuestSetup[],
): Promise<OriginalDirectory[]> {
  const away = guests.filter(({ home, settings }) =>
    sourcesOf(facts, home, settings).some(({ path }) => cloneAt(path)),
  );
  const records = away.length > 0 ? await readAdjustments(cluster.here) : [];
  const originals: OriginalDirectory[] = [];
  for (const guest of away)
    for (const node of remaining) {
      const departure = records.findLast((one) => one.node === node.name && isRecordOf(one, guest));
      if (!departure) continue;
      const changes = leftOutOn(records, guest, node.name)?.changes.filter(isCurrent) ?? [];
      for (const { key, value } of withVirtiofs(guest, changes))
        await obstacleOf(async () => {
          const paths = (await findReturns(cluster, guest, node.name, [{ key, value }])).map(
            ({ path }) => path,
          );
          if (value === undefined || paths.length === 0) return;
          let isMixed = false;
          for (const path of paths) {
            if (!(await isInPlace(facts, node, path))) return;
            isMixed ||= (await listSetAside(node, path, departure.atMs)).length > 0;
          }
          const ageMs = clock.now() - departure.atMs;
          originals.push({ guest: guest.id, node: node.name, key, value, paths, ageMs, isMixed });
        });
    }
  return originals;
}

/** Whether a directory has files, and is on the disk from which it was mirrored. */
async function isInPlace({ mirrors }: ClusterFacts, node: Reader, path: string): Promise<boolean> {
  const was = recordedMount(mirrors, node.name, path);
  if (was === undefined || isUnmounted(was, await readMountPoint(node, path))) return false;
  return (await node.list(path)).length > 0;
}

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
