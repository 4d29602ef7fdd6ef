/** How much memory a guest takes on a node. The failover, its prediction and the tests all ask here. */

import { memoryBytesOf, nextSettings } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import type { NodeFacts } from "./node-facts.ts";

interface MemoryNeed {
  readonly bytes: number;
  readonly basis: "configured" | "used" | "assumed";
}

/** It is Proxmox's default limit. A container's own limit says little, because installation scripts set generous ones. */
const ASSUMED_BYTES = 512 * 2 ** 20;

/**
 * A VM takes all of its memory in time, but a container's limit reserves nothing. Only the node's own statistics count,
 * so that the answer stays the same when the guest's node has failed.
 */
export function memoryNeedOf(guest: GuestSetup, { memoryUse }: Pick<NodeFacts, "memoryUse">): MemoryNeed {
  const limit = memoryBytesOf({ settings: nextSettings(guest) });
  if (guest.tool === "qm") return { bytes: limit, basis: "configured" };
  const used = memoryUse.get(guest.id);
  return { bytes: Math.min(limit, used ?? ASSUMED_BYTES), basis: used === undefined ? "assumed" : "used" };
}
