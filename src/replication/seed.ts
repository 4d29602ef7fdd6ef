import { stat, statfs } from "node:fs/promises";
import { join } from "node:path";
import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { size } from "../format.ts";
import type { Host } from "../host/host.ts";
import { assertNotStopped } from "../host/interrupt.ts";
import type { Plan, Step } from "../host/step.ts";
import { holdServicePart } from "../parts/holds.ts";
import { partSteps } from "../parts/steps.ts";
import type { ClusterConfig, PveNode } from "../pve/nodes.ts";
import type { ReplicaId } from "../pve/replication/jobs.ts";
import { commandOf } from "../state/records/initial-syncs.ts";
import { driver } from "../storage/disks.ts";
import { bytesOf, type ReplicaFacts, type SeedStream } from "../storage/replicas.ts";
import { paced } from "../storage-tools/pipe.ts";
import { isComplete, readParts, writeParts } from "./parts.ts";
import {
  assertTargetCapacity,
  missingBytes,
  type PlannedSync,
  sourcesOf,
  syncNotes,
  thinServiceSteps,
} from "./plan.ts";
import { enqueue, readQueue } from "./queue.ts";

/** Plans to write the initial syncs to a removable disk on the guests' own node. Throws E_COPY_DISK. */
export async function planSeedTo(
  cluster: Cluster,
  config: ClusterConfig,
  planned: readonly PlannedSync[],
  mountPoint: string,
): Promise<Plan> {
  const { here } = cluster;
  for (const { facts } of planned) assertCanBeSeeded(here, facts);
  const [own, root] = await Promise.all([stat(mountPoint).catch(() => undefined), stat("/")]);
  if (!own?.isDirectory() || own.dev === root.dev) {
    throw refusal(
      `no disk is mounted at ${mountPoint}`,
      "that path is not a directory, or it is on the system disk",
      `on ${here.name}: mount DEVICE ${mountPoint}`,
    );
  }
  const { bavail, bsize } = await statfs(mountPoint);
  let needed = 0;
  for (const { sync } of planned)
    needed += Math.max(0, sync.totalBytes - (await bytesIn(folderOf(mountPoint, sync))));
  if (needed > bavail * bsize) {
    throw refusal(
      `${mountPoint} has ${size(bavail * bsize)} free, but ${size(needed)} is needed`,
      "the disk is too small for these guests",
      "use a larger disk, or seed fewer guests at a time",
    );
  }
  if (planned.length === 0) return { title: "Plan", steps: [], losses: [] };
  const steps = [
    ...(await partSteps(holdServicePart, [here], [here])),
    ...(await thinServiceSteps(planned.map(({ facts }) => facts))),
    ...planned.map((one) => writeStep(cluster, config, one, mountPoint)),
  ];
  const readable =
    "!! Anyone who has the disk can read the guests' data, unless you have encrypted the disk.";
  return { title: "Plan", steps, losses: [readable, ...syncNotes(planned)] };
}

function assertCanBeSeeded(here: Host, { guest, source, disks }: ReplicaFacts): void {
  if (source.name !== here.name) {
    throw refusal(
      `${guest.title} is on ${source.name}`,
      "the seed disk must be written on the node that has the guest",
      `attach the disk to ${source.name}, and run this command there`,
    );
  }
  if (disks.some((one) => one.isEncrypted)) {
    throw refusal(
      `${guest.title} is encrypted`,
      "its data would be written to the seed disk unencrypted",
      "replicate it over the network, without --seed-to",
    );
  }
}

function writeStep(
  cluster: Cluster,
  config: ClusterConfig,
  { facts: before, sync }: PlannedSync,
  mountPoint: string,
): Step {
  const { here } = cluster;
  return {
    name: `guest ${sync.guest}`,
    title: `write ${before.guest.title} (${size(sync.totalBytes)}) to ${folderOf(mountPoint, sync)}, and verify it`,
    usually: "depends on the disk",
    do: async (_, onProgress) => {
      await enqueue(here, [{ ...sync, stage: "by disk" }]);
      await before.beginSeed();
      const facts = await driver.readReplica(cluster, config, sync);
      const streams = facts.seedStreams().flat();
      await enqueue(here, [{ ...sync, stage: "by disk", sent: streams.map(({ guid }) => guid) }]);
      const [written, checked] = [
        counter("written", streams, onProgress),
        counter("verified", streams, onProgress),
      ];
      for (const stream of streams) {
        const folder = folderOf(mountPoint, sync, stream);
        await here.change({ what: `write ${folder}`, undo: `rm -r ${folder}` }, async (writer) => {
          await writeParts(writer, folder, paced(stream.read(writer), undefined, written));
          const damaged = async (path: string) => {
            await writer.remove(path);
            return damage(path, "run the same command again, or use another disk");
          };
          for await (const part of readParts(folder, damaged)) checked(part.length);
        });
      }
      return "written and verified";
    },
  };
}

