/** A backup freezes a running container, which can hang it while it is using FUSE. It is skipped at such a time. */

import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import type { Reader } from "../host/host.ts";
import { allowsFuse, isUsingFuse } from "../pve/guests/fuse.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { onlineNode } from "../quorum/splits/online.ts";
import { STOP_TAG } from "../state/records/backup-copies.ts";
import type { PlannedBackup } from "./promises.ts";

export class FuseInUse extends UserError {}

/** Throws FuseInUse, or E_COMMAND_FAILED if that cannot be found out. */
export async function assertMayFreeze(here: Reader, guest: GuestSetup): Promise<void> {
  if (!(await isUsingFuse(here, guest))) return;
  throw new FuseInUse("E_COPY_GUEST", `guest ${guest.id} is using FUSE`, {
    likely: "a backup freezes it, which could hang it",
    fix: stopAdvice([guest]),
  });
}

export function mayBeSkipped({ guest, plan }: PlannedBackup): boolean {
  return plan.step === "back-up" && plan.mode !== "stop" && allowsFuse(guest);
}

/** The containers whose backup would be skipped now. One that is off is backed up without a freeze. */
export async function findSkipped(
  cluster: Cluster,
  planned: readonly PlannedBackup[],
): Promise<GuestSetup[]> {
  const skipped: GuestSetup[] = [];
  for (const { guest } of planned.filter(mayBeSkipped)) {
    const node = await onlineNode(cluster, guest.home);
    if (node && (await cluster.guests.isRunning(node, guest)) && (await isUsingFuse(node, guest)))
      skipped.push(guest);
  }
  return skipped;
}

/** Proxmox does not stop a guest for a backup while HA manages it. */
export function stopAdvice(guests: readonly GuestSetup[]): string {
  const isUnderHa = guests.some(({ ha }) => ha === "started");
  return `To let the backup shut a guest down every night, give it the Proxmox tag ${STOP_TAG}${isUnderHa ? ", and remove it from HA" : ""}.`;
}
