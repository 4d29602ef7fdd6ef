/** Sends the last changes of the clones that directories.ts has found, while their guests are off. */

import { endMigration, takeFromHa } from "../activity/pauses.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { obstacleOf } from "../errors.ts";
import { clock } from "../host/clock.ts";
import { readOwner } from "../pve/files/pve-files.ts";
import { migrationState, writeMigrationRecord } from "../state/records/migration.ts";
import { shares } from "./directories.ts";
import type { Migration } from "./plan.ts";
import { refusal } from "./refusals.ts";
import { shutDown } from "./shutdown.ts";

/**
 * Shuts down the guests of the migration's directories, and sends the rest of their files. `all` are the migrations of the
 * same plan. Returns the warnings for the owner.
 */
export async function returnDirectories(
  cluster: Cluster,
  migration: Migration,
  all: readonly Migration[],
  {
    limitMbit,
    isFailback,
  }: { readonly limitMbit: number | undefined; readonly isFailback?: boolean | undefined },
  onProgress: (message: string) => void,
): Promise<string[]> {
  const returns = (migration.directories ?? []).map(({ returning }) => returning);
  if (returns.length === 0) return [];
  const running: Migration[] = [];
  for (const one of await stillAway(cluster, migration, all))
    if (await cluster.guests.isRunning(one.source, one.guest)) running.push(one);
  if (running.length > 0) for (const one of returns) await one.send(limitMbit, onProgress);
  // Guests stop in the reverse of their boot order.
  for (const one of running.toReversed()) {
    const { guest, source, target, way } = one;
    if (way === "off")
      throw refusal(guest, "it has been started since the plan", "run the same command again");
    const earlier = await cluster.state(migrationState(guest.id)).read();
    const record = { from: source.name, to: target.name, way, startedMs: clock.now(), isFailback };
    await writeMigrationRecord(cluster.here, guest.id, {
      ...earlier,
      schemaVersion: 1,
      ...record,
      haState: guest.ha ?? earlier?.haState,
    });
    await takeFromHa(cluster, [guest]);
    await shutDown(cluster, one, (message) => onProgress(`${guest.title}: ${message}`));
  }
  const warnings: string[] = [];
  for (const one of returns) warnings.push(...[(await one.finish(limitMbit, onProgress)) ?? []].flat());
  return warnings;
}

/** After a failure, the guests that were shut down for a migration's directories continue where they are. */
export async function restartSharers(
  cluster: Cluster,
  migration: Migration,
  all: readonly Migration[],
): Promise<void> {
  for (const { guest, source, way } of await stillAway(cluster, migration, all))
    await obstacleOf(async () => {
      const record = await cluster.state(migrationState(guest.id)).read();
      if (way === "off" || !record || record.handover) return;
      // A guest that has not yet obeyed its shutdown keeps its record.
      if (await cluster.guests.isRunning(source, guest)) return;
      await cluster.guests.start(source, guest);
      await endMigration(cluster, guest.id);
    });
}

/** The migrations that share a directory with this one, itself included, whose guests have not left its clone. */
async function stillAway(
  cluster: Cluster,
  migration: Migration,
  all: readonly Migration[],
): Promise<Migration[]> {
  const away: Migration[] = [];
  for (const one of all.filter((other) => shares(migration, other) && other.guest.home !== other.target.name))
    if ((await readOwner(cluster.here, one.guest.id)) === one.source.name) away.push(one);
  return away;
}
