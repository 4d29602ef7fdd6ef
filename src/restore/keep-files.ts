/** Writes the files that only saved data has into archives, so that the whole disks need not be kept for them. */

import { basename, join } from "node:path/posix";
import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { counted, lastLines, localTime, size } from "../format.ts";
import type { Step } from "../host/step.ts";
import { unix } from "../host/unix-text.ts";
import { percentOf } from "../space/limits.ts";
import { isWholeDisk, nameOf, oldDisksOf, type SavedData } from "../state/records/failovers.ts";
import { driver } from "../storage/disks.ts";
import { refusal } from "../storage/driver.ts";
import { describeUnmounted, needsOtherDisks } from "../storage/mounts.ts";
import { isMemory, volumeOf } from "../storage/names.ts";
import { isCloudInitName, isFileSystem, shownName } from "../storage-tools/volume-names.ts";
import { MOUNT_WARNING } from "../versions/clone.ts";
import type { DiskVersion } from "../versions/version.ts";
import ARCHIVE_FILES from "./archive-files.sh" with { type: "text" };

/** This is part of --json. */
export interface FileArchive {
  readonly node: string;
  readonly path: string;
  /** Directories and links count too. */
  readonly files: number;
  readonly bytes: number;
}

/** A file's time is from the guest's clock, perhaps in another time zone, and precedes the write to the disk. */
const MARGIN_MS = 86_400_000;
const ARCHIVE_MS = 24 * 3_600_000;

/** The step appends its results to `archives`, and throws unless every disk is archived. Throws E_RESTORE_POINT. */
export function planKeepFiles(
  cluster: Cluster,
  point: DiskVersion,
  saved: SavedData,
  directory: string,
  archives: FileArchive[],
): { readonly step: Step; readonly remarks: readonly string[] } {
  const beside = `to copy the files yourself, start the data as a second guest: tailmox restore ${saved.guest} ${point.name} --as NEWID`;
  if (oldDisksOf(saved).length > 0)
    throw refusal(
      `tailmox cannot read ${oldDisksOf(saved).join(", ")}`,
      `see how to read it: tailmox failover --unreplicated ${nameOf(saved)}`,
    );
  const hasFiles = (volume: string) =>
    !isMemory(volume) &&
    !isCloudInitName(volume) &&
    point.disks.find((one) => one.volume === volume)?.setting?.role !== "firmware";
  const disks = saved.savedDisks.filter(({ dataset }) => hasFiles(volumeOf(dataset)));
  const target = join(directory, `tailmox-${nameOf(saved)}`);
  const sinceMs = saved.copiedMs - MARGIN_MS;
  const step: Step = {
    name: "archive",
    title: `archive the files in ${target} on ${[...new Set(disks.map(({ node }) => node))].join(" and ")}`,
    why: "nothing is deleted unless the archives equal the files",
    usually: "the time depends on the number of files",
    do: async () => {
      for (const disk of disks) {
        const { dataset } = disk;
        const node = await cluster.node(disk.node);
        const prefix = join(target, shownName(volumeOf(dataset)).replace(/[^\w.-]/g, "_"));
        // An interrupted run has deleted it, after it had archived all disks.
        if (!(await driver.read(node, [dataset])).has(dataset)) {
          const names = (await node.list(target)).map((name) => name.replace(/-part\d+(?=\.tar)/, ""));
          if (names.includes(`${basename(prefix)}.tar.zst`)) continue;
          throw refusal(`${shownName(dataset)} is no longer on ${disk.node}`, "tailmox doctor --space");
        }
        const {
          folders,
          unmounted,
          device = isFileSystem(dataset) ? "" : `/dev/zvol/${dataset}`,
        } = await driver.mount(node, dataset);
        const failure = (likely: string, fix: string) =>
          new UserError(
            "E_RESTORE_POINT",
            `the files of ${shownName(dataset)} could not be archived on ${disk.node}, so nothing was deleted`,
            { likely, fix },
          );
        const spanning = unmounted.find(needsOtherDisks);
        if (spanning) throw failure(describeUnmounted(dataset, spanning), beside);
        const since = isWholeDisk(disk) ? "" : String(Math.floor(sinceMs / 1000));
        const args = [prefix, since, String(percentOf("sync")), device, ...folders];
        const { exitCode, stdout, stderr } = await node.change(
          { what: `archive the files of ${shownName(dataset)}`, undo: `delete ${prefix}*.tar.zst` },
          (writer) => writer.run(["sh", "-c", ARCHIVE_FILES, "tailmox", ...args], { timeoutMs: ARCHIVE_MS }),
        );
        const made = [...stdout.matchAll(unix(/^(\d+) (\d+) (\/.+)$/gm))];
        if (exitCode !== 0 || made.length === 0 || made.length !== folders.length)
          throw failure(
            lastLines(stderr, 3) || "it gave no reason",
            `if space is lacking, name another directory. Otherwise, ${beside}`,
          );
        for (const [, files, bytes, path = ""] of made)
          archives.push({ node: disk.node, path, files: Number(files), bytes: Number(bytes) });
      }
      const sum = (key: "files" | "bytes") => archives.reduce((total, one) => total + one[key], 0);
      return `${counted(sum("files"), "file")}, ${size(sum("bytes"))}`;
    },
  };
  const whole = disks.filter(isWholeDisk).map(({ dataset }) => shownName(volumeOf(dataset)));
  return {
    step,
    remarks: [
      ...(whole.length < disks.length
        ? [
            `The archives get the files that have changed since ${localTime(sinceMs)}, by the guest's own clock.`,
          ]
        : []),
      ...(whole.length > 0
        ? [`All files of ${whole.join(", ")} are archived, because the guest may have none of them.`]
        : []),
      ...(disks.length < saved.savedDisks.length
        ? ["Firmware settings, TPM states and saved memory are not archived."]
        : []),
      MOUNT_WARNING,
    ],
  };
}
