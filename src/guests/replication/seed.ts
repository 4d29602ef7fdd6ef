import { stat, statfs } from "node:fs/promises";
import { join } from "node:path";
import { UserError } from "../../errors.ts";
import { size } from "../../format.ts";
import type { Host } from "../../host/host.ts";
import { assertNotStopped } from "../../host/interrupt.ts";
import type { Plan, Step } from "../../host/step.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { reach } from "../../pve/nodes.ts";
import { commandOf } from "../../pve/state/initial-syncs.ts";
import { protectionSteps } from "../../pve/zfs/protection.ts";
import { endReceiver, receiver } from "../../pve/zfs/zfs.ts";
import type { Stream } from "./compare.ts";
import { type CopyFacts, type Pair, readReplicaFacts } from "./facts.ts";
import { pauseJob } from "./hand-over.ts";
import { isWhole, readParts, writeParts } from "./parts.ts";
import { feed, outputOf, paced } from "./pipe.ts";
import { type Found, type Planned, type Request, remarks, sourcesOf } from "./plan.ts";
import { enqueue, readQueue } from "./queue.ts";
import { assertCapacity, assertOnlyCopies, needsOf } from "./refusals.ts";
import { dropPart, missingBytes, ownSnapshots, streamsOf, takeSnapshot } from "./snapshots.ts";

/** On the guests' host: writes their first copies to a disk. Changes nothing. Throws E_COPY_DISK. */
export async function planByDisk(
  cluster: ClusterConfig,
  { planned }: Found,
  request: Request,
  disk: string,
): Promise<Plan> {
  const { here } = cluster;
  for (const { facts } of planned) assertCanBeCarried(here, facts);
  const [own, root] = await Promise.all([stat(disk).catch(() => undefined), stat("/")]);
  if (!own?.isDirectory() || own.dev === root.dev) {
    throw refusal(
      `no disk is mounted at ${disk}`,
      "that path is not a directory, or it is on the system disk",
      `on ${here.name}: mount DEVICE ${disk}`,
    );
  }
  const { bavail, bsize } = await statfs(disk);
  let needed = 0;
  for (const { copy } of planned)
    needed += Math.max(0, copy.totalBytes - (await bytesIn(folderOf(disk, copy))));
  if (needed > bavail * bsize) {
    throw refusal(
      `${disk} has ${size(bavail * bsize)} free, but ${size(needed)} is needed`,
      "the disk is too small for these guests",
      "use a larger disk, or seed fewer guests at a time",
    );
  }
  if (planned.length === 0) return { title: "Plan", steps: [], losses: [] };
  const steps = [
    ...(await protectionSteps([here], [here])),
    ...planned.map((one) => writeStep(cluster, one, disk)),
  ];
  const readable =
    "!! Anyone who has the disk can read the guests' data, unless you have encrypted the disk.";
  return { title: "Plan", steps, losses: [readable, ...remarks(planned, request)] };
}

function assertCanBeCarried(here: Host, { guest, source, disks }: CopyFacts): void {
  if (source.name !== here.name) {
    throw refusal(
      `${guest.title} is on ${source.name}`,
      "the seed disk must be written on the node that has the guest",
      `attach the disk to ${source.name}, and run this command there`,
    );
  }
  if (disks.some((one) => one.here.key !== undefined)) {
    throw refusal(
      `${guest.title} is encrypted`,
      "its data would be written to the seed disk unencrypted",
      "replicate it over the network, without --seed-to",
    );
  }
}

