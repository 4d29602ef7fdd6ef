/** On ZFS, tailmox sends the initial sync, because Proxmox's first run cannot resume. Proxmox's job does the rest. */

import type { Cluster } from "../../cluster/cluster.ts";
import { obstacleOf, throwAll } from "../../errors.ts";
import type { Step } from "../../host/step.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import type { ReplicaId } from "../../pve/replication/jobs.ts";
import { type JobSettings, updateArgs } from "../../pve/replication/replication.ts";
import { guestOfDisk, poolOf } from "../../storage-tools/volume-names.ts";
import { commonSnapshot, type Stream, unsentBytes } from "../../storage-tools/zfs/compare.ts";
import type { Datasets } from "../../storage-tools/zfs/datasets.ts";
import { parseJobSnapshot } from "../../storage-tools/zfs/names.ts";
import {
  type Replica,
  type ReplicaFacts,
  type ReplicaReader,
  type SeedStream,
  UNDO_SYNC,
} from "../replicas.ts";
import { abortReceive } from "./send.ts";
import { readZfsReplica, withDisks, type ZfsReplica } from "./sync/facts.ts";
import {
  assertNoLeftovers,
  assertOnlyReplicas,
  assertStaysEncrypted,
  missingTemplates,
} from "./sync/refusals.ts";
import { ownSnapshots, pauseJob, streamsOf, takeSnapshot } from "./sync/snapshots.ts";

export async function readReplica(cluster: Cluster, config: ClusterConfig, id: ReplicaId): Promise<Replica> {
  return asReplica(cluster, await readZfsReplica(cluster, config, id));
}

function asReplica(cluster: Cluster, facts: ZfsReplica): Replica {
  const { guest, source, target, disks, onSource, onTarget, lastSync } = facts;
  return {
    ...facts,
    jobKind: "zfs",
    notes: [],
    assertSupported: async () => undefined,
    unsent: guest.volumes.map(({ dataset }) => ({
      dataset,
      bytes: unsentBytes(onSource.get(dataset), onTarget.get(dataset)),
    })),
    missingTemplates: () => missingTemplates(facts),
    async assertSafe(sync) {
      if (sync.isAutomatic && sync.sent.length === 0) assertNoLeftovers(facts);
      throwAll([
        await obstacleOf(() => assertOnlyReplicas(facts, sync)),
        await obstacleOf(() => assertStaysEncrypted(facts)),
      ]);
    },
    settingsSteps: (settings) => settingsSteps(cluster, facts, settings),
    async beginSeed() {
      await pauseJob(cluster, facts);
      for (const disk of disks) if (ownSnapshots(facts, disk).length === 0) await takeSnapshot(facts, disk);
    },
    seedStreams: () => disks.map((disk) => streamsOf(facts, disk).map((one) => asSeed(facts, one))),
    reverse: () => cluster.replication.reverse(target, { guest: guest.id, target: source.name }, lastSync),
  };
}

function asSeed({ source, target }: ZfsReplica, stream: Stream): SeedStream {
  return {
    ...stream,
    read: () => source.zfs.send(stream),
    async write(input) {
      // A partly received stream is discarded, because only `zfs send` can start in the middle of one.
      await abortReceive(target.zfs, stream.dataset);
      await target.zfs.receive(stream.dataset, input, {
        what: `receive ${stream.snapshot}`,
        undo: UNDO_SYNC,
      });
    },
  };
}

export function replicaReader(cluster: Cluster, source: PveNode, volumes: readonly string[]): ReplicaReader {
  // The parent of each name is listed too, which brings the size of the whole pool.
  const names = [...new Set([...volumes, ...volumes.map((name) => `${poolOf(name)}/-`)])];
  const list = async (target: PveNode) => ({ target, onTarget: await target.zfs.datasets(names) });
  const targets = new Map<string, ReturnType<typeof list>>();
  let own: Promise<Datasets> | undefined;
  return async (guest, name) => {
    own ??= source.zfs.datasets(names);
    const listing = targets.get(name) ?? cluster.node(name).then(list);
    targets.set(name, listing);
    const [onSource, other] = await Promise.all([own, listing]);
    return asReplica(cluster, withDisks({ guest, source, onSource, ...other, job: undefined, lastSync: 0 }));
  };
}

function settingsSteps(cluster: Cluster, { source, job }: ReplicaFacts, settings: JobSettings): Step[] {
  if (!job || updateArgs(settings).length === 0) return [];
  const step: Step = {
    name: `job ${job.id}`,
    title: `pvesr update ${job.id} ${updateArgs(settings).join(" ")}`,
    usually: "usually 3 s",
    do: () => cluster.replication.update(source, job.id, settings).then(() => "updated"),
  };
  return [step];
}

/**
 * A replica is this guest's only if it shares a snapshot with its disk. The snapshots are renamed too, because a job
 * deletes only those with its own ID (docs/dev/facts/zfs.md#what-proxmox-can-build-on).
 */
export async function renumber(home: PveNode, nodes: readonly PveNode[], old: string, renamed: string) {
  const [from = "", to = ""] = [old, renamed].map(guestOfDisk);
  const own = (await home.zfs.selected([renamed])).get(renamed);
  for (const { zfs } of [...nodes, home]) {
    const there = await zfs.selected([old, renamed]);
    const replica = there.get(renamed) ?? there.get(old);
    if (!replica || !commonSnapshot(replica, own)) continue;
    if (replica.name === old) await zfs.rename(old, renamed);
    for (const { name } of replica.snapshots)
      if (parseJobSnapshot(name)?.job.startsWith(`${from}-`))
        await zfs.rename(`${renamed}@${name}`, `${renamed}@${name.replace(from, to)}`);
  }
}
