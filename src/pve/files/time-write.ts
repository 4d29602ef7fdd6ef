import type { Host } from "../../host/host.ts";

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
