/**
 * Carries out the migrations that plan.ts has chosen. A guest that was running must end up running: on the target if
 * possible, and otherwise on its old node. Each such guest goes through these steps:
 *
 * 1. Its initial sync is awaited, and its latest changes are replicated while it still runs.
 * 2. A record in /etc/pve says that it was running. Nothing has stopped it yet.
 * 3. It is migrated live, or shut down (shutdown.ts) and migrated offline. If HA manages it, HA does this and the next
 *    step (through-ha.ts). A guest on LVM-thin is handed over instead (handover.ts), and HA ignores it meanwhile.
 * 4. It is started on whichever node has it now. If that is the target and the guest is known to be off after its
 *    start, it is migrated back and started on its old node (direct.ts). A failback restores its settings before this
 *    start (failback.ts). HA would start it too early for that, so HA ignores such a guest from step 3 until now.
 * 5. The record is deleted, but only when the guest has been seen running.
 *
 * With `tailmox network`, the target prepares the guest's gateway before step 2, and its cards change their bridges
 * around step 3 (cards.ts). HA ignores such a guest during a restart too, because it would start it on the wrong bridge.
 *
 * A failback may run these steps for several guests at once (overlap.ts).
 *
 * A run that finds a record therefore knows that the guest must run, even if it is off or on the target already, and
 * finishes what a failed or killed run began. A guest that was off and has no record is migrated, and stays off.
 */

import { endMigration, endSwitch, returnAfterMigration, takeFromHa } from "../activity/pauses.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { NOT_ENABLED } from "../cluster/guests/reach.ts";
import { about, sayOnce } from "../cluster/guests/remarks.ts";
import { planSnippets } from "../cluster/replicas/snippets.ts";
import { obstacleOf, reasonOf, UserError } from "../errors.ts";
import { size, timeSpan } from "../format.ts";
import { confirmRoutes } from "../guest-network/confirm.ts";
import { clock } from "../host/clock.ts";
import { assertNotStopped } from "../host/interrupt.ts";
import { linesOf } from "../host/plan.ts";
import { poll } from "../host/run.ts";
import { joinResults, type Plan, type Step } from "../host/step.ts";
import { createEmptyDirectory, hasPlaceholder } from "../placement/placeholders.ts";
import { syncNode } from "../pve/publish-address.ts";
import { isSameReplica } from "../pve/replication/jobs.ts";
import { afterOtherJobs } from "../pve/replication/replication.ts";
import { type PlannedSync, planSyncs } from "../replication/plan.ts";
import { readQueue } from "../replication/queue.ts";
import { readFailovers } from "../state/records/failover-file.ts";
import { isOfOutage, isOpen } from "../state/records/failovers.ts";
import { sendingMs } from "../state/records/initial-syncs.ts";
import { migrationState, writeMigrationRecord } from "../state/records/migration.ts";
import { driver } from "../storage/disks.ts";
import { offloadWarnings } from "../tailnet/cli/offload.ts";
import { makeRoomFor, spaceNotes, unlessFull } from "./arrival.ts";
import { forgetReturned, prepareCards, settleAnywhere, settleOn } from "./cards.ts";
import { removeOldCloudInit } from "./cloud-init.ts";
import {
  CAUGHT_UP_MS,
  catchUp,
  migrateDirectly,
  migrateOffline,
  type Outcome,
  renewOtherBases,
} from "./direct.ts";
import { shares } from "./directories.ts";
import { endFailback, forgetOrigin, formatFailback, needsRestart, restoreSettings } from "./failback.ts";
import { settleHandover } from "./handover.ts";
import type { Migration, MigrationRequest, MigrationStep, Turn } from "./plan.ts";
import { restartSharers, returnDirectories } from "./return-directories.ts";
import { showingSync } from "./sync-progress.ts";
import { migrateThroughHa } from "./through-ha.ts";
import { tidyTransit } from "./transit.ts";

