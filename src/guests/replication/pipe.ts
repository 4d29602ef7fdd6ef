import type { Argv } from "../../host/host.ts";
import { plain } from "../../host/log.ts";
import { failure } from "../../pve/zfs.ts";

/** A program on this host, or ssh that runs it on another. */
interface End {
  readonly host: string;
  readonly argv: Argv;
  readonly piped?: (argv: Argv) => Argv;
  readonly signal?: AbortSignal;
}

/** What a program prints, no faster than it is taken. Throws what `failure` makes. */
export async function* outputOf(end: End): AsyncGenerator<Uint8Array> {
  const { child, succeeded } = start(end);
  try {
    yield* child.stdout;
    await succeeded();
  } finally {
    child.kill();
    await child.exited;
  }
}

/** Gives a program its input, and waits for its end. Throws what the input throws, or what `failure` makes. */
export async function feed(end: End, input: AsyncIterable<Uint8Array>): Promise<void> {
  const { child, succeeded } = start(end);
  // Why it takes no more is in its own words, not in those of the broken pipe.
  const takes = (write: () => unknown) =>
    Promise.resolve()
      .then(write)
      .then(
        () => child.exitCode === null && child.signalCode === null,
        () => false,
      );
  try {
    for await (const chunk of input) {
      if (!(await takes(() => Promise.all([child.stdin.write(chunk), child.stdin.flush()])))) break;
    }
  } finally {
    await takes(() => child.stdin.end());
    await child.exited;
  }
  await succeeded();
}

function start({ host, argv, piped, signal }: End) {
  const child = Bun.spawn([...(piped?.(argv) ?? argv)], {
    stdin: "pipe",
    stdout: "pipe",
    stderr: "pipe",
    env: { ...process.env, LC_ALL: "C" },
    // Out of reach of the terminal's signals.
    detached: true,
    ...(signal && { signal }),
  });
  const said = new Response(child.stderr).text();
  const succeeded = async () => {
    const exitCode = await child.exited;
    if (exitCode !== 0) throw failure(host, argv, { exitCode, stderr: plain(await said) });
  };
  return { child, succeeded };
}

/** Passes bytes on at no more than `mbit`, and counts them. Time that was lost is not made up for by a burst. */
export async function* paced(
  input: AsyncIterable<Uint8Array>,
  mbit: number | undefined,
  passed: (bytes: number) => void,
): AsyncGenerator<Uint8Array> {
  let dueMs = performance.now();
  // 20 ms of the line: more at once would wait in the router, ahead of corosync.
  const most = mbit === undefined ? 2 ** 30 : Math.round(mbit * 2_500);
  for await (const chunk of input) {
    for (let at = 0; at < chunk.length; at += most) {
      const slice = chunk.subarray(at, at + most);
      yield slice;
      passed(slice.length);
      if (mbit === undefined) continue;
      dueMs = Math.max(dueMs, performance.now() - 50) + (slice.length * 8) / (mbit * 1000);
      if (dueMs > performance.now()) await Bun.sleep(dueMs - performance.now());
    }
  }
}
