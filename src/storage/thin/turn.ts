/** A sync that has to wait for another transfer ends, so that it holds neither memory, a snapshot nor its guest's lock. */

import { clock } from "../../host/clock.ts";
import type { Host } from "../../host/host.ts";
import type { ReplicaId } from "../../pve/replication/jobs.ts";
import type { QueuedSync } from "../../pve/replication/thin-state.ts";
import { wouldGetSlot } from "../admission/admission.ts";

/** A sync that lacks space waits at least this long, because each new attempt takes a snapshot to measure its size. */
const SPACE_MS = 5 * 60_000;

export function queuedSync(guest: string, bytes: number, waitsFor: "slot" | "space"): QueuedSync {
  // The delay varies, so that two syncs that have given way to each other's claims do not try again at the same moment.
  const ms = waitsFor === "space" ? SPACE_MS + (Bun.hash.crc32(`${guest} ${clock.now()}`) % SPACE_MS) : 0;
  return { bytes, notBeforeMs: clock.now() + ms };
}

/** Whether a sync is worth starting. */
export async function hasTurn(
  here: Host,
  { guest, target, limitMbit }: ReplicaId & { readonly limitMbit?: number | undefined },
  queued: QueuedSync | undefined,
): Promise<boolean> {
  if (!queued) return true;
  const ms = queued.notBeforeMs - clock.now();
  // A longer time means that the clock has been set back.
  if (ms > 0 && ms <= 2 * SPACE_MS) return false;
  return wouldGetSlot(here, { guest, to: target, leftBytes: queued.bytes, ownMbit: limitMbit });
}
