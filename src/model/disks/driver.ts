/**
 * All that the features know about a node's own storage. A volume is named "POOL/NAME" on every node, and has snapshots.
 * How a driver keeps, protects and sends those is its own business. Every change can be repeated after an interruption,
 * and a node that does not answer causes an error. test/unit/model/disks/contract.ts checks these promises.
 */

import type { Section } from "../../pve/files/section-file.ts";

export interface VersionDriver {
  /** The name of a Proxmox volume, or undefined if it is on a storage that has no driver. */
  volumeIn(storages: readonly Section[], volid: string): string | undefined;
}
