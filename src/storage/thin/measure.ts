/**
 * Finds out what a copy will take in its pool, before anything is sent. The pool's metadata gives an upper limit at little
 * cost. The data is read only if that limit does not fit, or if a better basis is likely.
 */

import type { PveNode } from "../../pve/nodes.ts";
import { UNUSUAL_SHARE } from "../../space/churn.ts";
import { neededBytes, unmatchedBytes, unsharedBytes } from "../../storage-tools/lvm/transfer.ts";
import { type Basis, basesFor, diskOf } from "./basis.ts";
import { partialName } from "./layout.ts";
import { lvOf, type Store, type StoredLv } from "./store.ts";
import { dataBytes } from "./thin-space.ts";

export interface Ends {
  readonly from: PveNode;
  readonly to: PveNode;
  readonly here: Store;
  readonly there: Store;
}

/** A volume of the source, and the name that it gets on the target. */
interface Wanted {
  readonly lv: StoredLv;
  readonly name: string;
}

export interface Measured extends Basis {
  /** At most this much differs from the basis. */
  readonly changedBytes: number;
  /** The part of `changedBytes` that an interrupted transfer has already brought. */
  readonly arrivedBytes: number;
  /** Whether the data has been read, so that `refine` cannot improve the figure. */
  readonly isExact: boolean;
}

export function bytesToSend({ changedBytes, arrivedBytes }: Measured): number {
  return Math.max(0, changedBytes - arrivedBytes);
}

/** For a copy that builds on nothing. */
export async function measureWhole<T extends Wanted>(from: PveNode, copy: T): Promise<T & Measured> {
  return { ...copy, changedBytes: await unsharedBytes(from, lvOf(copy.lv)), arrivedBytes: 0, isExact: true };
}

/** Chooses the basis. After a restore, an older version is more similar to the guest than the newest one. */
export async function measureCopy<T extends Wanted>(ends: Ends, copy: T): Promise<T & Measured> {
  const { from, to, here, there } = ends;
  const { lv, name } = copy;
  const bases = basesFor(lv, here, there);
  const partial = there.volumes.get(partialName(name));
  const begun = partial && bases.find((one) => originOf(one) === partial.origin);
  const first = begun ?? bases[0] ?? {};
  const estimate = async (basis: Basis) => {
    const base = basis.base && { vg: lv.vg, name: basis.base.onSource };
    const changedBytes = await unsharedBytes(from, lvOf(lv), base);
    return { ...copy, ...basis, changedBytes, arrivedBytes: 0, isExact: originOf(basis) === undefined };
  };
  let best = await estimate(first);
  const earlier = partial ?? first.abandoned;
  if (earlier && earlier.origin === originOf(first)) {
    const origin = earlier.origin === undefined ? undefined : { vg: earlier.vg, name: earlier.origin };
    return { ...best, arrivedBytes: await unsharedBytes(to, earlier, origin) };
  }
  if (!first.isOfOtherDisk) return best;
  for (const basis of bases.slice(1).filter(({ base }) => base)) {
    if (isSmall(ends, best)) return best;
    best = least(best, await estimate(basis));
  }
  return isSmall(ends, best) ? best : refine(ends, best);
}

/** Each comparison reads the whole disk on both nodes. */
const MOST_COMPARISONS = 4;

/** Reads the data. What was discarded, or written again with the same content, takes no space. */
export async function refine<T extends Wanted & Measured>(ends: Ends, copy: T): Promise<T> {
  const { from, to, here, there } = ends;
  const { lv, name, base, similar, isExact, isOfOtherDisk, arrivedBytes } = copy;
  if (isExact) return copy;
  const compare = (other: string) =>
    unmatchedBytes(from, lvOf(lv), to, { vg: there.placeOf(name).vg, name: other });
  const changedBytes = base
    ? await neededBytes(from, lvOf(lv), { vg: lv.vg, name: base.onSource })
    : await compare(similar ?? "");
  let best: T = { ...copy, changedBytes, isExact: true };
  if (arrivedBytes > 0 || (base && !isOfOtherDisk)) return best;
  const others = basesFor(lv, here, there).flatMap((one) =>
    one.similar === similar ? [] : (one.similar ?? []),
  );
  for (const other of others.slice(0, MOST_COMPARISONS)) {
    if (isSmall(ends, best)) break;
    best = least(best, { ...best, base: undefined, similar: other, changedBytes: await compare(other) });
  }
  return best;
}

/** The volume of the target of which the copy begins as a snapshot. */
export function originOf({ base, similar }: Basis): string | undefined {
  return base?.onTarget ?? similar;
}

function isSmall({ here }: Ends, { lv, changedBytes }: Wanted & Measured): boolean {
  return changedBytes <= UNUSUAL_SHARE * dataBytes(here, diskOf(lv));
}

function least<T extends Measured>(one: T, other: T): T {
  return other.changedBytes < one.changedBytes ? other : one;
}
