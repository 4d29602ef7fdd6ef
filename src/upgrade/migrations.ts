import type { Cluster } from "../cluster/cluster.ts";
import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import { plannedOffline } from "../cluster/inspection/votes.ts";
import { reasonOf, UserError } from "../errors.ts";
import type { Host } from "../host/host.ts";
import {
  findMigrations,
  isMovedByTailmox,
  type Migration,
  type MigrationRequest,
  planMigrations,
} from "../migrate/index.ts";
import { snapshotNames } from "../pve/guests/config.ts";
import { keepsUids, UID_SINCE } from "../pve/guests/uid.ts";
import type { Work } from "./context.ts";
import { nodesOnSameLan } from "./network.ts";
import { findNeededGuests } from "./routers.ts";
import type { Update } from "./updates.ts";

/**
 * Finds another node for each of `ids` that still runs on this one, for the time of its reboot. `packages` are the updates
 * that it will have when they return. Throws E_UPGRADE_REFUSED.
 */
export async function planEvacuation(
  cluster: Cluster,
  host: Host,
  facts: InspectedCluster,
  ids: readonly string[],
  packages: readonly Update[] = [],
): Promise<Migration[]> {
  if (ids.length === 0) return [];
  const running = await cluster.guests.listRunning(host);
  const needed = await findNeededGuests(host, facts, running);
  const away = plannedOffline(facts).map(({ name }) => name);
  const others = facts.members
    .map(({ name }) => name)
    .filter((name) => name !== host.name && !away.includes(name));
  const nearby = nodesOnSameLan(facts, host.name);
  const oneWay = findOneWayNodes(facts, host.name, packages);
  return Promise.all(
    running
      .filter(({ id }) => ids.includes(id))
      .map(({ id }) => {
        const need = needed.find(({ guest }) => guest.id === id);
        if (!need) return findEvacuation(cluster, id, others, oneWay, false);
        if (nearby.length > 0) return findEvacuation(cluster, id, nearby, oneWay, need.routes.length > 0);
        throw new UserError("E_UPGRADE_REFUSED", `guest ${id} cannot leave the site of ${host.name}`, {
          likely: `${need.reason}, and no other node is on that LAN`,
          fix: "leave this guest out of --move; see tailmox help upgrade",
        });
      }),
  );
}

/** The nodes from which Proxmox would not migrate a guest back to `home` (docs/dev/facts/proxmox.md#guest-identity). */
function findOneWayNodes({ members }: InspectedCluster, home: string, packages: readonly Update[]): string[] {
  const versionOf = (node: string) => members.find(({ name }) => name === node)?.packages.get("pve-manager");
  const updated = packages.find(({ name }) => name === "pve-manager")?.to ?? versionOf(home);
  if (keepsUids(updated) !== false) return [];
  return members.map(({ name }) => name).filter((name) => keepsUids(versionOf(name)));
}

/**
 * Chooses the first of `targets` that can take the guest at once, without an initial sync. Its home LAN comes first.
 * A router migrates only live, because its site may lose quorum while it is off, and could then not start it again.
 */
async function findEvacuation(
  cluster: Cluster,
  id: string,
  targets: readonly string[],
  oneWay: readonly string[],
  isRouter: boolean,
): Promise<Migration> {
  const reasons: string[] = [];
  let offsite: Migration | undefined;
  for (const target of targets) {
    try {
      const [migration] = (await findMigrations(cluster, requestFor(id, target))).migrations;
      const cutOff = migration?.cards?.find(({ kind }) => kind === "unreachable");
      if (!migration || migration.initialSyncs?.length) reasons.push(`${target} has no replica of it`);
      else if (migration.fullCopy)
        reasons.push(`${target} would need a full copy: ${migration.fullCopy.reason.message}`);
      else if (migration.isHandover && snapshotNames(migration.guest).length > 0)
        reasons.push(`its snapshots on LVM-thin would not follow it to ${target}`);
      else if (oneWay.includes(target) && !isMovedByTailmox(migration.guest, migration))
        reasons.push(
          `it could not return from ${target}, because ${migration.source.name} would still be older than Proxmox VE ${UID_SINCE}`,
        );
      else if (isRouter && migration.way !== "live")
        reasons.push(`it is a router, and cannot migrate live to ${target}`);
      else if (cutOff) reasons.push(`${target} is at another site, and ${cutOff.why} (${cutOff.fix})`);
      else if (migration.cards?.some(({ kind }) => kind === "offsite")) offsite ??= migration;
      else return migration;
    } catch (error) {
      if (!(error instanceof UserError)) throw error;
      reasons.push(`${target}: ${reasonOf(error)}`);
    }
  }
  if (offsite) return offsite;
  throw new UserError("E_UPGRADE_REFUSED", `no other node is ready to run guest ${id}`, {
    likely: reasons.join("\n") || "no other node is online",
    fix: isRouter
      ? "do not shut it down; see tailmox help upgrade"
      : `replicate it first (tailmox replicate ${id} NODE), leave it out of --move, or shut it down manually`,
  });
}

function requestFor(id: string, target: string): MigrationRequest {
  return { guests: [id], target, from: undefined, limitMbit: undefined, restart: false, overcommit: false };
}

/** Each guest is planned only after the previous one has moved, because that one uses memory on its target. */
export async function evacuate(
  work: Work,
  host: Host,
  facts: InspectedCluster,
  ids: readonly string[],
  packages: readonly Update[] = [],
): Promise<void> {
  if (ids.length === 0) return;
  for (const { id } of (await work.cluster.guests.listRunning(host)).filter((guest) =>
    ids.includes(guest.id),
  )) {
    for (const migration of await planEvacuation(work.cluster, host, facts, [id], packages))
      await migrate(work, migration);
  }
}

export async function migrateBack(work: Work, node: string, id: string): Promise<void> {
  const { cluster } = work;
  if (!(await cluster.config()).homes.has(id)) return;
  for (const migration of (await findMigrations(cluster, requestFor(id, node))).migrations)
    await migrate(work, migration);
}

async function migrate({ cluster, onProgress }: Work, migration: Migration): Promise<void> {
  const { guest, target } = migration;
  for (const step of (await planMigrations(cluster, [migration], requestFor(guest.id, target.name))).steps) {
    const report = (message: string) => onProgress(`${guest.title} to ${target.name}: ${message}`);
    await step.do(cluster.here, report).catch((error: unknown) => {
      if (step.optional === undefined || !(error instanceof UserError)) throw error;
      report(reasonOf(error));
    });
  }
}