/**
 * Plans to import a seed disk on the target node. The names of datasets and snapshots come from the other nodes' queues
 * and pools, and never from the disk. Throws E_COPY_DISK.
 */
export async function planSeedFrom(cluster: Cluster, mountPoint: string): Promise<Plan> {
  const { here } = cluster;
  const config = await cluster.config();
  const planned: PlannedSync[] = [];
  const folders = await here.list(join(mountPoint, FOLDER));
  const seeded = [...config.homes].filter(([guest]) => folders.includes(`${guest}-to-${here.name}`));
  for (const name of new Set(seeded.map(([, owner]) => owner))) {
    for (const sync of await readQueue(await cluster.node(name))) {
      if (
        sync.stage !== "by disk" ||
        sync.cancelled ||
        sync.target !== here.name ||
        !seeded.some(([guest]) => guest === sync.guest)
      )
        continue;
      const facts = await driver.readReplica(cluster, config, sync);
      await facts.assertSafe(sync);
      planned.push({ facts, sync });
    }
  }
  if (planned.length === 0) {
    const likely =
      "the disk is not mounted there, was written for another node, or has already been imported";
    throw refusal(
      `${mountPoint} has no seed data that ${here.name} is waiting for`,
      likely,
      "tailmox replicate shows which guests are waiting for a seed disk",
    );
  }
  await assertTargetCapacity(
    cluster,
    here.name,
    planned.map(({ facts }) => facts),
  );
  const sources = sourcesOf(planned)
    .map(({ name }) => name)
    .join(", ");
  const steps = await Promise.all(planned.map((one) => importStep(here, one, mountPoint)));
  return {
    title: "Plan",
    steps: [
      ...(await partSteps(holdServicePart, [here])),
      ...(await thinServiceSteps(planned.map(({ facts }) => facts))),
      ...steps,
    ],
    losses: [
      `Afterwards, the changes since the disk was written are sent from ${sources}. The disk is not modified.`,
    ],
  };
}

async function importStep(here: PveNode, { facts, sync }: PlannedSync, mountPoint: string): Promise<Step> {
  const streams: SeedStream[] = [];
  for (const ofDisk of facts.seedStreams()) {
    for (const stream of ofDisk) {
      if (!(await isComplete(here, folderOf(mountPoint, sync, stream)))) break;
      streams.push(stream);
    }
  }
  const bytes = bytesOf(streams);
  const rest = Math.max(0, missingBytes(facts) - bytes);
  const damaged = async (path: string) =>
    damage(path, `the data imported so far is kept. To send the rest over the network: ${commandOf(sync)}`);
  return {
    name: `guest ${sync.guest}`,
    title: `import ${size(bytes)} of ${facts.guest.title}, which leaves ${size(rest)} to send over the network`,
    usually: "depends on the disk",
    do: async (_, onProgress) => {
      const read = counter("imported", streams, onProgress);
      for (const stream of streams)
        await stream.write(paced(readParts(folderOf(mountPoint, sync, stream), damaged), undefined, read));
      await enqueue(facts.source, [{ ...sync, stage: "queued", leftBytes: Math.min(rest, sync.totalBytes) }]);
      return "imported";
    },
  };
}

const FOLDER = "tailmox-copy";

function folderOf(mountPoint: string, { guest, target }: ReplicaId, stream?: SeedStream): string {
  return join(mountPoint, FOLDER, `${guest}-to-${target}`, stream?.guid ?? "");
}

async function bytesIn(folder: string): Promise<number> {
  const paths = await Array.fromAsync(new Bun.Glob("*/*").scan({ cwd: folder, absolute: true })).catch(
    () => [],
  );
  return paths.reduce((sum, path) => sum + Bun.file(path).size, 0);
}

/** Returns a callback that reports progress, and that lets Ctrl-C end a step which may take hours. */
function counter(
  what: string,
  streams: readonly SeedStream[],
  onProgress: (message: string) => void,
): (bytes: number) => void {
  let [done, shown] = [0, -1];
  return (bytes) => {
    assertNotStopped();
    done += bytes;
    const percent = Math.min(100, Math.floor((100 * done) / bytesOf(streams)));
    if (percent !== shown) onProgress(`${percent} % ${what}`);
    shown = percent;
  };
}

function damage(path: string, fix: string): UserError {
  return new UserError("E_COPY_FAILED", `${path} is damaged or missing`, {
    likely: "the disk or its cable is faulty",
    fix,
  });
}

function refusal(what: string, likely: string, fix: string): UserError {
  return new UserError("E_COPY_DISK", what, { likely, fix });
}
