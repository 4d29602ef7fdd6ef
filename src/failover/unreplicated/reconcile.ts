import { abandonedJobs, pauseJobs, readPauses, wantedJobs } from "../../activity/pauses.ts";
import { isMigratingWith, mayBeMigrating } from "../../activity/read.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { findMove } from "../../cluster/sites/moved.ts";
import { hasConflict } from "../../config-merge/conflicts.ts";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { because } from "../../host/unattended.ts";
import { readOwner } from "../../pve/files/pve-files.ts";
import { findSetup, type GuestSetup } from "../../pve/guests/guest.ts";
import { otherPoolsOf } from "../../pve/guests/storage.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { findJob, jobsOf } from "../../pve/replication/jobs.ts";
import { listLostPeriods } from "../../quorum/splits/periods.ts";
import { isSetAside } from "../../quorum/splits/set-aside.ts";
import { editFailovers, readOpenFailovers } from "../../state/records/failover-file.ts";
import {
  type Failover,
  type FailoverRecord,
  freeTime,
  isOpen,
  nameOf,
} from "../../state/records/failovers.ts";
import type { HeldGuest } from "../../state/records/holds.ts";
import { PLANNED_ABSENCE_FILE, parsePlannedAbsence } from "../../state/records/planned-absence.ts";
import { driver } from "../../storage/disks.ts";
import { propertiesOf } from "../../storage/properties.ts";
import { syncSoon } from "../../storage/replicas.ts";
import { moveAdvice } from "../../storage/unreplicated.ts";
import type { Scope } from "../../storage/volume.ts";
import { unlessOutOfSpace } from "../../storage-tools/pool.ts";
import { protectLeftDisks } from "../../versions/left-disks.ts";
import { keepsRunning, stopSecondInstance } from "../instances.ts";

export const NOT_MERGED = "the changes to /etc/pve from both sides of a split are being merged";

/** Why the holds stay for now. The caller passes `record` to `openRecords`, together with those of other guests. */
export type Pending = Omit<HeldGuest, "guest" | "isOwn"> & { readonly record?: Failover };

/**
 * Decides what becomes of the holds on one guest's volumes on one node. `config` must be current: see
 * `hasCurrentFiles`. `ending` is a record that the caller is about to close. There are three outcomes:
 *
 * - Nothing would be lost, so the holds are released, and the result is undefined.
 * - The node has data that the guest's current node lacks. This results in a failover record that this node owns, and
 *   the service in service.ts saves the data as it does after `tailmox failover`.
 * - That cannot be decided yet, so the holds stay.
 */
export async function reconcile(
  cluster: Cluster,
  config: ClusterConfig,
  node: PveNode,
  guest: string,
  pools: readonly string[],
  ending?: Failover,
): Promise<Pending | undefined> {
  const open = await readOpenFailovers(cluster.here, guest);
  const setup = await findSetup(config, guest);
  const isOwn = setup?.home === node.name;
  const record = open.find(
    (one) => (isOwn || one.fromNode === node.name) && !(ending && nameOf(one) === nameOf(ending)),
  );
  if (record) return { state: "saving", reason: `the changes on ${record.fromNode} have not been saved yet` };
  if (await hasConflict(cluster.here, guest)) return waiting("two guests have this VMID");
  // `hasCurrentFiles` has skipped `node` if it accepted no login at that moment, so its discarded changes are checked here.
  if ((await listLostPeriods(node)).length > 0) return waiting(NOT_MERGED);
  if (!isOwn && (await isSetAside(node, guest))) return AWAITS_OWNER;
  // A pool that the guest uses must be there on both nodes: one that is not imported would look like lost disks.
  const used = pools.filter((pool) => setup?.pools.includes(pool));
  const otherPools = [...new Set([...pools, ...otherPoolsOf(config, used)])].filter(
    (one) => !used.includes(one),
  );
  const scope = { guest, pools: used, otherPools };
  return because("the volumes have been compared after an outage", () =>
    setup && isOwn
      ? releaseOwn(cluster, config, node, setup, scope)
      : compare(cluster, config, node, setup, scope),
  );
}

/**
 * Releases the holds on the guest's own node. Quorum does not prove that this node still owns the guest, because a node
 * with a replica may have failed it over with a quorum of its own. Each such node therefore has to agree first, unless
 * it is expected to be off.
 */
async function releaseOwn(
  cluster: Cluster,
  config: ClusterConfig,
  node: PveNode,
  { id, ha }: GuestSetup,
  scope: Scope,
): Promise<Pending | undefined> {
  const { here, members } = config;
  if (ha !== undefined && (await cluster.ha.isFencing(node.name)))
    return waiting("HA is about to recover the guest on another node");
  const mayBeOff = parsePlannedAbsence((await here.text(PLANNED_ABSENCE_FILE)) ?? "").map(
    ({ link0 }) => link0,
  );
  const targets = jobsOf(config, id).map(({ target }) => target);
  for (const name of targets.filter((one) => members.has(one) && one !== node.name)) {
    if (!(await cluster.isOnline(name))) {
      if (mayBeOff.includes(members.get(name) ?? "")) continue;
      return waiting(`${name} is offline, and the guest may have been started there from its replica`);
    }
    const peer = await cluster.node(name);
    if ((await readOwner(peer, id)) !== node.name || !(await cluster.replication.isIdle(peer, id, 0)))
      return waiting(`${name} still treats the guest as its own`);
  }
  await driver.zfsGuard.endTransfers(cluster, node, [id]);
  await driver.zfsGuard.release(node, scope);
  return undefined;
}

