/**
 * Keeps HA's `shutdown_policy` from affecting a reboot. With "failover", HA would restart the node's guests elsewhere from their
 * replicas; with "migrate", the shutdown can wait forever. The policy is applied by the node's LRM, so that is stopped
 * beforehand, which freezes the node's services under every policy. The next boot thaws them, and HA starts the guests
 * even if tailmox is not run again (docs/dev/facts/proxmox.md#reboots).
 */

import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import type { Host, Reader } from "../host/host.ts";
import { type Failure, poll } from "../host/run.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { leftToHa } from "../pve/ha/status.ts";

const FREEZE_MS = 300_000;

/** Throws E_UPGRADE_REFUSED if HA has guests on this node and would not act on a request to stop them. */
export async function assertHaResponds({ ha }: Cluster, host: Reader): Promise<void> {
  if (!(await ha.isUsed())) return;
  const status = await ha.status(host);
  if (!status.fencing?.startsWith("disarm") || leftToHa(status, host.name).length === 0) return;
  throw new UserError(
    "E_UPGRADE_REFUSED",
    `HA is disarmed, so its guests on ${host.name} cannot be shut down`,
    {
      likely: "someone has disarmed HA for maintenance",
      fix: "when the maintenance is over, run ha-manager crm-command arm-ha, then tailmox upgrade",
    },
  );
}

/** Freezes the node's HA services, and asks HA to start the `stopped` guests when they thaw. Throws E_UPGRADE. */
export async function freezeHa({ ha }: Cluster, host: Host, stopped: readonly GuestSetup[]): Promise<void> {
  if (!(await ha.isUsed())) return;
  // The LRM is stopped even if it has no services now, because it could be given one at any moment.
  await ha.switchLrm(host, "stop", haFailed);
  let active: string[] = [];
  const isFrozen = await poll(FREEZE_MS, 2_000, async () => {
    const status = await ha.status(host);
    active = leftToHa(status, host.name).flatMap(({ sid, state }) =>
      state === "freeze" ? [] : `${sid} (${state})`,
    );
    return (status.quorate && active.length === 0) || undefined;
  });
  if (!isFrozen) {
    throw new UserError("E_UPGRADE", `HA has not frozen its services on ${host.name}`, {
      likely: `it is still busy with ${active.join(", ") || "regaining quorum"}`,
      fix: "check ha-manager status. When HA has settled, run tailmox upgrade again",
    });
  }
  for (const guest of stopped) if (guest.ha === "stopped") await ha.requestStart(host, guest, haFailed);
}

/** Undoes `freezeHa` on a node that does not reboot after all. */
export async function thawHa({ ha }: Cluster, host: Host): Promise<void> {
  if (await ha.isUsed()) await ha.switchLrm(host, "start", haFailed);
}

export const haFailed: Failure = (command, likely) =>
  new UserError("E_UPGRADE", `${command} failed`, {
    likely,
    fix: "check ha-manager status, then run tailmox upgrade again",
  });
