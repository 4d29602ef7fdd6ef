import { clock } from "../host/clock.ts";
import type { Argv, Host, StreamAccess, StreamingProcess } from "../host/host.ts";
import { storageFailure } from "./command.ts";

/** A program at one end of a stream. */
interface End {
  readonly host: Host;
  readonly access: StreamAccess;
  readonly argv: Argv;
  readonly signal?: AbortSignal | undefined;
  /** Makes the error for a program that is not `zfs`. */
  readonly failure?: (result: Awaited<StreamingProcess["ended"]>) => Error;
}

/** Yields what a program prints, no faster than it is consumed. Throws if the program or its input fails. */
export async function* outputOf(end: End, input?: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  const child = start(end);
  const written = input && writeAll(child, input);
  const settled = written?.catch(() => undefined);
  try {
    yield* child.output;
    await written;
    await assertSucceeded(end, child);
  } finally {
    child.kill();
    await child.ended;
    await settled;
  }
}

function start({ host, access, argv, signal }: End): StreamingProcess {
  return host.spawn(access, argv, signal);
}

async function writeAll(child: StreamingProcess, input: AsyncIterable<Uint8Array>): Promise<void> {
  try {
    for await (const chunk of input) if (!(await child.write(chunk))) break;
  } finally {
    await child.closeInput();
  }
}

/** Gives a program its input, and waits for it to end. Throws if the input or the program fails. */
export async function feed(end: End, input: AsyncIterable<Uint8Array>): Promise<void> {
  const child = start(end);
  try {
    await writeAll(child, input);
  } finally {
    await child.ended;
  }
  await assertSucceeded(end, child);
}

/**
 * Connects two programs that talk to each other, and waits for both to end. `forward` gets what the first one sends, and
 * `onReply` is called for whatever the second one answers. Throws if either fails.
 */
export async function converse(
  ends: readonly [End, End],
  forward: (stream: AsyncIterable<Uint8Array>) => AsyncIterable<Uint8Array>,
  onReply: () => void,
): Promise<void> {
  const [first, second] = ends;
  const [one, other] = [start(first), start(second)];
  try {
    await Promise.all([
      writeAll(other, forward(one.output)),
      writeAll(one, paced(other.output, undefined, onReply)),
    ]);
    // The first one only notices that its partner has gone, so the second one knows the cause.
    await assertSucceeded(second, other);
    await assertSucceeded(first, one);
  } finally {
    for (const child of [one, other]) child.kill();
    await Promise.all([one.ended, other.ended]);
  }
}

async function assertSucceeded({ host, argv, failure }: End, child: StreamingProcess): Promise<void> {
  const result = await child.ended;
  if (result.exitCode !== 0) throw failure?.(result) ?? storageFailure(host.name, argv, result);
}

/**
 * Passes bytes on at no more than `rate` in Mbit/s, which may change meanwhile, and reports them to `onBytes`. It does not
 * catch up with a burst after a delay.
 */
export async function* paced(
  input: AsyncIterable<Uint8Array>,
  rate: number | undefined | (() => number | undefined),
  onBytes?: (bytes: number) => void,
): AsyncGenerator<Uint8Array> {
  let dueMs = clock.monotonic();
  for await (const chunk of input) {
    for (let at = 0; at < chunk.length;) {
      const mbit = typeof rate === "function" ? rate() : rate;
      // A slice is 20 ms of the link's capacity. A larger one would queue up in the router, ahead of corosync's packets.
      const slice = chunk.subarray(at, mbit === undefined ? undefined : at + Math.ceil(mbit * 2_500));
      at += slice.length;
      yield slice;
      onBytes?.(slice.length);
      if (mbit === undefined) continue;
      dueMs = Math.max(dueMs, clock.monotonic() - 50) + (slice.length * 8) / (mbit * 1000);
      if (dueMs > clock.monotonic()) await clock.sleep(dueMs - clock.monotonic());
    }
  }
}

interface Watch {
  /** `mustStop` is asked this often, but never twice at once. */
  readonly checkMs: number;
  readonly mustStop: (() => Promise<boolean>) | undefined;
  /** Work that gives no sign of life for this long fails with `stalled`. */
  readonly stallMs: number;
  stalled(): Error;
}

export type WatchedWork = (signal: AbortSignal, onLife: () => void) => Promise<void>;

/** Returns false if `mustStop` has ended the work. Throws what `mustStop` throws. */
export async function watchTransfer(
  { checkMs, mustStop, stallMs, stalled }: Watch,
  work: WatchedWork,
): Promise<boolean> {
  const stop = new AbortController();
  let checking: Promise<unknown> | undefined;
  let aliveMs = clock.monotonic();
  const stopChecking = clock.every(checkMs, () => {
    if (clock.monotonic() - aliveMs > stallMs) stop.abort(stalled());
    checking ??= mustStop?.()
      .then((isDue) => isDue && stop.abort("stopped"))
      .catch((error: unknown) => stop.abort(error))
      .finally(() => {
        checking = undefined;
      });
  });
  try {
    await work(stop.signal, () => {
      aliveMs = clock.monotonic();
    });
    return true;
  } catch (error) {
    if (stop.signal.reason === "stopped") return false;
    throw stop.signal.aborted ? stop.signal.reason : error;
  } finally {
    stopChecking();
    // `mustStop` may change what the caller is about to continue with.
    await checking;
  }
}

/** Lets concurrent streams share a ZFS pool. */
export class Transfers {
  private last: Promise<unknown> = Promise.resolve();

  /** Large transfers take turns, because each counts on all of the pool's free space. */
  inTurn<T>(bytes: number, transfer: () => Promise<T>): Promise<T> {
    if (bytes < SMALL_BYTES) return transfer();
    const result = this.last.then(transfer);
    this.last = result.catch(() => undefined);
    return result;
  }
}

/** Below this size, the logins and the commands around a transfer take much of its time. */
const SMALL_BYTES = 10e6;
