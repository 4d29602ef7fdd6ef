/**
 * Tracks what is written to stdout and stderr from now on, and returns a function that waits until all of it has been
 * delivered or has failed. Bun 1.4.5 queues whatever does not fit into a pipe, and `process.exit` discards the queue.
 * Only the callback of each write tells when it is done.
 */
export function trackOutput(): () => Promise<unknown> {
  const pending = new Set<Promise<void>>();
  for (const stream of [process.stdout, process.stderr]) {
    const write = stream.write.bind(stream);
    stream.on("error", (error) => {
      // A reader such as head may close the pipe early, which is not a failure of the command.
      const isClosed = "code" in error && error.code === "EPIPE";
      if (!isClosed && stream.listenerCount("error") === 1) throw error;
    });
    stream.write = (chunk: string | Uint8Array, ...rest: readonly unknown[]) => {
      const { promise, resolve } = Promise.withResolvers<void>();
      pending.add(promise);
      return write(chunk, (error) => {
        pending.delete(promise);
        resolve();
        const callback = rest.at(-1);
        if (typeof callback === "function") callback(error);
      });
    };
  }
  return () => Promise.all(pending);
}
