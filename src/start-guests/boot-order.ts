/**
 * Reads what systemd still runs before Proxmox's own start of the guests. A fixed `After=` could neither name the owner's
 * units nor leave out those that need the guests (docs/dev/facts/no-quorum.md#systemd).
 */

import type { Cluster } from "../cluster/cluster.ts";
import { BOOT_UNIT } from "../guest-network/unit.ts";
import type { Reader } from "../host/host.ts";
import { commandFailed, runOrThrow } from "../host/run.ts";
import { usableState } from "../host/state-file.ts";
import { unix } from "../host/unix-text.ts";
import { startupOf } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { readGuestProcesses } from "../pve/guests/processes.ts";
import { listRunning } from "../pve/membership.ts";
import { jobsOf } from "../pve/replication/jobs.ts";
import { BACKUP_COPIES_STATE } from "../state/records/backup-copies.ts";
import { GUESTS_UNIT, readNeeded, START_UNIT } from "../state/records/no-quorum.ts";

const COROSYNC = "corosync.service";
/** No guest needs these, and most of them wait for corosync, which waits for the other nodes. */
const DAEMONS = /^(?:corosync|pvedaemon|pveproxy|pvestatd|spiceproxy|pve-ha-[cl]rm)\.service$/;

interface Unit {
  readonly name: string;
  readonly isMasked: boolean;
  readonly isInactive: boolean;
  /** It is starting, or waits for its turn. */
  readonly hasJob: boolean;
  readonly after: readonly string[];
}

/** "off" means that it is masked or disabled, or that a unit which it requires has failed. */
export async function readProxmoxStart(here: Reader): Promise<"off" | "pending" | "ended"> {
  const [unit] = await readUnits(here, [GUESTS_UNIT]);
  if (!unit || unit.isMasked) return "off";
  if (unit.hasJob) return "pending";
  return unit.isInactive ? "off" : "ended";
}

/** A unit that is ordered before `pve-guests`, and has not finished starting. */
interface Preparation {
  readonly name: string;
  /** It cannot begin until corosync has reached the other nodes, or has given up on them. */
  readonly awaitsConnection: boolean;
  /** It is ordered after the cluster's services, so it may be waiting for quorum. */
  readonly usesCluster: boolean;
}

/** Leaves out the units that cannot finish without quorum, as far as their order shows that. */
export async function readPreparations(here: Reader): Promise<Preparation[]> {
  const pending = await readPending(here);
  return [...pending.keys()].flatMap((name) => {
    const chain = new Set([name]);
    for (const one of chain) for (const earlier of pending.get(one) ?? []) chain.add(earlier);
    const awaits = (other: string) => chain.has(other) && pending.has(other);
    if (DAEMONS.test(name) || [GUESTS_UNIT, START_UNIT, BOOT_UNIT.name].some(awaits)) return [];
    const usesCluster = [...chain].some((one) => one === "pve-cluster.service" || DAEMONS.test(one));
    return { name, awaitsConnection: awaits(COROSYNC), usesCluster };
  });
}

/** Maps each unit with a job to those that it follows. systemd's order does not pass through a unit without one. */
async function readPending(here: Reader): Promise<Map<string, readonly string[]>> {
  const pending = new Map<string, readonly string[]>();
  const asked = new Set<string>();
  for (let names = [GUESTS_UNIT]; names.length > 0;) {
    for (const name of names) asked.add(name);
    // What corosync follows is the connection itself.
    for (const { name, hasJob, after } of await readUnits(here, names))
      if (hasJob) pending.set(name, name === COROSYNC ? [] : after);
    names = [...new Set([...pending.values()].flat())].filter((name) => !asked.has(name));
  }
  return pending;
}

async function readUnits(here: Reader, names: readonly string[]): Promise<Unit[]> {
  const argv = [
    "systemctl",
    "show",
    "--property=Id,LoadState,ActiveState,Job,After",
    "--",
    ...names,
  ] as const;
  const { stdout } = await runOrThrow(here, argv, commandFailed(here), { timeoutMs: 30_000 });
  return stdout.split("\n\n").map((block) => {
    const value = (key: string) => unix(new RegExp(`^${key}=(.*)$`, "m")).exec(block)?.[1] ?? "";
    return {
      name: value("Id"),
      isMasked: value("LoadState") === "masked",
      isInactive: value("ActiveState") === "inactive",
      hasJob: value("Job") !== "",
      // In a list, a name with a backslash is quoted as for a shell. Mounts and encrypted disks have such names.
      after: (value("After").match(/[^ "]+/g) ?? []).map((name) => name.replaceAll("\\\\", "\\")),
    };
  });
}

export const QUORUM_WAIT_MS = 45_000;
/** Nothing shows whether a unit is waiting for the router, so the router waits no longer than this for it. */
export const ROUTER_PATIENCE_MS = 90_000;

/**
 * The guests that start without waiting: those that the node needs for its connection, and those that the start order
 * puts before them, unless another node has a copy from which it may have started them. `guests` are in start order.
 */
export async function readUrgent(
  { here, config }: Cluster,
  guests: readonly GuestSetup[],
): Promise<GuestSetup[]> {
  const needed = await readNeeded(here);
  const last = guests.findLast(({ id }) => needed.includes(id));
  if (!last) return [];
  const [files, copies] = await Promise.all([config(), here.text(BACKUP_COPIES_STATE.path)]);
  const backedUp = usableState(BACKUP_COPIES_STATE, copies)?.backupCopies ?? [];
  const copied = new Set([...jobsOf(files), ...backedUp].map(({ guest }) => guest));
  return guests.filter(
    (guest) =>
      needed.includes(guest.id) || (startupOf(guest).order < startupOf(last).order && !copied.has(guest.id)),
  );
}

/** The cheap list is confirmed, because a failed start can leave its PID file. */
export async function runningAmong(here: Reader, ids: readonly string[]): Promise<string[]> {
  if (ids.length === 0 || !(await listRunning(here)).some((id) => ids.includes(id))) return [];
  return (await readGuestProcesses(here)).flatMap(({ id }) => (ids.includes(id) ? id : []));
}
