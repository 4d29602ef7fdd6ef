import type { StreamingProcess } from "../../../src/host/host.ts";
import { unsharedBytes, writeWhile } from "../blocks.ts";
import { WRITE_BYTES } from "../pool-space.ts";
import { assertClosed, type Lv, lvOn, thinPoolOn, usageOf } from "../thin-pools.ts";
import { crossUplink, fillerOf, hasUplink } from "../uplink.ts";
import { bytesIn, Exit, HOLE, type Process, type Program, type SimNode } from "../world.ts";
import { slowLinks } from "./zfs-streams.ts";

/*
 * What src/storage-tools/lvm/scripts/volumes.pl does. Each write is one block, and a stream names the blocks that differ, so it
 * gives wrong data on a wrong base. It has two parts with a checkpoint between them, where it can break off. On a
 * limited uplink, each block is a part.
 */

interface Part {
  readonly tags: readonly string[];
  readonly size: number;
  readonly blocks: readonly (readonly [index: number, write: string])[];
  /** The block up to which the copy is complete with this part. */
  readonly until: number;
  readonly isLast: boolean;
}

/** How long each digest takes in a simulation. */
export const readTimes = new WeakMap<object, number>();

const TRANSFER_MS = 2_000;
const NO_ROOM = 28;
const CHECKPOINT = "tmx.copy.at=";

function differences(data: readonly string[], base: readonly string[]): Part["blocks"] {
  const indexes = [...(data.length > base.length ? data : base).keys()];
  return indexes
    .map((at) => [at, data[at] ?? HOLE] as const)
    .filter(([at, one]) => one !== (base[at] ?? HOLE));
}

const written = (blocks: Part["blocks"]) => blocks.filter(([, one]) => one !== HOLE);
const bytesOf = (blocks: Part["blocks"]) => bytesIn(blocks.map(([, one]) => one));

export interface End {
  readonly node: SimNode;
  readonly args: readonly string[];
  /** Keeps a volume open until the program ends. */
  open(path: string): Lv;
  /** Returns the next line of the input, and throws at its end. */
  read(): Promise<string>;
  /** Returns an input that has no lines, once it has ended. */
  readAll(): Promise<string>;
  print(line: string): Promise<void>;
  /** Waits until the reader has taken the chunk. */
  fill(chunk: Uint8Array): Promise<void>;
}

function assertNotReserved(node: SimNode, { lv }: Lv): void {
  if (thinPoolOn(node, lv.pool).isReserved)
    throw new Exit(`another program has reserved a snapshot of the metadata of ${lv.pool}`);
}

async function send({
  node,
  args: [path = "", identity = "", offset, on = "", base],
  open,
  read,
  print,
  fill,
}: End) {
  const openSealed = (name: string, tag: string) => {
    const volume = open(name);
    if (!volume.lv.isReadOnly || !volume.lv.tags.includes(tag))
      throw new Exit(`${name} is not the expected snapshot`);
    return volume;
  };
  const volume = openSealed(path, identity);
  assertNotReserved(node, volume);
  const old: readonly string[] =
    on === "unknown" ? JSON.parse(await read()) : base ? openSealed(base, on).data : [];
  const blocks = differences(volume.data, old).filter(([at]) => at * WRITE_BYTES >= Number(offset));
  const half = Math.floor(blocks.length / 2);
  const sendPart = async (some: Part["blocks"], isLast: boolean, until = blocks[half]?.[0] ?? 0) => {
    const tags = [`tmx.copy.of=${identity}`, `tmx.copy.on=${on}`];
    await print(JSON.stringify({ tags, size: volume.size, blocks: some, until, isLast } satisfies Part));
    thinPoolOn(node, volume.lv.pool).sentBytes += bytesOf(written(some));
  };
  if (hasUplink(node)) {
    for (const block of blocks) {
      for (const [index, chunk] of [...fillerOf(node, bytesOf(written([block])))].entries()) {
        await fill(chunk);
        // This lets the receiver notice that it has been cut off.
        if (index % 10 === 9) await print("");
      }
      await sendPart([block], false, block[0] + 1);
    }
    return sendPart([], true);
  }
  await sendPart(blocks.slice(0, half), false);
  do {
    await node.world.clock.sleep(TRANSFER_MS);
    await print("");
  } while (slowLinks.has(node.world));
  await sendPart(blocks.slice(half), true);
}

async function receive({ node, args: [path = "", limitPercent], open, read }: End) {
  assertClosed(node, path);
  const volume = open(path);
  const { lv } = volume;
  for (;;) {
    const part: Part = JSON.parse(await read());
    if (lv.isReadOnly || volume.size !== part.size || !part.tags.every((tag) => lv.tags.includes(tag)))
      throw new Exit(`${path} is not the copy that this stream belongs to`);
    const fits = () => 100 * Math.max(...Object.values(usageOf(node, lv.pool))) < Number(limitPercent);
    if (writeWhile(volume, part.blocks, fits) < part.blocks.length || !fits()) {
      node.notePeak(lv.pool, Number(limitPercent) / 100);
      throw new Exit(`${lv.pool} would be more than ${limitPercent} % full`, NO_ROOM);
    }
    if (part.isLast) return;
    lv.tags = [
      ...lv.tags.filter((tag) => !tag.startsWith(CHECKPOINT)),
      CHECKPOINT + part.until * WRITE_BYTES,
    ];
  }
}

