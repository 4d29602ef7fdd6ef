/** On LVM-thin, an initial sync is an ordinary sync (run.ts) that the queue runs before the job exists. */

import { dirname } from "node:path/posix";
import { pauseJobs, resumeJobs } from "../../activity/pauses.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { throwAll, UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Step } from "../../host/step.ts";
import { type GuestSetup, readSetup } from "../../pve/guests/guest.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { findJob, type ReplicaId, type ReplicationJob } from "../../pve/replication/jobs.ts";
import type { JobSettings } from "../../pve/replication/replication.ts";
import type { QueuedSync } from "../../pve/replication/thin-state.ts";
import type { InitialSync } from "../../state/records/initial-syncs.ts";
import { formatRate } from "../../state/uplinks.ts";
import { wholeStream } from "../../storage-tools/lvm/transfer.ts";
import type { Usages } from "../../storage-tools/pool.ts";
import { THIN_PREFIX } from "../../storage-tools/volume-names.ts";
import { nameOnTarget } from "../names.ts";
import {
  GivingWayError,
  noteProgress,
  type Replica,
  type ReplicaReader,
  type SeedStream,
  type SyncControl,
  union,
} from "../replicas.ts";
import { type ReplicatedGuest, readReplicatedGuest } from "../replicated-guest.ts";
import { allOf } from "./follow.ts";
import { usedIn } from "./holdings.ts";
import { findIrreplaceable, saveReplica } from "./last-replica.ts";
import { identityOf } from "./layout.ts";
import { readPair, type Side, sideOf } from "./pair.ts";
import { choosePools, readPlacedPair } from "./places.ts";
import type { ThinNode } from "./pools.ts";
import { assertSafeKernels, assertWithinLimits, thinNotes } from "./refusals.ts";
import { findUnsent, syncOnce, takeFor } from "./run.ts";
import { receiveSeed } from "./send.ts";
import { lvOf, readStore, type Store } from "./store.ts";
import { noVolume } from "./take.ts";
import { assertPlanned, dataBytes, planRoom } from "./thin-space.ts";
import { hasTurn, queuedSync } from "./turn.ts";

export async function readReplica(cluster: Cluster, config: ClusterConfig, id: ReplicaId): Promise<Replica> {
  const guest = await readReplicatedGuest(config, id);
  const { guest: setup, source, target } = await readPair(cluster, id);
  const job = findJob(config, id);
  const state = job && (await cluster.replication.state(source.node, id));
  // The state of a job does not follow a guest that Proxmox migrates.
  const lastSync = state?.last_sync || Math.floor((target.replica?.timeMs ?? 0) / 1000);
  return asReplica(cluster, { guest, setup, source, target, job, lastSync });
}

export function replicaReader(cluster: Cluster, home: PveNode): ReplicaReader {
  const stores = new Map<string, Promise<readonly [PveNode, Store]>>();
  const side = async (name: string, guest: string) => {
    const read =
      stores.get(name) ?? cluster.node(name).then(async (node) => [node, await readStore(node)] as const);
    stores.set(name, read);
    return sideOf(...(await read), guest);
  };
  return async (guest, name) => {
    const [source, target] = await Promise.all([side(home.name, guest.id), side(name, guest.id)]);
    const setup = await readSetup(await cluster.config(), guest.id);
    return asReplica(cluster, { guest, setup, source, target, job: undefined, lastSync: 0 });
  };
}

interface Facts {
  readonly guest: ReplicatedGuest;
  readonly setup: GuestSetup;
  readonly source: Side;
  readonly target: Side;
  readonly job: ReplicationJob | undefined;
  readonly lastSync: number;
}

