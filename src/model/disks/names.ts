import { basename, dirname } from "node:path/posix";
import { SAVED_PREFIX } from "../../storage/volume-names.ts";
import { type FailoverRecord, nameOf } from "../records/failovers.ts";

/**
 * A saved dataset is a sibling of its volume, so that it has the same encryption. Proxmox ignores a name of this form.
 */
export function savedName(failover: Pick<FailoverRecord, "guest" | "takenMs">, dataset: string): string {
  return `${dirname(dataset)}/${SAVED_PREFIX}${nameOf(failover)}-${basename(dataset)}`;
}
