import type { Argv, StreamingProcess } from "./host.ts";
import { plain } from "./log.ts";
import { workingDirectory } from "./run.ts";

/** Starts a program on this machine with pipes for its input and output, out of reach of the terminal's signals. */
export function spawn(argv: Argv, signal?: AbortSignal): StreamingProcess {
  const child = Bun.spawn([...argv], {
    stdin: "pipe",
    stdout: "pipe",
    stderr: "pipe",
    env: { ...process.env, LC_ALL: "C" },
    ...workingDirectory(),
    detached: true,
    ...(signal && { signal }),
  });
  const stderr = new Response(child.stderr).text();
  // A broken pipe is not reported, because the program's own error message explains more.
  const accepts = (write: () => unknown) =>
    Promise.resolve()
      .then(write)
      .then(
        () => child.exitCode === null && child.signalCode === null,
        () => false,
      );
  return {
    output: child.stdout,
    write: (chunk) => accepts(() => Promise.all([child.stdin.write(chunk), child.stdin.flush()])),
    closeInput: async () => {
      await accepts(() => child.stdin.end());
    },
    kill: () => child.kill(),
    // A process that the program left behind may hold the pipe open, so only a failure waits for its message.
    ended: child.exited.then(async (exitCode) => ({
      exitCode,
      stderr: exitCode === 0 ? "" : plain(await stderr),
    })),
  };
}