function asReplica(cluster: Cluster, facts: Facts): Replica {
  const { guest, setup, source, target, job, lastSync } = facts;
  const [from, to] = [source.node, target.node];
  const names = guest.volumes.map(({ dataset }) => dataset);
  throwAll([
    ...names
      .filter((name) => !source.store.volumes.has(name))
      .map((name) => noVolume(guest, from.name, name)),
    ...[...new Set(names.map(dirname))]
      .filter((pool) => !target.store.pools.has(pool))
      .map((pool) => noPool(to.name, pool)),
  ]);
  const isOnTarget = (name: string) =>
    target.replica?.disks.some(
      ({ volume, slot }) =>
        volume === name || setup.disks.some((one) => one.dataset === name && one.slot === slot),
    );
  const chosen = choosePools(setup, source, target);
  const volumes = guest.volumes.map((one) => ({
    ...one,
    targetStorage: chosen.get(one.dataset)?.id ?? one.targetStorage,
  }));
  const disks = volumes
    .filter(({ dataset }) => !job || !isOnTarget(dataset))
    .map((one) => ({ ...one, isEncrypted: false, missingBytes: missingOf(one.dataset) }));
  const unsent = volumes.map((one) => ({ dataset: nameOnTarget(one), bytes: missingOf(one.dataset) }));
  function missingOf(name: string): number {
    if (isOnTarget(name)) return 0;
    const begun = target.unfinished.flatMap((one) => one.disks).find(({ volume }) => volume === name);
    return Math.max(0, dataBytes(source.store, name) - (begun ? dataBytes(target.store, begun.lv.name) : 0));
  }
  return {
    ...{ guest: { ...guest, volumes }, job, lastSync, disks, source: from, target: to },
    jobKind: "thin",
    notes: thinNotes(setup),
    onSource: usagesOf(source.store),
    onTarget: usagesOf(target.store),
    unsent,
    // A linked clone does not depend on its template.
    missingTemplates: () => [],
    async assertSupported(mayRiskKernel) {
      if (!mayRiskKernel) await assertSafeKernels(from, to);
    },
    async assertSafe({ isAutomatic }) {
      if (isAutomatic) await assertSafeKernels(from, to);
      // The target's storages have no aliases before the first sync.
      const poolOf = ({ pools }: ThinNode, name: string) => pools.get(dirname(name));
      assertWithinLimits(guest.title, names, [
        ...names.flatMap((name) => poolOf(source.store, name) ?? []),
        ...unsent.flatMap(({ dataset }) => poolOf(target.store, dataset) ?? []),
      ]);
      const [purpose, snapshots] = [
        job ? "sync" : "replica",
        names.map((dataset) => ({ dataset, bytes: 0 })),
      ] as const;
      assertPlanned(
        from.name,
        await planRoom(from, snapshots, { purpose: job ? "next base" : purpose }, source.store),
      );
      assertPlanned(to.name, await planRoom(to, unsent, { purpose, poolOf }, target.store));
    },
    settingsSteps: (settings) => (job ? [settingsStep(cluster, from, job, settings)] : []),
    beginSeed: () => beginSeed(cluster, facts, names),
    seedStreams: () => seedStreams(facts, names),
    reverse: () => cluster.replication.reverse(to, { guest: guest.id, target: from.name }, lastSync),
  };
}

function noPool(node: string, pool: string): UserError {
  return new UserError(
    "E_COPY_STORAGE",
    `${node} lacks the thin pool of the storage "${pool.slice(THIN_PREFIX.length)}"`,
    {
      likely: "its disk is missing, or the node was installed without that pool",
      fix: `on ${node}: pvesm status; lvs. If it never had that pool, remove ${node} from the storage's nodes (Datacenter > Storage), and run the same command again`,
    },
  );
}

function usagesOf({ pools }: Store): Usages {
  return new Map(
    [...pools].map(([name, pool]) => [
      name,
      { used: usedIn(pool), available: pool.sizeBytes - usedIn(pool), reserved: 0, written: 0 },
    ]),
  );
}

async function beginSeed(
  cluster: Cluster,
  { guest, target, job }: Facts,
  names: readonly string[],
): Promise<void> {
  const id = { guest: guest.id, target: target.node.name };
  const busy = (likely: string) =>
    new UserError("E_COPY_GUEST", `${guest.title} cannot be seeded now`, {
      likely,
      fix: "wait for that to end, then run the same command again",
    });
  if (!(await pause(cluster, job))) throw busy("a sync or a migration of it is running");
  const pair = await readPlacedPair(cluster, id);
  const irreplaceable = await findIrreplaceable(pair);
  if (irreplaceable) await saveReplica(pair, irreplaceable);
  const version = findUnsent(pair.source, pair.target, names) ?? (await takeFor(pair, job?.id));
  if ("reason" in version) throw busy(version.reason);
}

