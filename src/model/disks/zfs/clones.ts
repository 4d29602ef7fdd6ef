/** Shows the files in saved data, or in a clone of a restore point. */

import { basename } from "node:path/posix";
import type { Host } from "../../../host/host.ts";
import { changeStorage, storageFailure } from "../../../storage/command.ts";
import MOUNT_SAVED from "./mount-saved.sh" with { type: "text" };
import UNMOUNT_SAVED from "./unmount-saved.sh" with { type: "text" };

const MOUNTS = "/mnt/tailmox";

export function unmountSaved(node: Host, dataset: string): Promise<void> {
  return changeStorage(node, ["sh", "-c", UNMOUNT_SAVED, "tailmox", `${MOUNTS}/${basename(dataset)}`]);
}

/** A saved dataset after it has been mounted. This is part of --json. */
export interface MountedVolume {
  readonly node: string;
  readonly dataset: string;
  readonly folders: readonly string[];
  /** The files that have changed since the last sync, up to 10,000 for each directory. */
  readonly changed: readonly string[];
}

/** Mounts a dataset read-only on the node `name`. With `sinceMs`, it also searches the files that have changed since. */
export async function mountSaved(
  host: Host,
  name: string,
  dataset: string,
  sinceMs: number | undefined,
): Promise<MountedVolume> {
  const args = [
    dataset,
    `${MOUNTS}/${basename(dataset)}`,
    sinceMs === undefined ? "" : String(Math.floor(sinceMs / 1000)),
  ];
  const result = await host.change({ what: `mount ${dataset}`, undo: "umount" }, (writer) =>
    writer.run(["sh", "-c", MOUNT_SAVED, "tailmox", ...args], { timeoutMs: 1_800_000 }),
  );
  if (result.exitCode !== 0) throw storageFailure(name, ["mounting", dataset], result);
  const after = (prefix: string) =>
    result.stdout.split("\n").flatMap((line) => (line.startsWith(prefix) ? [line.slice(prefix.length)] : []));
  return { node: name, dataset, folders: after("at "), changed: after("file ") };
}