/**
 * Compares the volumes on a node that does not own the guest with those on its current node. `setup` is undefined for a
 * guest that has been deleted.
 */
async function compare(
  cluster: Cluster,
  config: ClusterConfig,
  node: PveNode,
  setup: GuestSetup | undefined,
  scope: Pick<Failover, "guest" | "pools" | "otherPools">,
): Promise<Pending | undefined> {
  const { guest } = scope;
  if (setup && !(await cluster.isOnline(setup.home))) return waiting(`its node ${setup.home} is offline`);
  const home = setup && (await cluster.node(setup.home));
  if (home && (await readOwner(home, guest)) !== home.name) return waiting("the guest is changing nodes");
  // During a migration the process on this node is its other end. A lock that a crash left behind is no reason to wait.
  if (setup && (await isMigratingWith(cluster, node, setup))) return waiting("the guest is migrating");
  const mayStop = !(await mayBeMigrating(cluster, node, setup));
  const outcome = mayStop ? await stopSecondInstance(cluster, node, guest) : "off";
  const ranTwice = outcome === "stopped";
  // On a full pool, the record that disables the job is the only protection left.
  await driver.zfsGuard
    .protect(node, [scope], keepsRunning(outcome) ? "once" : undefined)
    .catch(unlessOutOfSpace);
  await protectLeftDisks(config, guest, node);

  const difference = await driver.compare({ cluster, config, failed: node, home }, scope, setup);
  if (typeof difference === "string") return waiting(difference);
  if ("stranded" in difference)
    return { ...waiting(difference.stranded), wayBack: setup && moveAdvice(setup, node.name) };
  const job = setup && findJob(config, { guest, target: node.name });
  const pauses = await readPauses(config);
  const abandoned = abandonedJobs(pauses, guest, node.name);
  // An instance that runs or is starting has yet to write, so it gets a record as well.
  if (!difference.hasData && outcome === "off" && abandoned.length === 0) {
    // A node that has changed its location must get no data. The guest's node has not postponed the job if it was off too,
    // so the hold stays, and makes the job's runs fail.
    const move =
      home && job && propertiesOf(job.kind).hasProxmoxJobs ? await findMove(home, node) : undefined;
    if (move) return waiting(move.message);
    await driver.zfsGuard.release(node, scope);
    // A run that failed at the hold, or while the node was off, would otherwise be retried only after up to 30 minutes.
    if (job) await syncSoon(cluster, job, "if it has failed");
    return undefined;
  }
  const times = { takenMs: clock.now(), copiedMs: difference.copiedMs };
  const record: Failover = {
    ...scope,
    ...times,
    endedMs: ranTwice ? times.takenMs : (difference.receivedMs ?? (await lastSignOfLife(node, times))),
    fromNode: node.name,
    serviceNode: cluster.here.name,
    jobs: wantedJobs(config, guest, pauses.all).filter((id) => id === job?.id || abandoned.includes(id)),
    stage: "saving",
    savedDisks: [],
    cause: "detected",
    ...(ranTwice && { ranTwice }),
  };
  // The record is written at once, because after a kill the next pass could not tell that an instance was stopped.
  if (ranTwice) await openRecords(cluster, [record]);
  const reason = `the changes on ${node.name} have not been saved yet`;
  return { state: "saving", reason, ...(!ranTwice && { record }) };
}

/** Opens the records that `reconcile` has returned, and pauses their jobs. */
export async function openRecords(cluster: Cluster, records: readonly Failover[]): Promise<void> {
  if (records.length === 0) return;
  const list = records.map(({ guest, fromNode }) => `guest ${guest} on ${fromNode}`).join(", ");
  await editFailovers(cluster.here, `note unreplicated data of ${list}`, (all) =>
    records.reduce(withRecord, all),
  );
  await pauseJobs(cluster, records);
}

function withRecord(all: readonly FailoverRecord[], record: Failover): readonly FailoverRecord[] {
  const own = all.filter(({ guest }) => guest === record.guest);
  const takenMs = freeTime(own, record.guest, record.takenMs);
  const isKnown = own.some((one) => one.fromNode === record.fromNode && isOpen(one) && one.stage !== "saved");
  return isKnown ? all : [...all, { ...record, takenMs }];
}

export const AWAITS_OWNER: Pending = {
  ...waiting("changes to /etc/pve that affect the guest wait for your decision"),
  awaitsOwner: true,
};

export function waiting(reason: string): Pending {
  return { state: "waiting", reason };
}

/**
 * Estimates when a node failed from the last entry in the journal of its previous boot. The fallback is the time of the
 * failover.
 */
export async function lastSignOfLife(
  failed: Reader,
  { copiedMs, takenMs }: Pick<Failover, "copiedMs" | "takenMs">,
): Promise<number> {
  const lastEntry = ["-b", "-1", "-n", "1", "-o", "short-unix"];
  const { stdout } = await failed.run(["journalctl", "--no-pager", "-q", ...lastEntry]);
  const ms = Number.parseInt(stdout, 10) * 1000;
  return ms >= copiedMs ? ms : takenMs;
}
