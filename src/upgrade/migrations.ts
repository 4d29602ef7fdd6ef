import { reasonOf, UserError } from "../errors.ts";
import { planMigrations } from "../guests/migrate/migrate.ts";
import { findMigrations, type Migration, type MigrationRequest } from "../guests/migrate/plan.ts";
import { plannedOffline } from "../health/checks/votes.ts";
import type { Host } from "../host/host.ts";
import { readClusterConfig } from "../pve/nodes.ts";
import type { ClusterFacts } from "../pve/probes.ts";
import type { Work } from "./context.ts";
import { readRunning } from "./guests.ts";
import { findNeededGuests, nodesOnSameLan } from "./network.ts";

/** Where those of `ids` that still run on this node can go for its reboot. Throws E_UPGRADE_REFUSED. */
export async function planShelters(
  here: Host,
  host: Host,
  facts: ClusterFacts,
  ids: readonly string[],
): Promise<Migration[]> {
  if (ids.length === 0) return [];
  const running = await readRunning(here, host);
  const needed = await findNeededGuests(host, facts, running);
  const away = plannedOffline(facts).map(({ name }) => name);
  const others = facts.members
    .map(({ name }) => name)
    .filter((name) => name !== host.name && !away.includes(name));
  const nearby = nodesOnSameLan(facts, host.name);
  return Promise.all(
    running
      .filter(({ id }) => ids.includes(id))
      .map(({ id }) => {
        const need = needed.find((guest) => guest.id === id);
        if (!need) return findShelter(here, id, others, false);
        if (nearby.length > 0) return findShelter(here, id, nearby, need.isRouter);
        throw new UserError("E_UPGRADE_REFUSED", `guest ${id} cannot leave the site of ${host.name}`, {
          likely: `${need.reason}, and no other node is on that LAN`,
          fix: "leave this guest out of --move; see tailmox help upgrade",
        });
      }),
  );
}

/**
 * To the first of `targets` that can take the guest at once, without an initial sync.
 * A router moves only live: while it is off its site may lose quorum, and could not start it again.
 */
async function findShelter(
  here: Host,
  id: string,
  targets: readonly string[],
  isRouter: boolean,
): Promise<Migration> {
  const cluster = await readClusterConfig(here);
  const reasons: string[] = [];
  for (const target of targets) {
    try {
      const [move] = (await findMigrations(cluster, requestFor(id, target))).moves;
      if (!move || move.firstCopies?.length) reasons.push(`${target} has no replica of it`);
      else if (isRouter && move.way !== "live")
        reasons.push(`it is a router, and cannot migrate live to ${target}`);
      else return move;
    } catch (error) {
      if (!(error instanceof UserError)) throw error;
      reasons.push(`${target}: ${reasonOf(error)}`);
    }
  }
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
export async function moveAway(
  work: Work,
  host: Host,
  facts: ClusterFacts,
  ids: readonly string[],
): Promise<void> {
  if (ids.length === 0) return;
  for (const { id } of (await readRunning(work.here, host)).filter((guest) => ids.includes(guest.id))) {
    for (const move of await planShelters(work.here, host, facts, [id])) await doMove(work, move);
  }
}

export async function moveBack(work: Work, node: string, id: string): Promise<void> {
  const cluster = await readClusterConfig(work.here);
  if (!cluster.homes.has(id)) return;
  for (const move of (await findMigrations(cluster, requestFor(id, node))).moves) await doMove(work, move);
}

async function doMove({ here, onProgress }: Work, move: Migration): Promise<void> {
  const { guest, target } = move;
  for (const step of (await planMigrations([move], requestFor(guest.id, target.name))).steps) {
    await step.do(here, (message) => onProgress(`${guest.title} to ${target.name}: ${message}`));
  }
}
