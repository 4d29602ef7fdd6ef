import { basename } from "node:path/posix";
import type { Host } from "../../host/host.ts";
import type { RunResult } from "../../host/run.ts";
import { shownName } from "../../storage/volume-names.ts";
import type { MountedVolume } from "./driver.ts";

export function folderOf(volume: string): string {
  return `/mnt/tailmox/${basename(volume)}`;
}

/** Runs a driver's script, which prints "at DIRECTORY" for each file system and "file PATH" for each changed file. */
export async function mountWith(
  host: Host,
  dataset: string,
  { text, source, folder }: Readonly<Record<"text" | "source" | "folder", string>>,
  sinceMs: number | undefined,
  failure: (result: RunResult) => Error,
): Promise<MountedVolume> {
  const since = sinceMs === undefined ? "" : String(Math.floor(sinceMs / 1000));
  const result = await host.change({ what: `mount ${shownName(dataset)}`, undo: "umount" }, (writer) =>
    writer.run(["sh", "-c", text, "tailmox", source, folder, since], { timeoutMs: 1_800_000 }),
  );
  if (result.exitCode !== 0) throw failure(result);
  const after = (prefix: string) =>
    result.stdout.split("\n").flatMap((line) => (line.startsWith(prefix) ? [line.slice(prefix.length)] : []));
  return { node: host.name, dataset, folders: after("at "), changed: after("file ") };
}
