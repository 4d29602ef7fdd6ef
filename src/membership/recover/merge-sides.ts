/**
 * Merges the changes of the discarded sides into the kept one. It is the merge that follows an unattended reconnection
 * (src/config-merge), except that a guest that both sides claim stays where the kept side has it. For a file of which the
 * discarded nodes have no copies, the versions in the databases only tell which side has changed it.
 */

import { openCluster } from "../../cluster/cluster.ts";
import { changedPaths } from "../../config-merge/file-rules.ts";
import { type DiscardedChanges, grantsAccess } from "../../config-merge/paths.ts";
import { planMerge, previewMerges } from "../../config-merge/plan.ts";
import { putBack } from "../../config-merge/put-back.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { formatNames } from "../../quorum/splits/force-quorum.ts";
import { inOrder, type Period, readLostPeriods } from "../../quorum/splits/periods.ts";
import { closePeriod } from "../../quorum/splits/receipts.ts";
import { openState } from "../../state/records/access.ts";
import { PUT_BACK_STATE } from "../../state/records/put-back.ts";
import { sortChanges } from "./compare-sides.ts";
import { readSideFiles, type Side } from "./facts.ts";

export interface SidesMerge {
  readonly merged: readonly string[];
  readonly conflicts: readonly { readonly path: string; readonly why: string }[];
  /** What cannot be carried over for lack of copies. */
  readonly warnings: readonly string[];
}

/** Works out what `mergeSides` would do, and changes nothing. */
export async function previewMerge(discarded: readonly Side[], kept: Side): Promise<SidesMerge> {
  const { all, warnings } = await readChanges(discarded, kept);
  const { texts, conflicts } = await previewMerges(openCluster(kept.members[0].shell), all, "present node");
  return { merged: [...texts.keys()], conflicts, warnings };
}

/** Returns the number of files that it has written. Everything is read again, so that a second run resumes the first. */
export async function mergeSides(discarded: readonly Side[], kept: Side): Promise<number> {
  const cluster = openCluster(kept.members[0].shell);
  const written: string[] = [];
  for (const changes of (await readChanges(discarded, kept)).all) {
    const { merged } = await putBack(cluster.here, await planMerge(cluster, changes, "present node"));
    if ("known" in changes) await closePeriod(cluster.here, changes);
    written.push(...merged);
  }
  return new Set(written).size;
}

/** The changes of all discarded nodes that the kept side lacks, in the order in which they are merged. */
async function readChanges(discarded: readonly Side[], kept: Side) {
  const nodes = discarded.flatMap(({ members }) => members);
  const periods = inOrder(
    await Promise.all(nodes.map(({ shell }) => readLostPeriods(shell, kept.members[0].shell))),
  );
  const all: (DiscardedChanges | Period)[] = [];
  const warnings: string[] = [];
  for (const side of discarded) {
    const rest = await readWithoutCopies(side, kept, periods);
    all.push(rest.changes);
    warnings.push(...rest.warnings);
  }
  all.push(...periods);
  return { all, warnings };
}

async function readWithoutCopies(side: Side, kept: Side, periods: readonly Period[]) {
  const [[{ shell: from }], [{ shell: here }]] = [side.members, kept.members];
  const [theirs, ours] = await Promise.all([readSideFiles(side), readSideFiles(kept)]);
  // An interrupted run may already have closed some of this side's periods.
  const { receipts = [] } = (await openState(here, PUT_BACK_STATE).read()) ?? {};
  const closed = receipts.filter(({ id }) => [...theirs.entries.keys()].some((mark) => mark.endsWith(id)));
  const own = periods.filter(({ nodes }) => nodes.some((name) => side.names.includes(name)));
  const covered = new Set([
    ...own.flatMap(changedPaths),
    ...closed.flatMap(({ changes }) => Object.keys(changes)),
  ]);
  const isLeft = ({ path }: { readonly path: string }) => !covered.has(path);
  const { merged, aside, undeleted } = sortChanges(theirs, ours, side.names);
  const base = new Map<string, string>();
  const lost = new Map<string, string>();
  for (const { path } of merged.filter(isLeft)) {
    const [before, after] = await Promise.all(
      [here, from].map((node) => readPveFile(node, `/etc/pve/${path}`)),
    );
    if (after === undefined) continue;
    lost.set(path, after);
    if (before !== undefined) base.set(path, before);
  }
  const conflicts = [];
  for (const { path, why } of aside.filter(isLeft))
    conflicts.push({ path, why, lost: await readPveFile(from, `/etc/pve/${path}`) });
  const warnings = undeleted
    .filter(isLeft)
    .map(({ path }) => `${path} was deleted on the discarded side, and will reappear.`);
  if (conflicts.some(({ path }) => grantsAccess(path)))
    warnings.push(
      `!! There is no copy from before the split, so users, tokens and keys that were revoked on ${formatNames(side)} may work again. Revoke them again afterwards.`,
    );
  return { changes: { id: "recover", nodes: side.names, base, lost, conflicts }, warnings };
}
