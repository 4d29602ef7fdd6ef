import { clock } from "../../host/clock.ts";
import type { Host, Reader } from "../../host/host.ts";
import { readGuestNumbers } from "../../pve/files/pve-files.ts";
import { isOn, type Section } from "../../pve/files/section-file.ts";
import { type GuestSetup, readSetup } from "../../pve/guests/guests.ts";
import { HA_MEMORY, isFencing } from "../../pve/ha/stuck.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { reach } from "../../pve/nodes.ts";
import { PLANNED_ABSENCE_FILE, parsePlannedAbsence } from "../../pve/planned-absence-file.ts";
import { parseReplicationState, REPLICATION_STATE } from "../../pve/replication/state.ts";
import { type Failover, isOpen, nameOf, targetOf } from "../../pve/state/failovers.ts";
import type { HeldGuest } from "../../pve/state/holds.ts";
import { change, type Dataset, type Datasets } from "../../pve/zfs/zfs.ts";
import { commonSnapshot, lastSyncMs, runTime, writtenSince } from "../replication/compare.ts";
import { isSame } from "../replication/facts.ts";
import { deletePins, endImports, isPin, pin, readVolumes, type Scope, stopStray } from "./pins.ts";
import { editRecords, isOnline, jobsOf, otherPoolsOf, readRecords, switchJobs } from "./records.ts";
import { lastSignOfLife, readAttached } from "./save.ts";
import { type Evidence, isOfJob, lastMigration, unreplicatedIn } from "./unreplicated.ts";

/** Why the holds stay for now. */
type Pending = Pick<HeldGuest, "state" | "reason">;

/**
 * Decides what becomes of the holds on one guest's volumes on one node. `cluster` must be current: see
 * `hasCurrentFiles`. `ending` is a record that the caller is about to close. There are three outcomes:
 *
 * - Nothing would be lost, so the holds are released, and the result is undefined.
 * - The node has data that the guest's current node lacks. This opens a failover record with this node as its keeper, and
 *   the service in service.ts saves the data as it does after `tailmox takeover`.
 * - That cannot be decided yet, so the holds stay.
 */
export async function reconcile(
  cluster: ClusterConfig,
  node: Host,
  guest: string,
  pools: readonly string[],
  ending?: Failover,
): Promise<Pending | undefined> {
  const open = (await readRecords(cluster.here)).takeovers.filter(
    (one) => one.guest === guest && isOpen(one),
  );
  const setup = cluster.homes.has(guest) ? await readSetup(cluster, guest) : undefined;
  const isOwn = setup?.home === node.name;
  const record = open.find(
    (one) => (isOwn || one.lost === node.name) && !(ending && nameOf(one) === nameOf(ending)),
  );
  if (record) return { state: "saving", reason: `the changes on ${record.lost} have not been saved yet` };
  // A pool that the guest uses must be there on both nodes: one that is not imported would look like lost disks.
  const used = pools.filter((pool) => setup?.pools.includes(pool));
  const otherPools = [...new Set([...pools, ...otherPoolsOf(cluster, used)])].filter(
    (one) => !used.includes(one),
  );
  const scope = { guest, pools: used, otherPools };
  return setup && isOwn
    ? releaseOwn(cluster, node, setup, scope)
    : compare(cluster, node, setup, scope, open);
}

/**
 * Having quorum does not prove that the guest is still ours: a node with a replica may have failed it over with a quorum
 * of its own. So each of them has to agree first, unless it is expected to be off.
 */
