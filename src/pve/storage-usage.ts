import type { Reader } from "../host/host.ts";
import { unix } from "../host/unix-text.ts";

const MEASUREMENTS = "/etc/pve/.rrd";

/**
 * The space of a node's active storages by their IDs, as pvestatd has measured it in the last minutes
 * (docs/dev/facts/proxmox.md#storage-usage). Reading it wakes no disk, and does not hang with a NAS.
 */
export async function readStorageUsage(reader: Pick<Reader, "text">, node: string) {
  const rows = ((await reader.text(MEASUREMENTS)) ?? "").matchAll(
    unix(/^pve(?:2-storage|-storage-[\d.]+)\/([^/\n]+)\/([^:\n]+):\d+:([1-9]\d*):(\d+)[:\n]/gm),
  );
  return new Map(
    [...rows]
      .filter(([, name]) => name === node)
      .map(([, , id = "", total, used]) => [
        id,
        { totalBytes: Number(total), freeBytes: Math.max(0, Number(total) - Number(used)) },
      ]),
  );
}
