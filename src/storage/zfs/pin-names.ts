import type { Snapshot } from "./datasets.ts";

/** A pin is a snapshot whose hold protects unreplicated data (src/guests/failover/holds.ts). */
export const PIN = "tailmox-lost-";

/** A replication run that fails at a pin renames it (docs/facts/zfs.md#a-lost-host). */
export function isPin({ name, isHeld }: Snapshot): boolean {
  return name.startsWith(PIN) || (isHeld && name.startsWith("recv-"));
}
