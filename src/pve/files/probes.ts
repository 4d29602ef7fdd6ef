/** Writes that only test /etc/pve. They take no lock, because nobody else uses their paths. */
import { randomUUID } from "node:crypto";
import type { Host, Writer } from "../../host/host.ts";
import { waitFor } from "../../host/run.ts";

/** Whether a write succeeds. It changes only the time of the node's directory. */
export async function tryWrite(writer: Writer): Promise<boolean> {
  const { exitCode } = await writer.run(["touch", "-c", `/etc/pve/nodes/${writer.name}`], {
    timeoutMs: 60_000,
  });
  return exitCode === 0;
}

/** Returns whether /etc/pve accepts a write within 20 s. pmxcfs takes a few seconds to notice that there is quorum. */
export async function untilWritable(writer: Writer): Promise<boolean> {
  const path = "/etc/pve/tailmox-quorum";
  const run = (...argv: [string, ...string[]]) => writer.run([...argv, path], { timeoutMs: 20_000 });
  const isWritable = await waitFor(20_000, 500, async () => (await run("mkdir", "-p")).exitCode === 0);
  await run("rmdir");
  return isWritable;
}

/** Writes a file, lets `read` look for it on other nodes, and removes it. Throws if it cannot be written. */
export async function withTestFile<T>(
  host: Host,
  node: string,
  read: (path: string, text: string) => Promise<T>,
): Promise<T> {
  // The name is new each time, because a name that a node has failed to find may stay invisible there for a second
  // (docs/dev/facts/proxmox.md#delays-and-stale-names).
  const text = `${randomUUID()}\n`;
  const path = `/etc/pve/tailmox-verify-${node}-${text.slice(0, 8)}`;
  const change = { what: "write a test file to /etc/pve", undo: `rm ${path}` };
  await host.change(change, (writer) => writer.write(path, text, 0o640));
  const result = await read(path, text);
  await host.change({ what: `remove ${path}`, undo: "nothing" }, (writer) => writer.remove(path));
  return result;
}

/**
 * Returns the median duration of five small writes to /etc/pve in ms, or undefined without quorum. It writes with plain
 * `dd`, because a lock and a rename would be part of the measurement.
 */
export async function timeWrite(host: Host): Promise<number | undefined> {
  const path = `/etc/pve/tailmox-write-${host.name}`;
  const times = await host.change(
    { what: "time a test write to /etc/pve", undo: `rm ${path}` },
    async (writer) => {
      const write = () =>
        writer.run(["dd", `of=${path}`, "status=none"], { input: "a small change\n", timeoutMs: 20_000 });
      // The first write also creates the file, so it is not counted.
      const results = [await write()];
      while (results.length < 6 && results.at(-1)?.exitCode === 0) results.push(await write());
      await writer.run(["rm", "-f", path], { timeoutMs: 20_000 });
      return results.every(({ exitCode }) => exitCode === 0)
        ? results.slice(1).map(({ durationMs }) => durationMs)
        : [];
    },
  );
  return times.sort((a, b) => a - b)[Math.floor(times.length / 2)];
}