function writeStep(cluster: ClusterConfig, { facts: before, copy }: Planned, disk: string): Step {
  const { here } = cluster;
  return {
    name: `guest ${copy.guest}`,
    title: `write ${before.guest.title} (${size(copy.totalBytes)}) to ${folderOf(disk, copy)}, and verify it`,
    usually: "depends on the disk",
    check: async () => false,
    do: async (_, doing) => {
      await enqueue(here, [{ ...copy, stage: "by disk" }]);
      await pauseJob(before);
      for (const one of before.disks)
        if (ownSnapshots(before, one).length === 0) await takeSnapshot(before, one);
      const facts = await readReplicaFacts(cluster, copy);
      const streams = facts.disks.flatMap((one) => streamsOf(facts, one));
      await enqueue(here, [{ ...copy, stage: "by disk", sent: streams.map(({ guid }) => guid) }]);
      const [written, checked] = [counter("written", streams, doing), counter("verified", streams, doing)];
      for (const stream of streams) {
        const folder = folderOf(disk, copy, stream);
        await here.change({ what: `write ${folder}`, undo: `rm -r ${folder}` }, async (writer) => {
          const output = outputOf({ host: here, argv: ["zfs", "send", ...stream.words] });
          await writeParts(writer, folder, paced(output, undefined, written));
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
 * On the target: reads in what other members have written for it. Names come from their queues and pools, never from the
 * disk. Changes nothing. Throws E_COPY_DISK.
 */
export async function planFromDisk(cluster: ClusterConfig, disk: string): Promise<Plan> {
  const { here } = cluster;
  const planned: Planned[] = [];
  const folders = await here.list(join(disk, FOLDER));
  const homes = [...cluster.homes].filter(([guest]) => folders.includes(`${guest}-to-${here.name}`));
  for (const name of new Set(homes.map(([, home]) => home))) {
    for (const copy of await readQueue(await reach(cluster, name))) {
      if (
        copy.stage !== "by disk" ||
        copy.target !== here.name ||
        !homes.some(([guest]) => guest === copy.guest)
      )
        continue;
      const facts = await readReplicaFacts(cluster, copy);
      assertOnlyCopies(facts, copy);
      planned.push({ facts, copy });
    }
  }
  if (planned.length === 0) {
    const likely =
      "the disk is not mounted there, was written for another node, or has already been imported";
    throw refusal(
      `${disk} has no seed data that ${here.name} is waiting for`,
      likely,
      "tailmox replicate shows which guests are waiting for a seed disk",
    );
  }
  const onTarget = new Map(planned.flatMap(({ facts }) => [...facts.onTarget]));
  assertCapacity(
    here.name,
    onTarget,
    planned.flatMap(({ facts }) => needsOf(facts)),
  );
  const sources = sourcesOf(planned)
    .map(({ name }) => name)
    .join(", ");
  const steps = await Promise.all(planned.map((one) => readStep(here, one, disk)));
  return {
    title: "Plan",
    steps: [...(await protectionSteps([here])), ...steps],
    losses: [
      `Afterwards, the changes since the disk was written are sent from ${sources}. The disk is not modified.`,
    ],
  };
}

async function readStep(here: Host, { facts, copy }: Planned, disk: string): Promise<Step> {
  const streams: Stream[] = [];
  for (const one of facts.disks) {
    for (const stream of streamsOf(facts, one)) {
      if (!(await isWhole(here, folderOf(disk, copy, stream)))) break;
      streams.push(stream);
    }
  }
  const bytes = bytesOf(streams);
  const rest = Math.max(0, facts.disks.reduce((sum, one) => sum + missingBytes(one), 0) - bytes);
  const damaged = async (path: string) =>
    damage(path, `the data imported so far is kept. To send the rest over the network: ${commandOf(copy)}`);
  return {
    name: `guest ${copy.guest}`,
    title: `import ${size(bytes)} of ${facts.guest.title}, which leaves ${size(rest)} to send over the network`,
    usually: "depends on the disk",
    check: async () => false,
    do: async (_, doing) => {
      // Only `zfs send` can start in the middle of a stream.
      for (const dataset of new Set(streams.map((one) => one.dataset))) {
        await endReceiver(here, dataset);
        await dropPart(here, facts.onTarget.get(dataset));
      }
      const read = counter("imported", streams, doing);
      for (const stream of streams) {
        const parts = paced(readParts(folderOf(disk, copy, stream), damaged), undefined, read);
        await here.change(
          {
            what: `receive ${stream.words.at(-1)}`,
            undo: "tailmox replicate --remove (deletes the replica)",
          },
          () => feed({ host: here, argv: receiver(stream.dataset) }, parts),
        );
      }
      await enqueue(facts.source, [{ ...copy, stage: "queued", leftBytes: Math.min(rest, copy.totalBytes) }]);
      return "imported";
    },
  };
}

const FOLDER = "tailmox-copy";

function folderOf(disk: string, { guest, target }: Pair, stream?: Stream): string {
  return join(disk, FOLDER, `${guest}-to-${target}`, stream?.guid ?? "");
}

async function bytesIn(folder: string): Promise<number> {
  const paths = await Array.fromAsync(new Bun.Glob("*/*").scan({ cwd: folder, absolute: true })).catch(
    () => [],
  );
  return paths.reduce((sum, path) => sum + Bun.file(path).size, 0);
}

function bytesOf(streams: readonly Stream[]): number {
  return streams.reduce((sum, { bytes }) => sum + bytes, 0);
}

/** Shows progress, and lets Ctrl-C end a step of hours. */
function counter(
  what: string,
  streams: readonly Stream[],
  doing: (words: string) => void,
): (bytes: number) => void {
  let [done, shown] = [0, -1];
  return (bytes) => {
    assertNotStopped();
    done += bytes;
    const percent = Math.min(100, Math.floor((100 * done) / bytesOf(streams)));
    if (percent !== shown) doing(`${percent} % ${what}`);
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
