/** Reads what is happening to guests. It reads only what can hinder the given operation, which keeps the services cheap. */

import type { Cluster } from "../cluster/cluster.ts";
import type { Host, Reader } from "../host/host.ts";
import { readState } from "../host/state-file.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { isUnderWay, REPLACING, readListedTasks } from "../pve/guests/task-lists.ts";
import { HA_MEMORY, parseHaMemory } from "../pve/ha/memory.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import { readOpenFailovers } from "../state/records/failover-file.ts";
import { readHolds } from "../state/records/holds.ts";
import { QUEUE_STATE } from "../state/records/initial-syncs.ts";
import { MIGRATIONS_DIR } from "../state/records/migration.ts";
import { readOpenSwitches } from "../state/records/switches.ts";
import { UPGRADE_RECORD } from "../state/records/upgrade.ts";
import {
  type Activity,
  type ActivityFacts,
  activitiesOf,
  type ListedKind,
  type Subject,
} from "./activity.ts";
import { type Hindrance, hindranceTo, mayHinder, type Operation } from "./rules.ts";

/** `home` is the guests' node. Only "restore", "sync" and "auto" ask it. It never throws. */
export async function readActivityFacts(
  config: ClusterConfig,
  operation: Operation,
  ids: readonly string[],
  home: Reader = config.here,
): Promise<ActivityFacts> {
  const errors: unknown[] = [];
  const read = async <T>(kind: Activity["kind"], source: () => Promise<readonly T[]>) => {
    try {
      return mayHinder(operation, kind) ? await source() : [];
    } catch (error) {
      errors.push(error);
      return [];
    }
  };
  // No other activity of these records hinders an operation that these two allow.
  const [switches, failovers, ...listed] = await Promise.all([
    read("exchanging", () => readOpenSwitches(config)),
    read("failing over", () => readOpenFailovers(config.here)),
    ...listsOf(config.here, home, ids).map(async ([kind, list]) => ({
      kind,
      guests: await read(kind, list),
    })),
  ]);
  return { errors, switches, failovers, listed };
}

function listsOf(
  here: Reader,
  home: Reader,
  ids: readonly string[],
): [ListedKind, () => Promise<readonly string[]>][] {
  return [
    ["comparing", async () => (await readHolds(home)).map(({ guest }) => guest)],
    ["migrating", async () => (await here.list(MIGRATIONS_DIR)).map((name) => name.replace(/\.json$/, ""))],
    ["syncing", () => listSyncing(home)],
    ["upgrading", async () => ((await here.text(UPGRADE_RECORD)) === undefined ? [] : ids)],
    ["moving in HA", () => listMoving(here, ids)],
    ["in a task", () => listInTasks(home, ids)],
  ];
}

async function listSyncing(home: Reader): Promise<string[]> {
  const syncs = (await readState(home, QUEUE_STATE))?.copies ?? [];
  return syncs.flatMap(({ guest, cancelled }) => (cancelled ? [] : guest));
}

async function listMoving(here: Reader, ids: readonly string[]): Promise<string[]> {
  const memory = parseHaMemory((await here.text(HA_MEMORY)) ?? "");
  return ids.filter((id) => ["migrate", "relocate"].includes(memory?.states.get(id) ?? ""));
}

/** The tasks that delete, rename or move a guest's disks or snapshots. Not all of them lock it. */
export const DISK_TASKS = [
  ...REPLACING,
  ...["rollback", "delsnapshot", "template"].flatMap((verb) => [`qm${verb}`, `vz${verb}`]),
  ...["qmigrate", "vzmigrate"],
];

async function listInTasks(home: Reader, ids: readonly string[]): Promise<string[]> {
  const tasks = await Promise.all(ids.map((id) => readListedTasks(home, id, DISK_TASKS)));
  return ids.filter((_, index) => tasks[index]?.some(isUnderWay));
}

interface Question {
  readonly home?: Reader;
  readonly target?: string;
  /** The activities that the caller is itself finishing. */
  readonly except?: (activity: Activity) => boolean;
}

/** Reads and decides for a single guest. */
export async function findHindrance(
  config: ClusterConfig,
  operation: Operation,
  guest: Subject,
  { home, target, except }: Question = {},
): Promise<Hindrance | undefined> {
  const facts = await readActivityFacts(config, operation, [guest.id], home);
  const activities = activitiesOf(facts, guest).filter((one) => !except?.(one));
  return hindranceTo(operation, guest, activities, target);
}

/**
 * Whether Proxmox is migrating the guest between its node and this one. The lock alone outlives a migration that is killed
 * (docs/dev/facts/proxmox.md#guest-processes). Throws if a node does not answer.
 */
export async function isMigratingWith(cluster: Cluster, node: Host, guest: GuestSetup): Promise<boolean> {
  if (guest.settings.get("lock") !== "migrate") return false;
  for (const one of [await cluster.node(guest.home), node])
    if (!(await cluster.replication.isIdle(one, guest.id, 0))) return true;
  return false;
}

/** Whether a process of the guest on `node`, which does not own it, may belong to a migration. In doubt, it may. */
export async function mayBeMigrating(
  cluster: Cluster,
  node: Host,
  guest: GuestSetup | undefined,
): Promise<boolean> {
  if (guest?.settings.get("lock") !== "migrate") return false;
  try {
    if (await isMigratingWith(cluster, node, guest)) return true;
    // A migration that dies after the handover leaves its source paused, and the other process is then the guest.
    return (await cluster.guests.state(await cluster.node(guest.home), guest)) !== "running";
  } catch {
    return true;
  }
}