async function releaseOwn(
  cluster: ClusterConfig,
  node: Host,
  { id, ha }: GuestSetup,
  scope: Scope,
): Promise<Pending | undefined> {
  const { here, members } = cluster;
  if (ha !== undefined && isFencing((await here.text(HA_MEMORY)) ?? "", node.name))
    return waiting("HA is about to recover the guest on another node");
  const mayBeOff = parsePlannedAbsence((await here.text(PLANNED_ABSENCE_FILE)) ?? "").map(
    ({ link0 }) => link0,
  );
  const targets = jobsOf(cluster, id).map((job) => targetOf(job, node.name));
  for (const name of targets.filter((one) => members.has(one) && one !== node.name)) {
    if (!(await isOnline(here, name))) {
      if (mayBeOff.includes(members.get(name) ?? "")) continue;
      return waiting(`${name} is offline, and the guest may have been started there from its replica`);
    }
    const peer = await reach(cluster, name);
    if ((await readGuestNumbers(peer)).get(id) !== node.name || !(await isIdle(peer, id, 0)))
      return waiting(`${name} still treats the guest as its own`);
  }
  await endImports(node, [id]);
  await deletePins(node, scope);
  return undefined;
}

/** `setup` is undefined for a guest that has been deleted. */
async function compare(
  cluster: ClusterConfig,
  node: Host,
  setup: GuestSetup | undefined,
  scope: Scope,
  open: readonly Failover[],
): Promise<Pending | undefined> {
  const { guest } = scope;
  if (setup && !(await isOnline(cluster.here, setup.home)))
    return waiting(`its node ${setup.home} is offline`);
  const home = setup && (await reach(cluster, setup.home));
  if (home && (await readGuestNumbers(home)).get(guest) !== home.name)
    return waiting("the guest is changing nodes");
  const isMigrating = setup?.settings.get("lock") === "migrate";
  // During a migration the process on this node is its other end. A lock that a crash left behind is no reason to wait.
  if (home && isMigrating && !((await isIdle(home, guest, 0)) && (await isIdle(node, guest, 0))))
    return waiting("the guest is migrating");
  const ranTwice = home !== undefined && !isMigrating && (await stopStray(node, guest));
  await pin(node, scope);

  const volumes = await readVolumes(node, scope);
  const live: Datasets = home ? await readVolumes(home, scope) : new Map();
  const job = setup && jobsOf(cluster, guest).find((one) => targetOf(one, setup.home) === node.name);
  const evidence = await readEvidence(cluster, { node, home, job, volumes, live, guest });
  const differing: Dataset[] = [];
  for (const volume of volumes.values()) {
    const found = unreplicatedIn(volume, live.get(volume.name), evidence);
    if (found === "nothing") continue;
    if (found === "whole disk" || (await hasChangedFiles(node, volume, live))) differing.push(volume);
  }
  if (differing.length === 0 && !ranTwice) {
    await deletePins(node, scope);
    if (home && job) await retryFailedJob(home, job, node.name);
    return undefined;
  }
  const isEnabled = (one: Section) => !isOn(one, "disable") || open.some(({ jobs }) => jobs.includes(one.id));
  await openRecord(cluster.here, {
    ...scope,
    ...(await timesOf(node, differing, live, ranTwice)),
    lost: node.name,
    keeper: cluster.here.name,
    jobs: job && isEnabled(job) ? [job.id] : [],
    mustStart: false,
    stage: "saving",
    kept: [],
    detected: true,
    ...(ranTwice && { ranTwice }),
  });
  return { state: "saving", reason: `the changes on ${node.name} have not been saved yet` };
}

interface Compared {
  readonly guest: string;
  readonly node: Host;
  readonly home: Reader | undefined;
  readonly job: Section | undefined;
  readonly volumes: Datasets;
  readonly live: Datasets;
}

const TASK_LISTS = ["index.1", "index", "active"].map((name) => `/var/log/pve/tasks/${name}`);

async function readEvidence(cluster: ClusterConfig, compared: Compared): Promise<Evidence> {
  const { guest, node, home, job, volumes, live } = compared;
  const [state, tasks, attached] = await Promise.all([
    home && job && jobState(home, guest, node.name),
    // Without these lists there is no evidence of a migration, so the data is saved.
    node.run(["grep", "-E", "-hs", `:(qmigrate|qmstart):${guest}:`, ...TASK_LISTS], { timeoutMs: 60_000 }),
    readAttached(cluster, guest, volumes, live),
  ]);
  return {
    job: job && { id: job.id, lastSync: state?.last_sync ?? 0 },
    migration: lastMigration(tasks.stdout),
    attached,
  };
}

