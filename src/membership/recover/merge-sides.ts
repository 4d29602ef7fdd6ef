/**
 * Merges the changes of the discarded sides into the kept one. It is the merge that follows an unattended reconnection
 * (src/model/merge), except that a guest that both sides claim stays where the kept side has it. For a file of which the
 * discarded nodes have no copies, the versions in the databases only tell which side has changed it.
 */

import { saveConflict } from "../../model/merge/conflicts.ts";
import { changedPaths } from "../../model/merge/plan.ts";
import { previewPutBack, putBack } from "../../model/merge/put-back.ts";
import { openState } from "../../model/records/access.ts";
import { PUT_BACK_STATE } from "../../model/records/put-back.ts";
import { formatNames } from "../../model/splits/force-quorum.ts";
import { inOrder, type Period, readLostPeriods } from "../../model/splits/periods.ts";
import { closePeriod } from "../../model/splits/receipts.ts";
import { skipRepeated } from "../../model/splits/repeated.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { type MergePlan, planMerge } from "./compare-sides.ts";
import { readSideFiles, type Side } from "./facts.ts";

export interface SidesMerge {
  readonly merged: readonly string[];
  readonly conflicts: readonly { readonly path: string; readonly why: string }[];
  /** What cannot be carried over for lack of copies. */
  readonly warnings: readonly string[];
}

/** Works out what `mergeSides` would do, and changes nothing. */
export async function previewMerge(discarded: readonly Side[], kept: Side): Promise<SidesMerge> {
  const [{ shell: here }] = kept.members;
  const periods = await readPeriods(discarded, kept);
  const texts = new Map<string, string | undefined>();
  const conflicts = new Map<string, string>();
  const warnings: string[] = [];
  for (const period of periods) await previewPutBack(here, period, { texts, conflicts });
  const merged = new Set(texts.keys());
  for (const side of discarded) {
    const rest = await planWithoutCopies(side, kept, periods);
    for (const { path } of rest.merged) merged.add(path);
    for (const { path, why } of rest.aside) conflicts.set(path, why);
    warnings.push(
      ...rest.undeleted.map(({ path }) => `${path} was deleted on the discarded side, and will reappear.`),
    );
    if (rest.aside.some(({ path }) => /^(?:user\.cfg$|priv\/)/.test(path)))
      warnings.push(
        `!! There is no copy from before the split, so users, tokens and keys that were revoked on ${formatNames(side)} may work again. Revoke them again afterwards.`,
      );
  }
  return { merged: [...merged], conflicts: [...conflicts].map(([path, why]) => ({ path, why })), warnings };
}

/** Returns the number of files that it has written. Everything is read again, so that a second run resumes the first. */
export async function mergeSides(discarded: readonly Side[], kept: Side): Promise<number> {
  const [{ shell: here }] = kept.members;
  const periods = await readPeriods(discarded, kept);
  const written: string[] = [];
  for (const side of discarded) written.push(...(await mergeWithoutCopies(side, kept, periods)));
  for (const period of periods) {
    const { skipped } = await skipRepeated(here, period);
    const { merged } = await putBack({ here }, { ...period, skip: (path) => skipped.has(path) });
    await closePeriod(here, period);
    written.push(...merged);
  }
  return new Set(written).size;
}

/** The periods of all discarded nodes that the kept side lacks, each after those that began before it. */
async function readPeriods(discarded: readonly Side[], { members: [kept] }: Side): Promise<Period[]> {
  const nodes = discarded.flatMap(({ members }) => members);
  return inOrder(await Promise.all(nodes.map(({ shell }) => readLostPeriods(shell, kept.shell))));
}

async function planWithoutCopies(side: Side, kept: Side, periods: readonly Period[]): Promise<MergePlan> {
  const [theirs, ours] = await Promise.all([readSideFiles(side), readSideFiles(kept)]);
  // An interrupted run may already have closed some of this side's periods.
  const { receipts = [] } = (await openState(kept.members[0].shell, PUT_BACK_STATE).read()) ?? {};
  const closed = receipts.filter(({ id }) => [...theirs.entries.keys()].some((mark) => mark.endsWith(id)));
  const own = periods.filter(({ nodes }) => nodes.some((name) => side.names.includes(name)));
  const covered = new Set([
    ...own.flatMap(changedPaths),
    ...closed.flatMap(({ changes }) => Object.keys(changes)),
  ]);
  const isLeft = ({ path }: { readonly path: string }) => !covered.has(path);
  const { merged, aside, undeleted } = planMerge(theirs, ours, side.names);
  return { merged: merged.filter(isLeft), aside: aside.filter(isLeft), undeleted: undeleted.filter(isLeft) };
}

async function mergeWithoutCopies(side: Side, kept: Side, periods: readonly Period[]): Promise<string[]> {
  const [[{ shell: from }], [{ shell: here }]] = [side.members, kept.members];
  const { merged, aside } = await planWithoutCopies(side, kept, periods);
  const period = {
    id: "recover",
    nodes: side.names,
    base: new Map<string, string>(),
    lost: new Map<string, string>(),
  };
  for (const { path, why } of aside)
    await saveConflict({ here }, { ...period, path, why, text: await readPveFile(from, `/etc/pve/${path}`) });
  // The kept side has not changed these files, so it still has them as they were at the split.
  for (const { path } of merged) {
    const [base, lost] = await Promise.all([here, from].map((node) => readPveFile(node, `/etc/pve/${path}`)));
    if (lost === undefined) continue;
    period.lost.set(path, lost);
    if (base !== undefined) period.base.set(path, base);
  }
  return (await putBack({ here }, period)).merged;
}
