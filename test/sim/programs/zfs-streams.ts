import type { StreamingProcess } from "../../../src/host/host.ts";
import { bytesOnlyIn, rewrittenIn } from "../blocks.ts";
import { assertSpace, assertStreamFits, freeBytesOn, partialBytesOf } from "../pool-space.ts";
import { crossUplink, fillerOf } from "../uplink.ts";
import { Exit, type Program, type SimNode, type Snapshot, type Volume, type World } from "../world.ts";
import { addSnapshot, destroyVolume, parseArgs, pathOf, rollBack, snapshotOn, volumeOn } from "./zfs.ts";

/* `zfs send` and `zfs recv`. A stream has two chunks, so that it can break off in between (docs/dev/facts/zfs.md#resuming). */

interface Stream extends Pick<Snapshot, "name" | "guid" | "data"> {
  /** The guid of the snapshot on which an incremental stream builds. */
  readonly from: string | undefined;
  readonly bytes: number;
  readonly rewritten: readonly number[];
  readonly isResumed: boolean;
}

const TRANSFER_MS = 2_000;

/** No stream ends while its cluster is in this set. */
export const slowLinks = new WeakSet<World>();
/** The GUIDs of the snapshots that a node is sending over such a link. */
const slowStreams = () => new Set<string>();

export function breakSlowStreams(node: SimNode, { snapshots }: Volume): void {
  for (const { guid } of snapshots) node.remember(slowStreams).delete(guid);
}

function streamOf(node: SimNode, args: readonly string[]): Stream {
  const {
    options,
    operands: [path = ""],
  } = parseArgs(args, "it");
  const [token] = options.get("t") ?? [];
  const [base] = options.get("i") ?? [];
  const [guid, from] =
    token === undefined
      ? [snapshotOn(node, path).guid, base && snapshotOn(node, base).guid]
      : token.split("-");
  const [snapshot, origin] = [guid, from].map((one) => snapshotByGuid(node, one));
  if (!snapshot || (from && !origin))
    throw new Exit("cannot resume send: the snapshot used in the initial send no longer exists", 255);
  return {
    name: snapshot.name,
    guid: snapshot.guid,
    data: snapshot.data,
    from: from || undefined,
    bytes: bytesOnlyIn([snapshot], [origin]),
    rewritten: rewrittenIn(snapshot, origin),
    isResumed: token !== undefined,
  };
}

/** Only a stream without changes has 624 bytes with its end (docs/dev/facts/zfs.md#writes-that-change-nothing). */
function encoded(node: SimNode, stream: Stream): string {
  return Bun.deepEquals(stream.data, snapshotByGuid(node, stream.from)?.data)
    ? JSON.stringify({ ...stream, data: undefined }).padEnd(620)
    : JSON.stringify(stream).padEnd(1_000);
}

function decoded(node: SimNode, text: string): Stream {
  const stream = JSON.parse(text);
  return { data: snapshotByGuid(node, stream.from)?.data ?? [], ...stream };
}

function snapshotByGuid(node: SimNode, guid: string | undefined): Snapshot | undefined {
  return [...node.volumes.values()].flatMap(({ snapshots }) => snapshots).find((one) => one.guid === guid);
}

/** `connect` throws `Exit` while the node cannot be reached. */
export function sendStream(connect: () => Promise<SimNode>, args: readonly string[]): StreamingProcess {
  const { promise: ended, resolve } = Promise.withResolvers<{ exitCode: number; stderr: string }>();
  async function* output() {
    try {
      const node = await connect();
      const stream = streamOf(node, args);
      yield Buffer.from(`${encoded(node, stream)}\n`);
      await node.world.clock.sleep(TRANSFER_MS);
      await connect();
      for (const chunk of fillerOf(node, stream.bytes)) {
        yield chunk;
        await connect();
      }
      while (slowLinks.has(node.world)) {
        node.remember(slowStreams).add(stream.guid);
        yield Buffer.from("\n");
        await node.world.clock.sleep(TRANSFER_MS);
        await connect();
        if (!node.remember(slowStreams).delete(stream.guid)) throw new Exit("", 137);
      }
      node.zfsSentBytes += stream.bytes;
      yield Buffer.from("end");
      resolve({ exitCode: 0, stderr: "" });
    } catch (error) {
      resolve(resultOf(error));
    }
  }
  const kill = () => resolve({ exitCode: 143, stderr: "" });
  return { output: output(), ended, kill, write: async () => false, closeInput: async () => undefined };
}