async function jobState(home: Reader, guest: string, target: string) {
  return parseReplicationState((await home.text(REPLICATION_STATE)) ?? "").find((one) =>
    isSame(one, { guest, target }),
  );
}

/**
 * Mounting or reading a container's replica writes to it without changing a file. Anything but an empty `zfs diff` counts
 * as a change.
 */
async function hasChangedFiles(node: Reader, volume: Dataset, live: Datasets): Promise<boolean> {
  const base = commonSnapshot(volume, live.get(volume.name));
  const last = volume.snapshots.at(-1);
  if (!base || !last || !isPin(last) || volume.written > 0 || !/\/subvol-[^/]+$/.test(volume.name))
    return true;
  // A snapshot in between may have files that were deleted again.
  const later = volume.snapshots.slice(volume.snapshots.indexOf(base) + 1);
  if (later.some((one) => !isPin(one) && one.written > 0)) return true;
  const { exitCode, stdout } = await node.run(
    ["zfs", "diff", "-H", `${volume.name}@${base.name}`, `${volume.name}@${last.name}`],
    { timeoutMs: 60_000 },
  );
  return exitCode !== 0 || stdout !== "";
}

/** Estimates the period in which the data was written. */
async function timesOf(node: Reader, differing: readonly Dataset[], live: Datasets, ranTwice: boolean) {
  const takenMs = clock.now();
  const shared = differing.map((volume) => {
    const guids = live.get(volume.name)?.snapshots.map(({ guid }) => guid) ?? [];
    return 1000 * Math.max(0, ...volume.snapshots.filter(({ guid }) => guids.includes(guid)).map(runTime));
  });
  const times = { takenMs, copiedMs: Math.min(takenMs, ...shared.filter((ms) => ms > 0)) };
  if (ranTwice) return { ...times, endedMs: takenMs };
  const isReplica = differing.every((one) => writtenSince(one, one.snapshots.findLast(isOfJob)) === 0);
  const endedMs = isReplica
    ? Math.max(times.copiedMs, ...differing.map(lastSyncMs))
    : await lastSignOfLife(node, times);
  return { ...times, endedMs };
}

async function openRecord(here: Host, record: Failover): Promise<void> {
  await editRecords(
    here,
    `note unreplicated data of guest ${record.guest} on ${record.lost}`,
    ({ takeovers }) => {
      // A record's name ends with the second in which it was made, and must not be that of another one.
      let { takenMs } = record;
      while (takeovers.some((one) => nameOf(one) === nameOf({ ...record, takenMs }))) takenMs += 1_000;
      const isKnown = takeovers.some(
        (one) =>
          one.guest === record.guest && one.lost === record.lost && isOpen(one) && one.stage !== "saved",
      );
      return { takeovers: isKnown ? takeovers : [...takeovers, { ...record, takenMs }] };
    },
  );
  await switchJobs(here, record.jobs, "disable");
}

/** A run that failed at the hold, or while the node was off, would otherwise be retried only after up to 30 minutes. */
async function retryFailedJob(home: Host, job: Section, target: string): Promise<void> {
  const guest = job.id.split("-")[0] ?? "";
  if (isOn(job, "disable") || !(await isIdle(home, guest, 10))) return;
  if (((await jobState(home, guest, target))?.fail_count ?? 0) > 0)
    await change(home, ["pvesr", "schedule-now", job.id]);
}

/** Whether no replication run and no migration of the guest is under way on a node; each holds this lock. */
async function isIdle(node: Host, guest: string, waitS: number): Promise<boolean> {
  const script = '[ ! -e "$1" ] || flock -w "$2" "$1" true';
  const lock = `/var/lock/pve-manager/pve-migrate-${guest}`;
  const { exitCode } = await node.change({ what: `sh -c flock ${lock}`, undo: "nothing" }, (writer) =>
    writer.run(["sh", "-c", script, "tailmox", lock, String(waitS)], { timeoutMs: 60_000 }),
  );
  return exitCode === 0;
}

function waiting(reason: string): Pending {
  return { state: "waiting", reason };
}
