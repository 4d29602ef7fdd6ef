import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Host } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import {
  configPath,
  type GuestSetup,
  handTo,
  hasArrived,
  isRunning,
  order,
} from "../../pve/guests/guests.ts";
import { readClusterConfig } from "../../pve/nodes.ts";
import { syncDisk } from "../../pve/publish-address.ts";
import { reverseJobs } from "../failover/records.ts";
import { jobOf, readReplicaFacts } from "../replication/facts.ts";
import { runJob } from "../replication/hand-over.ts";
import { isLinkedClone, type Migration } from "./plan.ts";
import { outlastShutdown, shutDown } from "./shutdown.ts";

export const MIGRATION_MS = 12 * 3_600_000;

/** Where a guest is after a move, and what went wrong on the way. */
export interface Outcome {
  readonly node: string;
  readonly state: "running" | "off" | "unknown";
  readonly failures: readonly unknown[];
}

/**
 * Moves a running guest that HA does not manage. Whatever fails after its shutdown, it is started on the node that has
 * it then. If that is the target and it does not start there, it is migrated back. Throws what `shutDown` throws.
 */
export async function moveDirectly(
  here: Host,
  move: Migration,
  limitMbit: number | undefined,
  doing: (words: string) => void,
): Promise<Outcome> {
  const { guest, source, target, way } = move;
  const failures: unknown[] = [];
  const migrateAndStart = async (leg: Migration, migrate: () => Promise<void>) => {
    doing(`migrating to ${leg.target.name}`);
    await migrate().catch(async (error: unknown) => {
      failures.push(error);
      await untilUnlocked(here, leg, doing);
    });
    const home = (await hasArrived(here, guest.id, leg.target.name)) ? leg.target : leg.source;
    return start(home, guest, failures, doing);
  };
  let outcome: Outcome;
  if (guest.home === target.name) {
    await outlastShutdown(move, doing);
    outcome = await start(target, guest, failures, doing);
  } else if (way === "live") {
    outcome = await migrateAndStart(move, () => migrateLive(move, limitMbit));
  } else {
    await shutDown(here, move, doing);
    outcome = await migrateAndStart(move, () => migrateOffline(here, move));
  }
  // Only a guest that is known to be off may leave: otherwise it could run twice.
  if (outcome.state !== "off" || outcome.node === source.name) return outcome;
  const back = { ...move, guest: { ...guest, home: target.name }, source: target, target: source };
  return migrateAndStart(back, () => migrateOffline(here, back));
}

/** The guest's status decides, because `qm start` can time out although the VM starts. Adds to `failures`. */
async function start(
  host: Host,
  guest: GuestSetup,
  failures: unknown[],
  doing: (words: string) => void,
): Promise<Outcome> {
  const node = host.name;
  const { id, tool, title } = guest;
  let failure: unknown = new Error(`${title} stopped right after its start on ${node}`);
  const readState = async () => {
    // The link between two sites may be down for a moment.
    const runs = await poll(120_000, 3_000, () =>
      isRunning(host, guest).catch((error: unknown) => {
        failure = error;
        return undefined;
      }),
    );
    return runs === undefined ? "unknown" : runs ? "running" : "off";
  };
  let state: Outcome["state"] = await readState();
  if (state === "off") {
    doing(`starting it on ${node}`);
    await order(host, [tool, "start", id]).catch((error: unknown) => {
      failure = error;
    });
    state = await readState();
  }
  if (state !== "running") failures.push(failure);
  return { node, state, failures };
}

/** If only the ssh connection failed, the migration is still running, and the guest cannot start until it ends. */
async function untilUnlocked(
  here: Host,
  { guest, source, target }: Migration,
  doing: (words: string) => void,
): Promise<void> {
  await poll(600_000, 3_000, async () => {
    const configs = await Promise.all([source, target].map(({ name }) => here.text(configPath(guest, name))));
    if (!configs.some((config = "") => /^lock: *migrate/m.test(config))) return true;
    doing("waiting for Proxmox to finish the migration");
    return undefined;
  });
}

async function migrateLive(
  { guest, source, target }: Migration,
  limitMbit: number | undefined,
): Promise<void> {
  const limit =
    limitMbit === undefined ? [] : ["--bwlimit", String(Math.round((limitMbit * 125_000) / 1024))];
  await order(
    source,
    ["qm", "migrate", guest.id, target.name, "--online", "--with-local-disks", ...limit],
    MIGRATION_MS,
  );
}

/** Migrates a guest that is off. */
export async function migrateOffline(here: Host, move: Migration): Promise<void> {
  const { guest, source, target } = move;
  if (isLinkedClone(guest)) await moveLinkedClone(here, move);
  else await order(source, [guest.tool, "migrate", guest.id, target.name], MIGRATION_MS);
  await target.change({ what: "sync", undo: "nothing" }, syncDisk);
}

/** What `migrate` does with other guests. */
async function moveLinkedClone(here: Host, move: Migration): Promise<void> {
  const { guest, source, target } = move;
  await catchUp(here, move);
  const cluster = await readClusterConfig(here);
  const { disks, onSource, lastSync } = await readReplicaFacts(cluster, {
    guest: guest.id,
    target: target.name,
  });
  const hasMore = guest.disks.some(({ dataset = "" }) => (onSource.get(dataset)?.written ?? 0) > 0);
  if (disks.length > 0 || hasMore || (await isRunning(source, guest))) {
    throw new UserError(
      "E_GUEST_FAILED",
      `${guest.title} has changed since its last sync, and was not migrated`,
      {
        likely: "it was started, or its disk was written to, during the migration",
        fix: "run the same command again",
      },
    );
  }
  await handTo(target, guest);
  await reverseJobs(cluster, guest.id, target, source.name, lastSync);
}

/** While a long run sends, the guest writes more. */
export async function catchUp(here: Host, { guest, source, target }: Migration): Promise<void> {
  const job = jobOf(await readClusterConfig(here), { guest: guest.id, target: target.name });
  for (let round = 0; job && round < 3; round++) {
    const beganMs = clock.monotonic();
    await runJob(source, job.id);
    if (clock.monotonic() - beganMs < 60_000) return;
  }
}