/** The disks that the target has from an earlier sync follow over the network. */
function seedStreams({ source, target }: Facts, names: readonly string[]): SeedStream[][] {
  const version = findUnsent(source, target, names);
  if (!version) return [];
  const arrived = allOf(target).flatMap(({ disks, history }) => (history === version.history ? disks : []));
  return version.disks
    .filter((disk) => !arrived.some(({ volume, isPartial }) => volume === disk.volume && !isPartial))
    .map((disk) => [
      {
        guid: disk.guid,
        bytes: dataBytes(source.store, disk.volume),
        read: (writer) => wholeStream(source.node, writer, { ...lvOf(disk.lv), identity: identityOf(disk) }),
        write: (input) => receiveSeed(source.node, target.node, version, disk, input),
      },
    ]);
}

/** Returns whether the job, if there is one, has stopped running. */
async function pause(cluster: Cluster, job: ReplicationJob | undefined): Promise<boolean> {
  if (job?.isEnabled) await pauseJobs(cluster, [{ jobs: [job.id] }]);
  return !job || cluster.replication.isIdle(cluster.here, job.guest, 30);
}

export async function advanceSync(cluster: Cluster, sync: InitialSync, control: SyncControl) {
  const { here, replication } = cluster;
  const job = findJob(await cluster.config(), sync);
  if (job) await control.onJob();
  if (sync.stage !== "handing over")
    return (await pause(cluster, job)) ? sendRound(cluster, sync, control) : "waiting";
  if (!(await control.commit())) return "waiting";
  if (!job) {
    await replication.create(here, sync, "thin");
    return "advanced";
  }
  await replication.update(here, job.id, { schedule: sync.schedule, limitMbit: sync.limitMbit });
  await replication.run(here, job.id);
  await resumeJobs(cluster, [job.id]);
  console.log(
    `guest ${sync.guest}: initial sync to ${sync.target} complete; job ${job.id} keeps the replica up to date`,
  );
  return "ended";
}

/** The job knows no time window, so it takes over only after a short round, unless the guest writes too fast for one. */
const SHORT_ROUND_MS = 10 * 60_000;
const MAX_ROUNDS = 6;

/** The syncs that wait for another transfer. */
const queued = new WeakMap<InitialSync, QueuedSync>();

async function sendRound(cluster: Cluster, sync: InitialSync, control: SyncControl) {
  if (!(await hasTurn(cluster.here, sync, queued.get(sync)))) return "waiting";
  queued.delete(sync);
  sync.stage = "sending";
  let startedMs = clock.monotonic();
  let reason: string | undefined;
  const outcome = await syncOnce(cluster, sync, {
    kind: "current",
    mustStop: () => control.mustStop(),
    onQueued: (bytes, waitsFor) => void queued.set(sync, queuedSync(sync.guest, bytes, waitsFor)),
    onWait(why) {
      reason = why;
    },
    mayBegin({ id, disks }) {
      startedMs = clock.monotonic();
      sync.sent = union(sync.sent, [id]);
      sync.datasets = union(
        sync.datasets,
        disks.map(({ volume }) => volume),
      );
      return control.commit();
    },
    onProgress(sentBytes, leftBytes) {
      sync.leftBytes = leftBytes;
      sync.totalBytes = Math.max(sync.totalBytes, leftBytes);
      noteProgress(sync, sentBytes, clock.monotonic() - startedMs);
    },
  });
  if (reason) throw new GivingWayError(reason);
  if (typeof outcome === "string") return "waiting";
  sync.leftBytes = 0;
  if (clock.monotonic() - startedMs < SHORT_ROUND_MS || sync.sent.length >= MAX_ROUNDS)
    sync.stage = "handing over";
  return "advanced";
}

/** Proxmox's tools do not know these jobs, so asking for the replica again is how the owner enables and runs one. */
function settingsStep(cluster: Cluster, source: PveNode, job: ReplicationJob, settings: JobSettings): Step {
  const { schedule, limitMbit } = settings;
  const changes = [
    schedule && `the schedule "${schedule}"`,
    limitMbit && `a limit of ${formatRate(limitMbit)}`,
  ].filter(Boolean);
  return {
    name: `job ${job.id}`,
    title: `${job.isEnabled ? "run" : "enable and run"} job ${job.id}${changes.length > 0 ? `, from now on with ${changes.join(" and ")}` : ""}`,
    usually: "usually 3 s",
    async do() {
      await cluster.replication.update(source, job.id, settings);
      await resumeJobs(cluster, [job.id]);
      await cluster.replication.scheduleNow(source, job.id);
      return findJob(await cluster.config(), job)?.isEnabled
        ? "it runs in the background"
        : "it runs once tailmox's other work on the guest has ended";
    },
  };
}
