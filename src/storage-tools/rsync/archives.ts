/** The files that vzdump writes into a directory (docs/dev/facts/proxmox.md#making-a-backup). */

import type { Reader } from "../../host/host.ts";
import { declareReading } from "../../host/read-only.ts";
import { commandFailed, runOrThrow } from "../../host/run.ts";
import { unix } from "../../host/unix-text.ts";
import listScript from "./list-archives.sh" with { type: "text" };

export interface Archive {
  /** Such as "vzdump-lxc-100-2026_01_04-01_30_02.tar.gz". */
  readonly name: string;
  readonly path: string;
  readonly guest: string;
  /** The local time in its name, which sorts as text. */
  readonly stamp: string;
  /** Such as "tar.gz". */
  readonly format: string;
  readonly bytes: number;
  /** The owner has protected it against pruning. */
  readonly isProtected: boolean;
  /** The owner has made it, by hand or with a job that keeps more than one, so no newer archive replaces it. */
  readonly isOwners: boolean;
}

const LIST = declareReading(["sh", "-c", listScript, "tailmox"] as const);

/** vzdump gives an archive this name only once it is complete. */
const LINE = unix(
  /^(\d+) (vzdump-(?:lxc|qemu)-(\d+)-(\d{4}_\d\d_\d\d-\d\d_\d\d_\d\d)\.((?:tar|vma)(?:\.(?:gz|lzo|zst|bz2))?))$/gm,
);

/** The oldest comes first. Throws E_COMMAND_FAILED, also if the directory is on a server that does not answer. */
export async function listArchives(host: Reader, folder: string): Promise<Archive[]> {
  const { stdout } = await runOrThrow(host, [...LIST, folder], commandFailed(host), { timeoutMs: 20_000 });
  return [...stdout.matchAll(LINE)]
    .map(([, bytes, name = "", guest = "", stamp = "", format = ""]) => ({
      ...{ name, path: `${folder}/${name}`, guest, stamp, format, bytes: Number(bytes) },
      isProtected: stdout.includes(` ${name}.protected\n`),
      isOwners: stdout.includes(`/${name.slice(0, -format.length)}log\n`),
    }))
    .sort((a, b) => (a.stamp < b.stamp ? -1 : 1));
}

export function totalBytes(archives: readonly Archive[]): number {
  return archives.reduce((sum, { bytes }) => sum + bytes, 0);
}