/** A longer initial sync is only started, so that no guest restarts at an unexpected time days later. */
const LONGEST_WAIT_MS = 15 * 60_000;
const RUN_AGAIN = "When that is complete, run this command again.";

interface MigrationPlan extends Plan {
  /** The migrations of which this plan only starts the initial sync. */
  readonly later: readonly Migration[];
  /** Once the plan has been applied, these are the addresses whose route was not confirmed. */
  readonly unrouted: readonly string[];
  /** `steps` in three parts, for a caller that combines the plans of several targets. */
  readonly before: readonly Step[];
  readonly moves: readonly { readonly migration: Migration; readonly step: MigrationStep }[];
  readonly after: readonly Step[];
}

export async function planMigrations(
  cluster: Cluster,
  migrations: readonly Migration[],
  request: MigrationRequest,
): Promise<MigrationPlan> {
  const all = migrations.flatMap(({ initialSyncs = [] }) => initialSyncs);
  const planned = all.filter(
    (one, index) => all.findIndex(({ sync }) => isSameReplica(sync, one.sync)) === index,
  );
  const syncs = await planSyncs({ planned, replicated: [] }, request);
  const isLong =
    planned.reduce((sum, { sync }) => sum + sendingMs(sync.leftBytes, sync.mbit), 0) > LONGEST_WAIT_MS;
  const syncing = migrations.filter(({ initialSyncs }) => isLong && initialSyncs?.length);
  const later = migrations.filter((one) => syncing.some((other) => other === one || shares(one, other)));
  const ready = migrations.filter((migration) => !later.includes(migration));
  const isBrief = ready.filter(({ brief }) => brief).length > 1;
  const now = ready.map((one) => (isBrief && one.brief ? { ...one, summary: one.brief.summary } : one));
  const moving = now.filter(({ guest }) => guest.home !== request.target);
  const targets = moving.map(({ guest }) => ({ guest, target: request.target }));
  const snippets = await planSnippets(cluster, await cluster.config(), targets);
  const offsite = now.filter(
    ({ way, cards }) => way !== "off" && cards?.some(({ kind }) => kind === "offsite"),
  );
  const unrouted: string[] = [];
  const before = [...syncs.steps, ...snippets.steps];
  const moves = now.map((migration) => ({
    migration,
    step: migrationStep(cluster, migration, now, request),
  }));
  const routed = offsite.map(({ guest }) => guest.id);
  const after = routed.length > 0 ? [confirmRoutes(cluster, routed, unrouted)] : [];
  return {
    title: `Plan: migrate to ${request.target}`,
    steps: [...before, ...moves.map(({ step }) => step), ...after],
    before,
    moves,
    after,
    losses: sayOnce([
      ...now.flatMap(({ brief }) => (isBrief && brief ? brief.downtime : [])),
      ...later.map(({ guest }) => ({
        guest,
        say: (who: string) =>
          `${who} is not migrated yet: this run only starts its initial sync. ${RUN_AGAIN}`,
        sayOfMany: (who: string) => `For ${who}, this run only starts the initial sync. ${RUN_AGAIN}`,
      })),
      ...planned.flatMap(({ facts }) => linesOf(facts.notes)),
      ...snippets.warnings,
      ...(await spaceNotes(cluster, now)),
      ...(await offloadWarnings(migrations.map(({ source }) => source))),
      ...migrations.flatMap(({ failback, remarks = [] }) => [...remarks, ...(failback?.warnings ?? [])]),
      ...now.flatMap(({ directories = [] }) => directories.flatMap(({ remarks }) => remarks)),
      ...now
        .filter(isTakenFromHa)
        .map(({ guest, failback, way }) =>
          about(
            guest,
            (who) =>
              `HA ignores ${who} until it ${way === "restart" ? "runs again" : "has arrived"}${needsRestart(failback) ? " with its original settings" : ""}.`,
          ),
        ),
      ...now
        .filter(mayBeForcedOff)
        .map(({ guest }) =>
          about(guest, (who) => `HA powers ${who} off if its shutdown takes longer than 60 s.`),
        ),
      ...(now.some(({ initialSyncs }) => initialSyncs)
        ? ["The old disks become replicas, which replication keeps up to date."]
        : []),
      ...(migrations.some(
        ({ failback, cards }) => !failback && cards?.some(({ kind }) => kind === "disabled"),
      )
        ? [NOT_ENABLED]
        : []),
    ]),
    later,
    unrouted,
  };
}