const ENDS: Readonly<Record<string, (end: End) => Promise<void>>> = {
  send,
  receive,
  async unmatched({ args: [path = ""], open, read, print }) {
    await print(String(bytesOf(written(differences(open(path).data, JSON.parse(await read()))))));
  },
  sums: ({ args: [path = ""], open, print }) => print(JSON.stringify(open(path).data)),
};

class Pipe {
  isClosed = false;
  private text = "";
  private filler: { readonly chunk: Uint8Array; taken(): void } | undefined;
  private changed = Promise.withResolvers<void>();

  /** Undefined closes it. */
  put(text: string | undefined): void {
    this.text += text ?? "";
    this.isClosed ||= text === undefined;
    if (this.isClosed) this.filler?.taken();
    this.changed.resolve();
    this.changed = Promise.withResolvers();
  }

  fill(chunk: Uint8Array): Promise<void> {
    return new Promise((taken) => {
      this.filler = { chunk, taken };
      this.put("");
    });
  }

  async all(): Promise<string> {
    while (!this.isClosed) await this.changed.promise;
    return this.text;
  }

  async *lines(): AsyncGenerator<Uint8Array, undefined> {
    while (this.text.includes("\n") || !this.isClosed) {
      const line = this.text.slice(0, this.text.indexOf("\n") + 1);
      this.text = this.text.slice(line.length);
      const { filler } = this;
      if (line) yield Buffer.from(line);
      else if (filler) {
        this.filler = undefined;
        filler.taken();
        yield filler.chunk;
      } else await this.changed.promise;
    }
  }
}

/** `connect` throws `Exit` while the node cannot be reached. The program ends with its `caller`. */
export function thinStream(
  connect: () => Promise<SimNode>,
  [verb = "", ...args]: readonly string[],
  caller: { readonly process: Process; readonly afterChange?: () => void },
  ends = ENDS,
): StreamingProcess {
  const { promise: ended, resolve } = Promise.withResolvers<{ exitCode: number; stderr: string }>();
  const [input, output] = [new Pipe(), new Pipe()];
  const end = (exitCode: number, stderr = "") => {
    for (const pipe of [input, output]) pipe.put(undefined);
    resolve({ exitCode, stderr });
  };
  const run = async (node: SimNode) => {
    const [{ system }, lines] = [node, input.lines()];
    const process = {
      get isAlive() {
        return system.isAlive && caller.process.isAlive && !output.isClosed;
      },
      set isAlive(_) {
        end(143, "Terminated");
      },
    };
    const assertAlive = async () => {
      await connect();
      if (!process.isAlive) throw new Exit("Connection closed by remote host", 255);
    };
    const read = async (): Promise<string> => {
      const { value } = await lines.next();
      await assertAlive();
      if (!value) throw new Exit("the stream is incomplete");
      if (value.length === 1) return read();
      if (verb === "receive") caller.afterChange?.();
      return Buffer.from(value).toString();
    };
    const open = (path: string) => lvOn(node, path).lv.users.add(process) && lvOn(node, path);
    const print = (line: string) => assertAlive().then(() => output.put(`${line}\n`));
    const program = ends[verb];
    if (!program) throw new Error(`volumes.pl ${verb} is not simulated as a stream`);
    const fill = (chunk: Uint8Array) => assertAlive().then(() => output.fill(chunk));
    const readAll = () => input.all().finally(assertAlive);
    await program({ node, args, open, read, readAll, print, fill });
    end(0);
  };
  connect()
    .then(run)
    .catch((error: unknown) => {
      if (!(error instanceof Exit)) throw error;
      end(error.status, error.message);
    });
  return {
    output: output.lines(),
    ended,
    kill: () => end(143),
    closeInput: async () => input.put(undefined),
    async write(chunk) {
      const crossing = crossUplink(chunk);
      if (crossing) await crossing;
      else if (!input.isClosed) input.put(Buffer.from(chunk).toString());
      return !input.isClosed;
    },
  };
}

export const programs: Record<string, Program> = {
  // A simulated node has no udev, and so nothing builds a device on a volume.
  "udev.pl": () => "",
  "users.pl"({ node, args: [kind, path = ""] }) {
    // A simulated reservation of ours takes no time.
    const users = kind === "lock" ? [] : [...(node.volumes.get(path)?.lv?.users ?? [])];
    for (const user of users) Object.assign(user, { isAlive: false });
    return `${users.length}\n`;
  },
  async "volumes.pl"({ node, sleep, args: [verb, path = "", otherPath, to] }) {
    if (verb === "digest") {
      const { size, data } = lvOn(node, path);
      assertNotReserved(node, lvOn(node, path));
      if (readTimes.has(node.world)) await sleep(readTimes.get(node.world) ?? 0);
      const range = data.slice(Number(otherPath ?? 0) / WRITE_BYTES, Number(to ?? Infinity) / WRITE_BYTES);
      return `${Bun.hash(JSON.stringify([size, range])).toString(16)}\n`;
    }
    const [volume, other] = [lvOn(node, path), otherPath ? lvOn(node, otherPath) : undefined];
    assertNotReserved(node, volume);
    const blocks = differences(volume.data, other?.data ?? []);
    if (verb === "written") return unsharedBytes(volume, other) > 0 ? "yes\n" : "no\n";
    if (verb === "needed") return `${bytesOf(written(blocks))}\n`;
    if (verb === "differ") return `${bytesOf(blocks) + Math.abs(volume.size - (other?.size ?? 0))}\n`;
    return verb === "unshared" ? `${unsharedBytes(volume, other)}\n` : undefined;
  },
};
