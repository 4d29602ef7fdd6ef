/**
 * The files that vzdump writes into a directory (docs/dev/facts/proxmox.md#making-a-backup). Their names have a VMID, which is
 * reused, and a local time from a clock that may be wrong. So in tailmox's storage, each archive has a label beside it.
 */

import { z } from "zod";
import { isFuture } from "../../ages.ts";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { parseJson } from "../../host/json.ts";
import { declareReading } from "../../host/read-only.ts";
import { commandFailed, runOrThrow } from "../../host/run.ts";
import { unix } from "../../host/unix-text.ts";
import listScript from "./list-archives.sh" with { type: "text" };

const labelJson = z.object({
  /** What tells its guest from others with that VMID (src/pve/guests/identity.ts). */
  marks: z.array(z.array(z.string())),
  /** It counts the archives with that VMID in the order in which this node has made or received them. */
  serial: z.number(),
  /** When its backup began. */
  timeMs: z.number(),
  /** The stay of the guest on a node during which tailmox has made or first sent it (src/backups/labels.ts). */
  stay: z.string().optional(),
});
export type Label = z.output<typeof labelJson>;

/** Proxmox neither lists nor deletes a file with this ending. */
export const LABEL_ENDING = ".tailmox";

export interface Archive {
  /** Such as "vzdump-lxc-100-2026_01_04-01_30_02.tar.gz". */
  readonly name: string;
  readonly path: string;
  /** Its VMID. */
  readonly guest: string;
  /** The local time in its name, which sorts as text. */
  readonly stamp: string;
  /** Without a label, it is the time in the name, read in this node's zone. */
  readonly timeMs: number;
  /** Such as "tar.gz". */
  readonly format: string;
  readonly bytes: number;
  readonly label: Label | undefined;
  /** That of its label, or else that of the archive before it. */
  readonly serial: number;
  /** The owner has protected it against pruning. */
  readonly isProtected: boolean;
  /** The owner has made it, by hand or with a job that keeps more than one, so no newer archive replaces it. */
  readonly isOwners: boolean;
}

const LIST = declareReading(["sh", "-c", listScript, "tailmox"] as const);

/** vzdump gives an archive this name only once it is complete. */
const NAME = unix(
  /^vzdump-(?:lxc|qemu)-(\d+)-(\d{4}_\d\d_\d\d-\d\d_\d\d_\d\d)\.((?:tar|vma)(?:\.(?:gz|lzo|zst|bz2))?)$/,
);

export function parseArchiveName(name: string) {
  const [, guest, stamp = "", format = ""] = NAME.exec(name) ?? [];
  const [day = "", time = ""] = stamp.split("-");
  const timeMs = Date.parse(`${day.replaceAll("_", "-")}T${time.replaceAll("_", ":")}`) || 0;
  return guest === undefined ? undefined : { name, guest, stamp, format, timeMs };
}

/**
 * The oldest archive comes first. `labels` are by the archive's name, and include those whose archive is unfinished or
 * gone. Throws E_COMMAND_FAILED, also if the directory is on a server that does not answer.
 */
export async function readFolder(host: Reader, folder: string) {
  const { stdout } = await runOrThrow(host, [...LIST, folder], commandFailed(host), { timeoutMs: 20_000 });
  const labels = new Map<string, Label>();
  for (const [, name = "", text = ""] of stdout.matchAll(unix(/\/(vzdump-[\w.-]+)\.tailmox:(.*)$/gm))) {
    const label = labelJson.safeParse(parseJson(text)).data;
    if (label) labels.set(name, label);
  }
  const found = [...stdout.matchAll(unix(/^(\d+) (\S+)$/gm))].flatMap(([, bytes, name = ""]) => {
    const [named, label] = [parseArchiveName(name), labels.get(name)];
    if (!named) return [];
    return {
      ...{ ...named, path: `${folder}/${name}`, bytes: Number(bytes), label },
      timeMs: label?.timeMs ?? named.timeMs,
      isProtected: stdout.includes(` ${name}.protected\n`),
      isOwners: !label?.stay && stdout.includes(`/${name.slice(0, -named.format.length)}log\n`),
    };
  });
  const archives: Archive[] = [...Map.groupBy(found, ({ guest }) => guest).values()].flatMap(inOrder);
  return { archives, labels };
}

export async function listArchives(host: Reader, folder: string): Promise<Archive[]> {
  return (await readFolder(host, folder)).archives;
}

/** Sorts the archives with one VMID on one node, the oldest first. Only those without a label go by their time. */
export function inOrder<T extends { readonly timeMs: number; readonly label?: Label | undefined }>(
  archives: readonly T[],
): (T & { readonly serial: number })[] {
  const serialAt = (timeMs: number) => {
    const earlier = isFuture(timeMs, clock.now()) ? [] : archives.filter((one) => one.timeMs <= timeMs);
    return Math.max(0, ...earlier.map(({ label }) => label?.serial ?? 0));
  };
  return archives
    .map((one) => ({ ...one, serial: one.label?.serial ?? serialAt(one.timeMs) }))
    .sort((a, b) => a.serial - b.serial || a.timeMs - b.timeMs);
}

export function totalBytes(archives: readonly Archive[]): number {
  return archives.reduce((sum, { bytes }) => sum + bytes, 0);
}
