/**
 * Carries out the migrations that plan.ts has chosen. A guest that was running must end up running: on the target if
 * possible, and otherwise on its old node. Each such guest goes through these steps:
 *
 * 1. Its initial sync is awaited, and its latest changes are replicated while it still runs.
 * 2. A record in /etc/pve says that it was running. Nothing has stopped it yet.
 * 3. It is migrated live, or shut down (shutdown.ts) and migrated offline. If HA manages it, HA does this and the next
 *    step (through-ha.ts).
 * 4. It is started on whichever node has it now. If that is the target and the guest is known to be off after its
 *    start, it is migrated back and started on its old node (direct.ts).
 * 5. The record is deleted, but only when the guest has been seen running.
 *
 * A run that finds a record therefore knows that the guest must run, even if it is off or on the target already, and
 * finishes what a failed or killed run began. A guest that was off and has no record is migrated, and stays off.
 */

import { reasonOf, UserError } from "../../errors.ts";
import { size, timeSpan } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import { assertNotStopped } from "../../host/interrupt.ts";
import { poll } from "../../host/run.ts";
import type { Plan, Step } from "../../host/step.ts";
import type { Cluster } from "../../pve/cluster.ts";
import { isSameReplica } from "../../pve/replication/jobs.ts";
import { sendingMs } from "../../pve/state/initial-syncs.ts";
import { migrationState, removeMigrationRecord, writeMigrationRecord } from "../../pve/state/migration.ts";
import { type PlannedSync, planSyncs } from "../replication/plan.ts";
import { readQueue } from "../replication/queue.ts";
import { catchUp, migrateDirectly, migrateOffline, type Outcome } from "./direct.ts";
import type { Migration, MigrationRequest } from "./plan.ts";
import { migrateThroughHa } from "./through-ha.ts";

/** A longer initial sync is only started, so that no guest restarts at an unexpected time days later. */
const LONGEST_WAIT_MS = 15 * 60_000;

/** `later` are the migrations of which this plan only starts the initial sync. */
export async function planMigrations(
  cluster: Cluster,
  migrations: readonly Migration[],
  request: MigrationRequest,
): Promise<Plan & { readonly later: readonly Migration[] }> {
  const all = migrations.flatMap(({ initialSyncs = [] }) => initialSyncs);
  const planned = all.filter(
    (one, index) => all.findIndex(({ sync }) => isSameReplica(sync, one.sync)) === index,
  );
  const syncs = await planSyncs(cluster, { planned, replicated: [] }, request);
  const isLong =
    planned.reduce((sum, { sync }) => sum + sendingMs(sync.leftBytes, sync.mbit), 0) > LONGEST_WAIT_MS;
  const later = migrations.filter(({ initialSyncs }) => isLong && initialSyncs?.length);
  const now = migrations.filter((migration) => !later.includes(migration));
  return {
    title: `Plan: migrate to ${request.target}`,
    steps: [...syncs.steps, ...now.map((migration) => migrationStep(cluster, migration, request))],
    losses: [
      ...later.map(
        ({ guest }) =>
          `${guest.title} is not migrated yet: this run only starts its initial sync. When that is complete, run this command again.`,
      ),
      ...now
        .filter(mayBeForcedOff)
        .map(({ guest }) => `HA powers ${guest.title} off if its shutdown takes longer than 60 s.`),
      ...(now.some(({ initialSyncs }) => initialSyncs)
        ? ["The old disks become replicas, which replication keeps up to date."]
        : []),
      "Guests keep their network settings, which may not work at another site.",
    ],
    later,
  };
}

/** HA gives a VM only 60 s to shut down (docs/facts/proxmox.md#shutting-down-and-migrating-a-guest). */
function mayBeForcedOff({ guest, target, way }: Migration): boolean {
  return guest.ha !== undefined && guest.tool === "qm" && way === "restart" && guest.home !== target.name;
}

function migrationStep(cluster: Cluster, migration: Migration, { limitMbit }: MigrationRequest): Step {
  const { guest, source, target, way, initialSyncs, unfinished } = migration;
  return {
    name: `guest ${guest.id}`,
    title: `${guest.title} on ${guest.home}: ${migration.summary}`,
    usually: "usually 1 min",
    check: async () => false,
    do: async (_, onProgress) => {
      for (const one of initialSyncs ?? []) await untilSynced(one, onProgress);
      if (way === "off") return migrateStopped(cluster, migration, onProgress);
      const isOnTarget = guest.home === target.name;
      // For a guest that is off already, a separate sync would only prolong the downtime.
      if (!isOnTarget && (!unfinished || (await cluster.guests.isRunning(source, guest)))) {
        onProgress("sending the latest changes");
        await catchUp(cluster, migration);
      }
      assertNotStopped();
      if (!isOnTarget) {
        const record = { from: source.name, to: target.name, way, startedMs: clock.now() };
        await writeMigrationRecord(cluster.here, guest.id, { schemaVersion: 1, ...record });
      }
      const beganMs = clock.monotonic();
      const outcome = await (guest.ha === undefined
        ? migrateDirectly(cluster, migration, limitMbit, onProgress)
        : migrateThroughHa(cluster, migration, onProgress));
      const tookMs = clock.monotonic() - beganMs;
      if (outcome.state === "running") await removeMigrationRecord(cluster.here, guest.id);
      if (outcome.state !== "running" || outcome.node !== target.name || outcome.failures.length > 0)
        throw notMigrated(migration, outcome);
      return `running on ${target.name}${way === "restart" && !unfinished ? `, after ${timeSpan(tookMs)} of downtime` : ""}`;
    },
  };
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
  onProgress: (message: string) => void,
): Promise<string> {
  const { guest, target } = migration;
  assertNotStopped();
  onProgress("migrating");
  if (guest.ha === undefined) await migrateOffline(cluster, migration);
  else {
    const outcome = await migrateThroughHa(cluster, migration, onProgress);
    if (outcome.node !== target.name) throw notMigrated(migration, outcome);
  }
  return `migrated to ${target.name}`;
}

/** Says first where the guest is and whether it runs, because that is what the reader needs to know. */
function notMigrated({ guest, target, way }: Migration, { node, state, failures }: Outcome): UserError {
  const { id, title } = guest;
  const likely = failures.map(reasonOf).join("\n") || "the guest's task history says why";
  const error = (what: string, fix: string) => new UserError("E_GUEST_FAILED", what, { likely, fix });
  const retry = `correct the cause, then run: tailmox migrate ${id} ${target.name}`;
  if (way === "off") return error(`${title} was not migrated to ${target.name}`, retry);
  if (state === "running") {
    return node === target.name
      ? error(
          `${title} is running on ${node}, but its migration reported an error`,
          "check its task history, and run: tailmox doctor",
        )
      : error(`${title} was not migrated to ${target.name}, and is running on ${node}`, retry);
  }
  if (state === "unknown") {
    return error(
      `${title} is on ${node} and may be off`,
      `when ${node} is reachable again, run: tailmox migrate ${id} ${node}. If ${node} has failed: tailmox failover ${node}`,
    );
  }
  return error(
    `${title} is OFF on ${node}, and could not be started`,
    `${retry}. If it should stay off, delete the record that it was running: rm ${migrationState(id).path}`,
  );
}