/** HA gives a VM only 60 s to shut down (docs/dev/facts/proxmox.md#shutting-down-and-migrating-a-guest). */
function mayBeForcedOff(migration: Migration): boolean {
  const { guest, target, way } = migration;
  const isRelocated = guest.ha !== undefined && way === "restart" && !isTakenFromHa(migration);
  return isRelocated && guest.tool === "qm" && guest.home !== target.name;
}

function isTakenFromHa({ guest, target, way, failback, wiring, isHandover, fullCopy }: Migration): boolean {
  if (guest.ha === undefined) return false;
  // HA would copy the disks in full, and takes neither a rate nor another storage.
  if (isHandover || fullCopy) return true;
  const isRewired = wiring !== undefined && guest.home !== target.name;
  return way === "restart" && (needsRestart(failback) || isRewired);
}

function migrationStep(
  cluster: Cluster,
  migration: Migration,
  all: readonly Migration[],
  request: MigrationRequest,
): MigrationStep {
  const { guest } = migration;
  return {
    name: `guest ${guest.id}`,
    title: `${guest.title} on ${guest.home}: ${migration.summary}`,
    usually: "usually 1 min",
    async do(_, onProgress, turn) {
      const warnings: string[] = [];
      const sendDirectories = async () => {
        warnings.push(...(await returnDirectories(cluster, migration, all, request, onProgress)));
      };
      try {
        const result = await migrateGuest(cluster, migration, request, sendDirectories, onProgress, turn);
        return joinResults(result, ...warnings.map((warning) => ({ warning })));
      } catch (error) {
        // The first error says what matters. If these fail too, the network service and the next run do them later.
        await settleAnywhere(cluster, migration).catch(() => undefined);
        await tidyTransit(cluster, guest).catch(() => undefined);
        await restartSharers(cluster, migration, all).catch(() => undefined);
        throw error;
      }
    },
  };
}

