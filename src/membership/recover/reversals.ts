/** Guests stay where the kept side has them, so keeping a side reverses the failovers that it has not seen. */

import { formatGuests } from "../../format.ts";
import { usableState } from "../../host/state-file.ts";
import { formatNames } from "../../pve/force-quorum.ts";
import { guestOf, guestPaths } from "../../pve/merge/paths.ts";
import { DECISIONS_STATE } from "../../pve/state/decisions.ts";
import { nameOf } from "../../pve/state/failovers.ts";
import { changesOf } from "./compare-sides.ts";
import type { Side } from "./facts.ts";

export interface Reversal {
  readonly guest: string;
  /** The node that has taken the guest, and the one that it would return to. */
  readonly from: string;
  readonly to: string;
}

/** What keeping each of the sides would reverse. */
export async function readReversals(sides: readonly Side[]): Promise<Map<Side, Reversal[]>> {
  const failovers = new Map(
    await Promise.all(sides.map(async (side) => [side, await readFailovers(side)] as const)),
  );
  const reversedBy = (kept: Side, other: Side) => {
    const known = new Set(failovers.get(kept)?.flatMap(({ ids }) => ids));
    const recorded = failovers
      .get(other)
      ?.flatMap(({ guest, ids: [id = ""] }) => (known.has(id) ? [] : guest));
    // HA leaves no record, but the file is gone from where the kept side still has it unchanged.
    const gone = changesOf(other.files, kept.files, other.names).filter(({ how }) => how === "deleted");
    const [ours, theirs] = [kept, other].map(({ files }) => guestPaths(files.entries.keys()));
    return [...new Set([...(recorded ?? []), ...guestPaths(gone.map(({ path }) => path)).keys()])].flatMap(
      (guest) => {
        const [to, from] = [ours, theirs].map((paths) => guestOf(paths?.get(guest) ?? "")?.node);
        return from && to && from !== to && !other.names.includes(to) ? { guest, from, to } : [];
      },
    );
  };
  return new Map(
    sides.map((kept) => [kept, sides.flatMap((other) => (other === kept ? [] : reversedBy(kept, other)))]),
  );
}

/** Each recorded failover, with its own ID and those of the failovers that it replaces. A damaged file must not block a recovery. */
async function readFailovers({ members: [{ shell, facts }] }: Side) {
  const { decisions = [] } = usableState(DECISIONS_STATE, await shell.text(DECISIONS_STATE.path)) ?? {};
  // Earlier releases record no decisions.
  const older = (facts.failovers?.takeovers ?? []).filter(
    (one) => !one.detected && !decisions.some(({ guest }) => guest === one.guest),
  );
  return [
    ...decisions.map(({ guest, id, replaces }) => ({ guest, ids: [id, ...replaces] })),
    ...older.map((one) => ({ guest: one.guest, ids: [nameOf(one)] })),
  ];
}

export function formatReversals(kept: Side, reversals: readonly Reversal[]): string[] {
  const routes = Map.groupBy(
    reversals,
    ({ from, to }) =>
      `to ${from}. The data on ${to} applies again, without what has been written on ${from}. To keep the failover, use --keep ${from}.`,
  );
  return [...routes].map(
    ([route, some]) =>
      `!! Keeping ${formatNames(kept)} reverses the failover of ${formatGuests(some.map(({ guest }) => guest))} ${route}`,
  );
}
