/** Guests stay where the kept side has them, so keeping a side reverses the failovers that it has not seen. */

import { openCluster } from "../../cluster/cluster.ts";
import { guestOf, guestPaths } from "../../config-merge/paths.ts";
import { UserError } from "../../errors.ts";
import { formatGuests } from "../../format.ts";
import { usableState } from "../../host/state-file.ts";
import { isMeantToRun, readSetup } from "../../pve/guests/guest.ts";
import { listRunning } from "../../pve/membership.ts";
import { readClusterConfig } from "../../pve/nodes.ts";
import { readDecision, recordDecisions } from "../../quorum/splits/decisions.ts";
import { formatNames } from "../../quorum/splits/force-quorum.ts";
import { recordStaleInstance } from "../../quorum/splits/stale-instance.ts";
import { DECISIONS_STATE } from "../../state/records/decisions.ts";
import { readOpenFailovers } from "../../state/records/failover-file.ts";
import { nameOf } from "../../state/records/failovers.ts";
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
  const older = (facts.failovers?.records ?? []).filter(
    (one) => one.cause === "failover" && !decisions.some(({ guest }) => guest === one.guest),
  );
  return [
    ...decisions.map(({ guest, id, replaces }) => ({ guest, ids: [id, ...replaces] })),
    ...older.map((one) => ({ guest: one.guest, ids: [nameOf(one)] })),
  ];
}

/** With quorum, the kept side may start a guest before tailmox can stop its other instance. Throws E_RUNS_TWICE. */
export async function assertNoSharedDiskInUse(
  discarded: readonly Side[],
  reversals: readonly Reversal[],
): Promise<void> {
  for (const { guest, from, to } of reversals) {
    const shell = discarded.flatMap(({ members }) => members).find(({ facts }) => facts.name === from)?.shell;
    if (!shell) continue;
    const setup = await readSetup(await readClusterConfig(shell), guest);
    if (
      !setup.disks.some(({ isShared }) => isShared) ||
      !(await openCluster(shell).guests.isRunning(shell, setup))
    )
      continue;
    throw new UserError(
      "E_RUNS_TWICE",
      `guest ${guest} is running on ${from}, and may start on ${to} as well`,
      {
        likely:
          "the side to keep does not know about its failover, and two instances destroy a disk on shared storage",
        fix: `to continue with the one on ${to}, run on ${from}: ${setup.tool} shutdown ${guest}, then run the same command again. Otherwise: tailmox recover --keep ${from}`,
      },
    );
  }
}

/**
 * Records the choice as the latest decision about each of these guests. Once the sides have reconnected, the failover
 * service stops the discarded instance, saves its data and starts the kept one.
 */
export async function recordReversals(
  discarded: readonly Side[],
  kept: Side,
  reversals: readonly Reversal[],
): Promise<void> {
  const cluster = openCluster(kept.members[0].shell);
  for (const { guest, from, to } of reversals) {
    const side = discarded.find(
      ({ files }) => guestOf(guestPaths(files.entries.keys()).get(guest) ?? "")?.node === from,
    );
    if (!side) continue;
    const { shell } = side.members.find(({ facts }) => facts.name === from) ?? side.members[0];
    const winner = await readSetup(await cluster.config(), guest);
    const loser = await readSetup(await readClusterConfig(shell), guest);
    const theirs = await readDecision(shell, guest);
    const mustStart = isMeantToRun(winner) || (await listRunning(shell)).includes(guest);
    const inherited = await readOpenFailovers(shell, guest).catch(() => []);
    await recordStaleInstance(cluster, {
      winner,
      loser,
      mustStart,
      inherited,
      sinceMs: theirs?.madeOn.timeMs,
    });
    await recordDecisions(cluster, [
      { guest, node: to, replaces: theirs ? [theirs.id, ...theirs.replaces] : [] },
    ]);
  }
}

export function formatReversals(kept: Side, reversals: readonly Reversal[]): string[] {
  const routes = Map.groupBy(
    reversals,
    ({ from, to }) =>
      `to ${from}. The instance on ${from} is stopped, and the one on ${to} continues without what has been written on ${from}. To keep the failover, use --keep ${from}.`,
  );
  return [...routes].map(
    ([route, some]) =>
      `!! Keeping ${formatNames(kept)} reverses the failover of ${formatGuests(some.map(({ guest }) => guest))} ${route}`,
  );
}