async function migrateGuest(
  cluster: Cluster,
  migration: Migration,
  { limitMbit, isFailback, switchData }: MigrationRequest,
  sendDirectories: () => Promise<void>,
  onProgress: (message: string) => void,
  turn: Turn | undefined,
): Promise<string> {
  const { guest, source, target, way, initialSyncs, unfinished, failback } = migration;
  // This migration is the owner's later choice, so it replaces an --undo that was interrupted.
  if (!switchData) await endSwitch(cluster, guest.id);
  const isOnTarget = guest.home === target.name;
  const earlier = await cluster.state(migrationState(guest.id)).read();
  const unsettled = await obstacleOf(() => settleHandover(cluster, guest.id));
  // The other node must not keep a guest from starting where it is, unless the guest is running there.
  if (unsettled && (!isOnTarget || !unfinished || unsettled.code === "E_COPY_IN_THE_WAY")) throw unsettled;
  for (const one of initialSyncs ?? []) await untilSynced(one, onProgress);
  const haState = isTakenFromHa(migration) ? guest.ha : earlier?.haState;
  const record = () =>
    writeMigrationRecord(cluster.here, guest.id, {
      ...{ schemaVersion: 1, from: source.name, to: target.name, way, startedMs: clock.now() },
      ...{ haState, isFailback, handover: unsettled && earlier?.handover },
    });
  const repaired =
    migration.wiring && !failback ? "its cards are on the right bridges" : "nothing to restore";
  if (!isOnTarget) {
    await driver.zfsGuard.keepBases(target, await readFailovers(cluster.here, guest.id));
    await unlessFull(cluster, migration, () => makeRoomFor(cluster, migration));
    if (initialSyncs && !unfinished) await renewOtherBases(cluster, migration);
    await removeOldCloudInit(cluster, guest, target, migration.fullCopy?.wayHome?.landings);
    await forgetOrigin(cluster, guest);
    if (hasPlaceholder(guest)) await createEmptyDirectory(target);
  }
  if (way === "off") {
    await prepareCards(cluster, migration, onProgress);
    await sendDirectories();
    const needsRecord = !isOnTarget && (migration.isHandover || haState !== undefined);
    if (needsRecord) await record();
    try {
      if (!isOnTarget)
        await unlessFull(cluster, migration, () => migrateStopped(cluster, migration, haState, onProgress));
    } finally {
      if (needsRecord || earlier) await endMigration(cluster, guest.id);
    }
    await arrive(cluster, migration, true);
    if (!isOnTarget || earlier?.to === target.name) return `migrated to ${target.name}`;
    if (failback?.switchData) return "it stays stopped";
    return formatFailback(failback) ? "its settings are restored" : repaired;
  }
  // For a guest that is off already, a separate sync would only prolong the downtime.
  const sendsFirst = initialSyncs && (!unfinished || (await cluster.guests.isRunning(source, guest)));
  const sync = () => showingSync(migration, onProgress, () => catchUp(cluster, migration));
  // A guest with directories may be off already, because another guest shares them. It must not stay off for hours.
  const send = () =>
    unlessFull(cluster, migration, () =>
      migration.directories?.length ? sync() : afterOtherJobs(onProgress, sync),
    );
  if (sendsFirst) await send();
  const sentMs = clock.monotonic();
  await turn?.();
  // What the guest has written while it waited would prolong its downtime.
  if (sendsFirst && clock.monotonic() - sentMs >= CAUGHT_UP_MS) await send();
  await prepareCards(cluster, migration, onProgress);
  assertNotStopped();
  await sendDirectories();
  if (!isOnTarget || needsRestart(failback) || isTakenFromHa(migration)) await record();
  const beganMs = clock.monotonic();
  const outcome = await migrateRunning(cluster, migration, haState, limitMbit, onProgress);
  const tookMs = (outcome.endedMs ?? clock.monotonic()) - beganMs;
  // Otherwise either node could boot after a power failure with the guest in its old place.
  if (outcome.state === "running" && outcome.node !== source.name)
    await Promise.all([source, target].map(syncNode));
  if (outcome.state === "running" && outcome.node === target.name)
    await arrive(cluster, migration, !needsRestart(failback));
  if (outcome.state === "running") await endMigration(cluster, guest.id);
  if (outcome.state !== "running" || outcome.node !== target.name || outcome.failures.length > 0)
    throw notMigrated(migration, outcome);
  if (unsettled) throw notMigrated(migration, { ...outcome, failures: [unsettled] });
  // A guest with directories has been off since before this.
  const isTimed = way === "restart" && !unfinished && !migration.directories?.length;
  return `running on ${target.name}${isTimed ? `, after ${timeSpan(tookMs)} of downtime` : ""}`;
}

/** Ends the records of a guest that is on the target. Its cards come first, because the failback expects their bridges. */
async function arrive(cluster: Cluster, migration: Migration, mustRestore: boolean): Promise<void> {
  await settleOn(cluster, migration, migration.target);
  if (mustRestore) await restoreSettings(cluster, migration);
  await tidyTransit(cluster, migration.guest);
  await forgetReturned(cluster, migration);
  // The failover has left the owner's snapshots on this node.
  for (const record of await readFailovers(cluster.here, migration.guest.id))
    if (isOfOutage(record) && !isOpen(record))
      await (await driver.planSnapshotReturn(cluster, record))?.apply();
  await endFailback(cluster, migration);
}

