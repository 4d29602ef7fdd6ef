/** Sends the version of a sync if the target has room for it, and remembers what was missing if it has not. */

import { RoomError } from "../../cluster/storages/space.ts";
import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import { readThinStates, type ThinState, updateThinState } from "../../pve/replication/thin-state.ts";
import { roomFor } from "../../space/decide.ts";
import { dropUnsent } from "./follow.ts";
import { originsOf } from "./history.ts";
import { asPool } from "./holdings.ts";
import { type Judgement, judgeSync, markDisputed, presentChanges, syncWaits } from "./keep.ts";
import { type Pair, readPair } from "./pair.ts";
import { type SendOptions, sendVersion } from "./send.ts";
import { readStore, type StoredVersion } from "./store.ts";
import { assertPlanned, knowsData, planRoom, poolFor } from "./thin-space.ts";

/**
 * Opens what the job's state says about the guest's recent changes, and about a sync that did not fit. An initial sync
 * has no job, so nothing is stored for it.
 */
async function openRecord(pair: Pair, job: string | undefined) {
  const { guest, source, target } = pair;
  const id = { guest: guest.id, target: target.node.name };
  const state = job === undefined ? undefined : (await readThinStates(source.node, guest.id))[id.target];
  return {
    waiting: state?.waiting,
    changes: await presentChanges(pair, state?.changes, state?.waiting?.isGuarded ?? false),
    async write(fields: Pick<ThinState, "changes" | "waiting">) {
      if (job !== undefined) await updateThinState(source.node, id, () => fields);
    },
  };
}

/** A guest may discard its data, so a sync that does not fit is measured again after this time. */
const MEASURED_MS = 6 * 3_600_000;

/** Throws E_COPY_ROOM if what the last run has measured still does not fit. That spares a snapshot, and reading the changes. */
export async function assertWorthTrying(
  pair: Pair,
  volumes: readonly string[],
  job: string | undefined,
): Promise<void> {
  const { guest, source, target } = pair;
  const { waiting, changes } = await openRecord(pair, job);
  if (!waiting || waiting.origins !== originsOf(source.store.lvs, volumes)) return;
  if (Math.abs(clock.now() - waiting.measuredMs) >= MEASURED_MS) return;
  const kept = waiting.isGuarded ? changes.kept : undefined;
  const purpose = !target.replica ? "replica" : kept ? "unusual sync" : "sync";
  const claim = { purpose, guest: guest.id } as const;
  const plans = await planRoom(target.node, waiting.needs, claim, target.store);
  try {
    assertPlanned(target.node.name, plans);
  } catch (error) {
    throw error instanceof RoomError ? syncWaits(pair, error, bytesOf(waiting.needs), kept) : error;
  }
}

/** Returns false if it was stopped. Throws what `sendVersion` throws. */
export async function sendSync(
  given: Pair,
  version: StoredVersion,
  job: string | undefined,
  options: SendOptions,
): Promise<boolean> {
  const { cluster, guest, source, target } = given;
  const volumes = version.disks.map(({ volume }) => volume);
  const store = knowsData(source.store, volumes) ? source.store : await readStore(source.node);
  const pair = { ...given, source: { ...source, store } };
  const { waiting, changes, write } = await openRecord(pair, job);
  let judgement: Judgement | undefined;
  let needs: NonNullable<ThinState["waiting"]>["needs"] = [];
  let isQueued = false;
  const { onQueued } = options;
  try {
    const isSent = await sendVersion(source.node, target.node, version, {
      ...options,
      onlyGuest: store.onlyGuest,
      async purposeFor(changedBytes) {
        if (options.purpose) return options.purpose;
        if (!target.replica) return "replica";
        if (job === undefined) return "sync";
        judgement = await judgeSync(pair, version, changedBytes, changes, waiting?.isGuarded ?? false);
        if (judgement.before.kept !== changes.kept) await write({ changes: judgement.before, waiting });
        return judgement.isGuarded ? "unusual sync" : "sync";
      },
      onQueued:
        onQueued &&
        ((...reason) => {
          isQueued = true;
          onQueued(...reason);
        }),
      onMeasured(measured) {
        needs = [...measured];
      },
    });
    // A queued sync may get its turn only hours later, and should then send a newer snapshot. Its version is therefore
    // deleted, unless a part of it has arrived.
    if (isQueued && target.unfinished.length === 0)
      await dropUnsent(await readPair(cluster, { guest: guest.id, target: target.node.name }));
    if (isSent && waiting?.isGuarded) await markDisputed(pair, false);
    if (isSent) await write({ changes: judgement?.after ?? changes, waiting: undefined });
    return isSent;
  } catch (error) {
    // An initial sync that lacks room fails, and keeps its snapshot. A job records what it lacks even if the target has
    // no replica, because a full pool may have deleted the replica.
    const isInitial = !target.replica && job === undefined;
    if (!(error instanceof UserError && error.code === "E_COPY_ROOM") || isInitial) throw error;
    const now = await readPair(cluster, { guest: guest.id, target: target.node.name });
    const isGuarded = judgement?.isGuarded ?? false;
    if (!(error instanceof RoomError)) needs = moreThanFitted(now, needs);
    const origins = version.origins ?? "";
    await write({
      changes: judgement?.before ?? changes,
      waiting: { needs, origins, isGuarded, measuredMs: clock.now() },
    });
    await markDisputed(pair, isGuarded);
    // Unless a part of the version has arrived, its snapshots would only take room on the source while the sync waits.
    if (now.target.unfinished.length === 0) await dropUnsent(now);
    if (!(error instanceof RoomError)) throw error;
    throw syncWaits(pair, error, bytesOf(needs), isGuarded ? judgement?.before.kept : undefined);
  }
}

/**
 * The receiver has run out of room for a copy that was measured to fit, as when its pool has larger chunks, or its
 * guests write meanwhile. This raises the needs above the free room, so that `assertWorthTrying` refuses the next run.
 */
function moreThanFitted({ target: { store } }: Pair, needs: readonly { dataset: string; bytes: number }[]) {
  const total = bytesOf(needs) || 1;
  return needs.map(({ dataset, bytes }) => {
    const pool = poolFor(store, dataset);
    const room = pool ? roomFor(asPool(pool), "sync") : 0;
    return { dataset, bytes: Math.round(Math.max(bytes, (room * bytes) / total) * 1.25) };
  });
}

function bytesOf(needs: readonly { readonly bytes: number }[]): number {
  return needs.reduce((sum, { bytes }) => sum + bytes, 0);
}
