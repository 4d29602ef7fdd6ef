/** Both drivers mount a guest's disk through mount-disk.sh, which alone decides which file systems the kernel may open. */

import { basename } from "node:path/posix";
import type { Host } from "../host/host.ts";
import type { RunResult } from "../host/run.ts";
import { unix } from "../host/unix-text.ts";
import { shownName } from "../storage-tools/volume-names.ts";
import type { MountedVolume, Unmounted } from "./driver.ts";
import MOUNT_DISK from "./mount-disk.sh" with { type: "text" };

export function folderOf(volume: string): string {
  return `/mnt/tailmox/${basename(volume)}`;
}

/** `source` is a ZFS dataset, or the device of a writable clone. */
export async function mountDisk(
  host: Host,
  dataset: string,
  { source, folder }: Readonly<Record<"source" | "folder", string>>,
  sinceMs: number | undefined,
  failure: (result: RunResult) => Error,
): Promise<MountedVolume> {
  const since = sinceMs === undefined ? "" : String(Math.floor(sinceMs / 1000));
  const result = await host.change({ what: `mount ${shownName(dataset)}`, undo: "umount" }, (writer) =>
    writer.run(["sh", "-c", MOUNT_DISK, "tailmox", source, folder, since], { timeoutMs: 1_800_000 }),
  );
  if (result.exitCode !== 0) throw failure(result);
  const after = (prefix: string) =>
    result.stdout.split("\n").flatMap((line) => (line.startsWith(prefix) ? [line.slice(prefix.length)] : []));
  const unmounted = unmountedIn(result.stdout);
  return { node: host.name, dataset, folders: after("at "), changed: after("file "), unmounted };
}

/** Says why no other program may mount a clone's device either, or returns undefined. */
export async function whyUnmountable(
  host: Host,
  device: string,
  failure: (result: RunResult) => Error,
): Promise<Unmounted | undefined> {
  const result = await host.change({ what: `examine ${device}`, undo: "nothing" }, (writer) =>
    writer.run(["sh", "-c", MOUNT_DISK, "tailmox", device, "", ""], { timeoutMs: 300_000 }),
  );
  if (result.exitCode !== 0) throw failure(result);
  return unmountedIn(result.stdout)[0];
}

function unmountedIn(output: string): Unmounted[] {
  return [...output.matchAll(unix(/^not (\w+) (\S+) \/.*?(?:-part(\d+))?$/gm))].map(
    ([, word, type = "", number]) => ({
      partition: number === undefined ? null : Number(number),
      type,
      cause: CAUSES.find((one) => one === word) ?? "error",
    }),
  );
}

const CAUSES = ["devices", "seed", "journal", "log", "type", "error"] as const;

/** Whether it is of use only together with the guest's other disks. */
export function needsOtherDisks({ cause }: Unmounted): boolean {
  return cause !== "type" && cause !== "error";
}

/** Such as "partition 2 of local-lvm:vm-100-disk-0 has XFS with its log or realtime section on another disk". */
export function describeUnmounted(volume: string, { partition, type, cause }: Unmounted): string {
  const contents: Record<Unmounted["cause"], string> = {
    devices: "a Btrfs that uses several disks, and the kernel would take the others from the running guest",
    seed: "a Btrfs seed device, which the kernel could confuse with that of the running guest",
    journal: `${type} with its journal on another disk, which the kernel would take from the running guest`,
    log: "XFS with its log or realtime section on another disk",
    type: `content of the type ${type}, which tailmox does not mount`,
    error: `${type}, which the kernel has refused (dmesg says why)`,
  };
  return `${partition === null ? "" : `partition ${partition} of `}${shownName(volume)} has ${contents[cause]}`;
}