/** `haState` is the state in which the guest is given back to HA afterwards, whatever has happened. */
async function migrateRunning(
  cluster: Cluster,
  migration: Migration,
  haState: string | undefined,
  limitMbit: number | undefined,
  onProgress: (message: string) => void,
): Promise<Outcome> {
  const { guest } = migration;
  if (guest.ha !== undefined && !isTakenFromHa(migration))
    return migrateThroughHa(cluster, migration, onProgress);
  if (haState === undefined) return migrateDirectly(cluster, migration, limitMbit, onProgress);
  try {
    onProgress("waiting for HA to ignore it");
    await takeFromHa(cluster, [{ id: guest.id, ha: haState }]);
    return await migrateDirectly(cluster, migration, limitMbit, onProgress);
  } finally {
    await returnAfterMigration(cluster, guest.id);
  }
}

async function untilSynced(
  { facts: { source }, sync }: PlannedSync,
  onProgress: (message: string) => void,
): Promise<void> {
  const end = await poll(3 * LONGEST_WAIT_MS, 3_000, async () => {
    assertNotStopped();
    const queued = (await readQueue(source)).find((one) => isSameReplica(one, sync));
    if (!queued) return "";
    onProgress(`initial sync: ${size(queued.leftBytes)} left`);
    return queued.trouble?.fix && queued.trouble.what;
  });
  if (end === "") return;
  throw new UserError("E_COPY_FAILED", `the initial sync of guest ${sync.guest} is not complete yet`, {
    likely: end ?? "the link is slower than expected, or other initial syncs are ahead in the queue",
    fix: "the sync continues in the background. When tailmox replicate shows that it is complete, run the same command again",
  });
}

/** Migrates a guest that is meant to stay off. */
async function migrateStopped(
  cluster: Cluster,
  migration: Migration,
  haState: string | undefined,
  onProgress: (message: string) => void,
): Promise<void> {
  const { guest, target } = migration;
  assertNotStopped();
  onProgress("migrating");
  await takeFromHa(cluster, [{ id: guest.id, ha: haState }]);
  if (guest.ha === undefined || haState !== undefined) await migrateOffline(cluster, migration);
  else {
    const outcome = await migrateThroughHa(cluster, migration, onProgress);
    if (outcome.node !== target.name) throw notMigrated(migration, outcome);
  }
}

/** Says first where the guest is and whether it runs, because that is what the reader needs to know. */
function notMigrated(
  { guest, target, way, failback, retry: command = `tailmox migrate ${guest.id} ${target.name}` }: Migration,
  { node, state, failures, isUnrestored }: Outcome,
): UserError {
  const { id, title } = guest;
  const likely = [...new Set(failures.map(reasonOf))].join("\n") || "the guest's task history says why";
  const error = (what: string, fix: string) => new UserError("E_GUEST_FAILED", what, { likely, fix });
  const retry = `correct the cause, then run: ${command}`;
  if (way === "off") return error(`${title} was not migrated to ${target.name}`, retry);
  if (state === "running") {
    if (isUnrestored && failback?.switchData)
      return error(`${title} is running on ${node}, but its failover has not been undone completely`, retry);
    if (isUnrestored)
      return error(
        `${title} is running on ${node}, but without its original ${failback?.places ? "storage or " : ""}settings`,
        `${retry}. To give those settings up: tailmox failover --keep-settings ${id}`,
      );
    return node === target.name
      ? error(
          `${title} is running on ${node}, but its migration reported an error`,
          "check its task history, and run: tailmox doctor",
        )
      : error(
          `${title} was not migrated to ${target.name}, and is running on ${node}`,
          way === "live" ? `${retry}. To shut it down for the move instead: ${command} --restart` : retry,
        );
  }
  if (state === "unknown") {
    return error(
      `${title} is on ${node} and may be off`,
      `when ${node} is reachable again, run: tailmox migrate ${id} ${node}. If ${node} has failed: tailmox failover ${node}`,
    );
  }
  if (failback?.switchData)
    return error(`${title} is OFF on ${node}. No data is lost, but do not unlock it by hand`, retry);
  return error(
    `${title} is OFF on ${node}, and could not be started`,
    `${retry}. If it should stay off, delete the record that it was running: rm ${migrationState(id).path}`,
  );
}