export function receiveStream(
  connect: () => Promise<SimNode>,
  args: readonly string[],
  afterChange: () => void,
): StreamingProcess {
  const { promise: ended, resolve } = Promise.withResolvers<{ exitCode: number; stderr: string }>();
  let text = "";
  let finish: (() => void) | undefined;
  return {
    output: (async function* () {})(),
    ended,
    kill: () => undefined,
    async write(chunk) {
      const crossing = crossUplink(chunk);
      if (crossing) return crossing.then(() => true);
      try {
        const node = await connect();
        text += Buffer.from(chunk).toString();
        if (text.includes("\n"))
          finish ??= beginReceive(node, args, decoded(node, text.split("\n")[0] ?? ""));
        if (text.endsWith("\nend")) {
          finish?.();
          resolve({ exitCode: 0, stderr: "" });
        }
        afterChange();
        return true;
      } catch (error) {
        resolve(resultOf(error));
        return false;
      }
    },
    closeInput: async () =>
      resolve({ exitCode: 1, stderr: "cannot receive: checksum mismatch or incomplete stream" }),
  };
}

function resultOf(error: unknown) {
  if (error instanceof Exit) return { exitCode: error.status, stderr: error.message };
  throw error;
}

/** Checks that the stream fits, and returns what completes it. */
function beginReceive(node: SimNode, args: readonly string[], stream: Stream): () => void {
  const {
    options,
    operands: [name = ""],
  } = parseArgs(args, "ox");
  const isForced = options.has("F");
  const existing = node.volumes.get(name);
  if (existing?.token !== undefined && !stream.isResumed)
    throw new Exit(`cannot receive: destination ${name} contains partially-complete state`);
  const isNew = !existing || (existing.snapshots.length === 0 && (stream.isResumed || isForced));
  if (!isNew && stream.from === undefined)
    throw new Exit(`cannot receive new filesystem stream: destination '${name}' exists`);
  const base = isNew
    ? snapshotByGuid(node, stream.from)
    : existing.snapshots.find(({ guid }) => guid === stream.from);
  if (stream.from !== undefined && !base)
    throw new Exit(
      `cannot receive incremental stream: most recent snapshot of ${name} does not match incremental source`,
    );
  const assertUnmodified = () => {
    if (!isNew && !isForced && !Bun.deepEquals(existing.data, base?.data))
      throw new Exit(
        `cannot receive incremental stream: destination ${name} has been modified since most recent snapshot`,
      );
  };
  assertUnmodified();
  const action = `receive ${base ? "incremental" : "new filesystem"} stream`;
  assertSpace(node, action);
  const volume: Volume = existing ?? { data: base?.data ?? [], snapshots: [], ...(base && { origin: base }) };
  if (options.has("s")) {
    volume.partialBytes = partialBytesOf(volume);
    volume.token = `${stream.guid}-${stream.from ?? ""}`;
    node.volumes.set(name, volume);
  }
  return () => {
    assertUnmodified();
    const [missing, free] = [stream.bytes - partialBytesOf(volume), freeBytesOn(node)];
    if (free <= missing) volume.partialBytes = partialBytesOf(volume) + free;
    assertStreamFits(node, action, free <= missing ? Infinity : missing);
    if (isForced && base && !isNew) rollBack(node, volume, base, true);
    volume.token = undefined;
    node.volumes.set(name, volume);
    addSnapshot(volume, stream, stream.rewritten);
  };
}

export const programs: Record<string, Program> = {
  zfs({ node, args: [verb, flag, ...args] }) {
    if (verb === "send" && flag === "-nP") {
      const { guid, from, bytes } = streamOf(node, args);
      const base = snapshotByGuid(node, from);
      const names = [base ?? [], snapshotByGuid(node, guid) ?? []].flat().map((one) => pathOf(node, one));
      return `${[base ? "incremental" : "full", ...names, bytes].join("\t")}\n`;
    }
    if (verb !== "recv" || flag !== "-A") return undefined;
    const [name = ""] = args;
    const volume = volumeOn(node, name);
    volume.token = undefined;
    if (volume.snapshots.length === 0) destroyVolume(node, name);
    return "";
  },
};
